//! The keys of the plugin `macvlan`.

use crate::keys::declaration::*;

declare_keys! {
    /// The parent interface. A missing VLAN interface like `eth0.10` is created, and deleted with the last container.
    MASTER: Text = key("master").default(Described("the interface of the default route"))
        .option(Host).option_names(&["parent", "master"]);
    // The reference plugins would use the default route's interface instead, which may put the container in a wrong
    // LAN.
    /// A synonym of `master`.
    PARENT: Text = key("parent").only_cnm().safety(Restricts);
    /// The parent is an interface of the container, not of the host.
    LINK_IN_CONTAINER: Flag = key("linkInContainer").default(Off);
    /// [How containers reach each other](#modes).
    MODE: Text = key("mode").words(&["bridge", "vepa", "private", "passthru"]).default(Word("bridge"))
        .option(Host).option_names(&["mode", "macvlan_mode"]);
    /// MTU of the container's interface, in bytes. At most the parent's MTU.
    MTU: Number = key("mtu").default(Described("the parent's"));
    /// MAC address of the container's interface.
    MAC: Text = key("mac").default(Described("random"));
    /// Length of the broadcast queue, in which broadcast and multicast frames wait until the kernel copies them to the
    /// containers.
    BCQUEUELEN: Number = key("bcqueuelen").default(Described("the kernel's"));
    /// A multicast frame waits in the broadcast queue if it has more receivers than this number, and is otherwise
    /// delivered at once. `-1` bypasses the queue for all frames; the key needs Linux 6.4.
    BCLIM: Number = key("bclim").default(Described("the kernel's, `1`")).only_cnm().option(Host);
    /// ADD creates a dummy interface as the parent, so containers reach only each other.
    INTERNAL: Flag = key("internal").default(Off).only_cnm().safety(Restricts);
    /// Containers also take IPv6 addresses from the LAN's router advertisements ([SLAAC](../../lan.md#ipv6-by-slaac)).
    /// These addresses may be reachable from the Internet.
    SLAAC: Flag = key("slaac").default(Described("`true`; `false` in a network that cnm has created")).off_value(On)
        .only_cnm().safety(Restricts).option(Host);
    /// Lets the host and its containers reach each other, which macvlan normally prevents. The host gets its own
    /// macvlan link with `hostAddress`.
    HOST_ACCESS: Flag = key("hostAccess").default(Off).only_cnm().safety(Opens).option(Host);
    /// The host's address for `hostAccess`. Choose an address in the subnet that is never assigned to a container.
    HOST_ADDRESS: Address = key("hostAddress").type_name("address, or a list of one IPv4 and one IPv6 address")
        .default(Described("required with `hostAccess`; with `internal`, the unused gateway address"))
        .only_cnm().option(Host);
}
