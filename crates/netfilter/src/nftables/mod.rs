//! cnm's tables `inet cnm` and `bridge cnm`. `docs/reference/firewall-rules.md` describes them.
//!
//! Each firewall feature has a module that describes its sets, chains and rules. These modules serve all features:
//!
//! - `definition` has the types for the descriptions.
//! - `required` selects the objects that a plugin's request needs, for example a request to masquerade a subnet.
//! - `ruleset` creates, compares and deletes these objects.
//! - `upgrade` replaces the tables of an outdated layout.
//!
//! Two features update their set elements without `ruleset`: published ports (`ports`) and the senders of VXLAN packets
//! (`vxlan_senders`). They can have so many elements that looking up each one would make ADD too slow.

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

pub(crate) use required::{ENDPOINT_SETS, RequiredObjects};
