//! The netlink protocol of nf_tables (`linux/netfilter/nf_tables.h`). This module knows nothing about cnm's tables.
//!
//! [`Nft`] is the socket through which cnm reads and changes the ruleset. It commits a list of [`Step`]s as one
//! transaction.

pub mod attributes;
pub mod cache;
mod effect;
mod expression;
mod message;
mod notification;
mod object;
mod once;
mod read;
mod request;
mod rule;
mod selector;
mod set;
mod socket;
mod step;

pub use effect::Effect;
pub use expression::{Expression, FIRST_REGISTER, Operator, SetOperation, nfproto, register};
pub use message::HEADER;
pub use notification::{ChangedPlace, Event, Notification};
pub use object::{Hook, HookPoint, Table, TableFamily, Verdict};
pub use read::{
    ChainState, CountedElement, ListedChain, ListedRule, be32, data_value, expressions, rule_comment, rule_handle,
    verdict,
};
pub use request::{Reply, Request, View};
pub use rule::{ESTABLISHED_RELATED, IPS_DST_NAT, Rule, label};
pub use selector::{NETWORK_HEADER, Selector, TRANSPORT_HEADER};
pub use set::{ANONYMOUS, DataType, Element, Key, Set, StoredKey, Value, intern, octets};
pub use socket::Nft;
pub use step::{MAX_STEPS, Step};
