//! The netlink protocol of nf_tables (`linux/netfilter/nf_tables.h`). This module knows nothing about cnm's tables.
//!
//! [`Nft`] is the socket through which cnm reads and changes the ruleset. It commits a list of [`Step`]s as one
//! transaction.

pub(crate) mod attributes;
pub(crate) mod cache;
mod expression;
mod message;
mod notification;
mod object;
mod read;
mod request;
mod rule;
mod selector;
mod set;
mod socket;
mod step;

pub(crate) use expression::{Expression, FIRST_REGISTER, Operator, SetOperation, nfproto, register};
pub(crate) use message::HEADER;
pub(crate) use notification::{Event, Notification};
pub use object::HookPoint;
pub(crate) use object::{Hook, Table, TableFamily, Verdict};
pub(crate) use read::{
    ChainState, ListedChain, ListedRule, be32, data_value, expressions, rule_comment, rule_handle, verdict,
};
pub(crate) use request::{Reply, Request, View};
pub(crate) use rule::{ESTABLISHED_RELATED, IPS_DST_NAT, Rule, label};
pub(crate) use selector::{NETWORK_HEADER, Selector, TRANSPORT_HEADER};
pub(crate) use set::{ANONYMOUS, DataType, Element, Key, Set, Value, intern, octets};
pub(crate) use socket::Nft;
pub(crate) use step::{MAX_STEPS, Step};
