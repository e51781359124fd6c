//! The keys of the plugin `vlan`.

use super::macvlan;
use crate::keys::declaration::*;

declare_keys! {
    /// The parent interface.
    MASTER: Text = key("master").default(Described("required"));
    // The frames of VLAN 0 carry only a priority tag, and belong to the parent's untagged network.
    /// The VLAN id, 0 to 4094.
    VLAN_ID: Number = key("vlanId").default(Integer(0));
    use macvlan::LINK_IN_CONTAINER;
    use macvlan::MTU;
}
