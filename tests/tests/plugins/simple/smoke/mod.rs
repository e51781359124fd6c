//! All tests of these plugins are short.

mod cnm_only;
mod loopback;
