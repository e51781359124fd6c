//! Converts the rules that earlier releases have left in other programs' firewalls. The upgrade of cnm's own tables is
//! in [`crate::nftables::upgrade`].

pub(crate) mod accepts;
pub(crate) mod deferral;
pub(crate) mod outdated_rules;
pub(crate) mod standby;
pub(crate) mod subnet_lookup;
mod undecided;
