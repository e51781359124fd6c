//! Tests of the program `host-local`. They need root, strace, and Debian's containernetworking-plugins. If one of these
//! is missing, they fail and say how to install it.

mod cost;
mod crash;
mod mounts;
mod reference;
mod support;
