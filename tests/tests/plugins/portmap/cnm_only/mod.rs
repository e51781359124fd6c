//! Features that the reference plugin does not have.

mod backends;
mod bad_input;
mod connections;
mod crash;
mod many;
mod networks;
mod parallel;
mod runtimes;
mod sctp;
mod verbs;
