//! Tests that take long: `make test` omits them.

mod boot;
mod endpoint_options;
mod ingress;
mod restarts;
