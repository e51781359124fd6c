//! Traffic control: reads and changes the queueing disciplines, classes and filters of links over netlink, as tc(8)
//! does. The kernel defines the messages in `linux/pkt_sched.h` and `linux/pkt_cls.h`.

mod change;
mod message;
mod parse;
mod qdiscs;

pub(crate) use change::{encode, redirect_to_ingress};
pub(crate) use message::{request_action_without_options, request_qdisc_without_options};
pub(crate) use qdiscs::qdiscs;
