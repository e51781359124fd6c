//! All tests of these plugins are short.

mod loopback;
mod own;
