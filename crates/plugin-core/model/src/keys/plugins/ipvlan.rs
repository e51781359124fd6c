//! The keys of the plugin `ipvlan`.

use super::macvlan;
use crate::keys::declaration::*;

declare_keys! {
    use macvlan::MASTER;
    use macvlan::PARENT;
    use macvlan::LINK_IN_CONTAINER;
    /// [Whether containers answer ARP requests and pass the host's firewall](#modes).
    MODE: Text = key("mode").words(&["l2", "l3", "l3s"]).default(Word("l2"))
        .option(Host).option_names(&["mode", "ipvlan_mode"]);
    /// How containers on the same parent reach each other: directly (`bridge`), not at all (`private`), or only through
    /// an external switch that sends their frames back (`vepa`).
    FLAG: Text = key("flag").words(&["bridge", "private", "vepa"]).default(Word("bridge")).only_cnm().safety(Restricts)
        .option(Host).option_names(&["ipvlan_flag", "flag"]);
    use macvlan::MTU;
    use macvlan::SLAAC;
}
