//! Tests that take long: `make test` omits them.

mod ingress;
mod restarts;
