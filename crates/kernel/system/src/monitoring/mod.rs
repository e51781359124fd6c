//! Message formats with which the daemons `overlay-agent` and `cnm-kubernetes` monitor a cluster: ICMP echo packets to
//! ping other hosts ([`echo`]), and HTTP responses to serve metrics ([`http`]).
//!
//! This module does no I/O. Each daemon has its own socket code, because `overlay-agent` uses asynchronous sockets, and
//! `cnm-kubernetes` uses blocking sockets.

pub mod echo;
pub mod http;
