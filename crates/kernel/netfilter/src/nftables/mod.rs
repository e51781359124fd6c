//! Manages cnm's own nftables tables, `inet cnm` and `bridge cnm`. `docs/reference/firewall-rules.md` describes them.
//!
//! Each firewall feature, such as masquerading, has a module that declares its nftables objects: sets, chains and
//! rules. The following modules serve all features:
//!
//! - `definition` has the types in which the objects are declared.
//! - `required` selects the objects that an intent needs.
//! - `ruleset` creates the selected objects, compares them with the kernel's, and deletes them.
//! - `layout` replaces the tables whose layout is unknown.
//!
//! Two kinds of set elements can be very numerous. `ruleset` does not handle them, because it looks up each element
//! separately, which would make ADD too slow. Each kind has its own module instead:
//!
//! - `ports` updates the published ports.
//! - `vxlan_senders` updates the hosts and interfaces from which an overlay accepts VXLAN packets.

mod conflict;
pub(crate) mod definition;
mod elements;
pub(crate) mod features;
pub(crate) mod ingress;
pub(crate) mod layout;
pub(crate) mod owners;
pub(crate) mod port_maps;
pub(crate) mod ports;
pub(crate) mod reference;
mod required;
pub(crate) mod ruleset;
mod stored;
pub(crate) mod vxlan;
pub(crate) mod vxlan_senders;

pub(crate) use required::{ENDPOINT_SETS, RequiredObjects};
