//! The keys of the plugin `sbr`.

use crate::keys::declaration::*;

declare_keys! {
    /// A routing table that you fill yourself. The plugin only adds the rules, which select this table for all
    /// addresses of the interface, and moves no routes.
    TABLE: Number = key("table");
    /// The next hop of the default route that the plugin adds to each address's table. List at most one IPv4 and one
    /// IPv6 address.
    GATEWAYS: List = key("gateways").type_name("list of addresses")
        .default(Described("[the network's gateway](#the-default-route)"));
    /// With `true`, the main table keeps the routes to the interface's subnets, so that programs reach these subnets
    /// without binding to a source address.
    ADD_SOURCE_HINTS: Flag = key("addSourceHints").default(Off);
    /// With `true`, a socket that is bound to the interface instead of its address also uses the table, as with
    /// `ping -I net1`. It gets the table of its IP family's first address.
    USE_ORIGINATING_IF: Flag = key("useOriginatingIf").default(Off);
}
