//! `cnm trace` and `cnm status` on hosts with real engines and firewalls. All tests belong to `make test-slow`.

mod outages;
mod released;
mod user_mistakes;
