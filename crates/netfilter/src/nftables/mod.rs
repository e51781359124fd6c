//! cnm's tables `inet cnm` and `bridge cnm`. `docs/reference/firewall-rules.md` describes them.
//!
//! Each firewall feature has a module that describes its sets, chains and rules with the types in `definition`.
//! `required` says which of them an intent needs, and `ruleset` creates, compares and deletes them. Published ports
//! (`ports`) and the senders of VXLAN packets (`vxlan_senders`) have more elements than ADD can look up one by one, so
//! they plan the changes of their elements themselves. `upgrade` replaces the tables of an outdated layout.

mod conflict;
pub(crate) mod definition;
pub(crate) mod features;
pub(crate) mod ingress;
pub(crate) mod modules;
pub(crate) mod owners;
pub(crate) mod port_maps;
pub(crate) mod ports;
pub(crate) mod reference;
mod required;
pub(crate) mod ruleset;
pub(crate) mod upgrade;
mod vxlan;
pub(crate) mod vxlan_senders;

pub(crate) use required::{ENDPOINT_SETS, Required};
