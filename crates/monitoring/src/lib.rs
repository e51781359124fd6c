//! The formats that `overlay-agent` and `cnm-kubernetes` share to probe other hosts and to serve metrics.
//!
//! This crate does no I/O, because the two daemons cannot share that code: the agent's sockets are asynchronous, and
//! the Kubernetes daemon's sockets block.

#![forbid(unsafe_code)]

pub mod echo;
pub mod http;
