//! Tests that take long, which `make test-slow` runs.

mod boot;
mod endpoint_options;
mod ingress;
mod restarts;
