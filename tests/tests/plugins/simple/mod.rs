//! Tests of the plugins `loopback`, `none` and `host`, which create no interface.
//!
//! The tests in `cnm_only` are about `none` and `host`, which the reference plugins do not have. All other tests also
//! pass with the reference plugins.

mod smoke;
