//! Queueing disciplines, classes and filters of links, `tc` (`linux/pkt_sched.h`, `linux/pkt_cls.h`).

mod change;
mod message;
mod parse;
mod qdiscs;

pub(crate) use change::{encode, redirect_to_ingress};
pub(crate) use message::{request_action_without_options, request_qdisc_without_options};
pub(crate) use qdiscs::qdiscs;
