//! The keys of the plugin `vrf`.

use crate::keys::declaration::*;

declare_keys! {
    /// Name of the VRF. It is created if the container lacks it, and deleted with its last interface.
    VRF_NAME: Text = key("vrfname").default(Described("required"));
    /// The number of the VRF's routing table.
    TABLE: Number = key("table").default(Described("one that no other VRF has"));
}
