//! `cnm trace` and `cnm status` on hosts with real engines and firewalls. All tests belong to `make test-slow`.

mod docker_interception;
mod outages;
mod user_mistakes;
