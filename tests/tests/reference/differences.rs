//! Accepted differences to the reference plugins, each with its reason. The test fails if a listed difference occurs in
//! no case.

/// An accepted difference.
#[derive(Clone, Copy)]
pub(crate) struct Difference {
    /// The parts of a key, in this order, separated by `*`. With `$` at the end, the key must end there.
    pub(crate) key: &'static str,
    /// Why the difference is accepted.
    pub(crate) reason: &'static str,
}

impl Difference {
    /// Whether the pattern matches `key`.
    pub(crate) fn matches(&self, key: &str) -> bool {
        let (pattern, to_the_end) = self.key.strip_suffix('$').map_or((self.key, false), |pattern| (pattern, true));
        let mut rest = key;
        let found = pattern.split('*').all(|part| match rest.find(part) {
            Some(at) => {
                rest = &rest[at + part.len()..];
                true
            }
            None => false,
        });
        found && (rest.is_empty() || !to_the_end)
    }
}

pub(crate) const fn difference(key: &'static str, reason: &'static str) -> Difference {
    Difference { key, reason }
}

/// Accepted differences from all versions of the reference plugins. The VLAN differences are in the module `vm`.
pub(crate) static DIFFERENCES: &[Difference] = &[
    // Marks by which DEL and GC find cnm's objects.
    difference(": host link *.ifalias", "the alias has the attachment, by which DEL and GC find the link"),
    difference(": host link *.group$", "the group has the network, by which DEL and GC find the link"),
    difference("link *.txqlen", "the kernel's default queue length; the reference plugin's library sets 0"),
    difference("file */.*.idx", "host-local's index, a cache"),
    difference("ipMasq by default, added: host iptables", "nftables is the default backend"),
    difference("ipMasq by default, deleted: host iptables", "the reference plugin leaves an empty table"),
    difference(
        ": host sysctl net/ipv6/conf/lo/accept_ra",
        "records that cnm has enabled IPv6 forwarding, so that a repair corrects uplinks that appear later",
    ),
    // Differences that make cnm faster or more robust.
    difference(
        "_queues",
        "one queue in each direction, which a veth uses by default; the kernel allocates one for each processor",
    ),
    difference(".nodad", "with a MAC address that we have derived, the address is unique and usable at once"),
    difference(
        "ptp *.noprefixroute",
        "the reference plugin deletes the kernel's route to the subnet; ours prevents it",
    ),
    difference("ndisc_notify", "the kernel announces IPv6 addresses, as arp_notify does for IPv4"),
    difference(
        "deleted: host link *.address",
        "our bridge has its own MAC address; the reference plugin's has that of a port",
    ),
    difference("unknown ipam, deleted: ", "the missing IPAM plugin is noticed before the bridge is created"),
    difference("ipam with a slash, deleted: ", "the invalid IPAM plugin is noticed before the bridge is created"),
    difference("outside address, deleted: file", "the request is refused before an address is reserved"),
    difference(", deleted: file /var/lib/cni/networks/", "a refused ADD, or DEL, does not create the directory"),
    difference(
        ": host sysctl net/ipv6/conf/<host end of *accept_ra",
        "the bridge receives the frames of its ports and refuses router advertisements, so the port need not",
    ),
    difference(
        ": host sysctl net/ipv6/conf/*accept_dad",
        "the host's end is usable at once, so that a container's first IPv6 connection does not wait",
    ),
    difference("v6, added: s0 sysctl net/ipv4/conf/eth0/arp_notify", "there is no IPv4 address to announce"),
    // Differences in errors.
    difference(": result.cniVersion", "errors have the version, as the specification requires"),
    difference(
        ": result.code",
        "errors have the specification's code, or one above 99; the reference plugins' is often 999",
    ),
    difference(": result.details", "the details say what to do"),
    difference("unknown ipam, *: result.msg", "the message has the directories in which the plugin was searched"),
    difference("bad subnet, ADD of *: result.msg", "the message names the key"),
    difference("host bits, ADD of *: result.msg", "the message names the key"),
    difference("no ranges, ADD of *: result.msg", "the message names the key"),
    difference("overlapping sets, ADD of *: result.msg", "the message names the key"),
    difference("outside address, ADD of *: result.msg", "the message has the reason"),
    difference("taken address, ADD of *: result.msg", "the message has the container that uses the address"),
    difference("taken address, ADD of *: result.reason", "tells the calling plugin that another container has it"),
    difference("negative vlan, *: result.msg", "the message names the key"),
    difference("mtu as text, *: result.msg", "the message names the key instead of a Go type"),
    difference("bridge is no bridge, ADD of *: result.msg", "the message names the link's kind"),
    difference("firewall unknown policy, ADD of *: result.msg", "the message names the key"),
    // The firewall plugin.
    difference(
        "firewall*: host iptables: *CNM-FORWARD",
        "a comment with the attachment, by which DEL works without prevResult",
    ),
    difference(
        "firewall same-bridge, *: host iptables: *(ingressPolicy: same-bridge",
        "the comment is that of 1.9; DEL of the last endpoint deletes the policy's rules, which the reference plugin leaves",
    ),
    difference("firewall 0.3.1, ", "all versions are supported; the reference plugin's firewall begins with 0.4.0"),
    difference("firewall unknown policy, deleted: host iptables", "the policy is checked before rules are created"),
    difference("firewall unknown policy, *DEL of ", "DEL ignores the invalid policy"),
    // The macvlan plugin.
    difference(
        "macvlan *: s* link *.ifalias",
        "a macvlan has no link on the host, so its own alias has the attachment",
    ),
    difference("macvlan *: s* link *.group$", "a macvlan has no link on the host, so its own group has the network"),
    difference("macvlan bad mac, ADD of *: result.msg", "the message names the key"),
    difference("macvlan unknown mode, ADD of *: result.msg", "the message names the key"),
    difference("macvlan no master, ADD of *: result.msg", "the message names the master"),
    difference("macvlan unknown args, *DEL of ", "DEL ignores the arguments"),
    // The portmap plugin.
    difference(
        "portmap *do not come by wire",
        "a rule against packets from other machines to ports that are published on 127.0.0.1",
    ),
    difference(
        "portmap *CNI portfwd other loopback addresses",
        "a published port leaves the host's services on 127.0.0.2 and above alone",
    ),
    difference(
        "portmap *CNI portfwd no default route",
        "the container cannot answer ::1, so the host's own service on that port stays reachable",
    ),
    difference(
        "portmap *ip6tables-save: -A CNI-HOSTPORT-DNAT -i br-web",
        "a container without an IPv6 default route can only answer its own network",
    ),
    difference("portmap *host iptables: iptables-save: *raw", "the table of the rule for 127.0.0.1"),
    difference(
        "portmap *, ADD of *.version",
        "the reference plugin omits the address family, which this version requires",
    ),
    difference("portmap *, ADD of *: result.msg", "the message names the key"),
    difference("portmap port 0, *DEL of ", "DEL ignores the ports"),
    difference("portmap container port -1, *DEL of ", "DEL ignores the ports"),
    difference("portmap mark bit 32, *DEL of ", "DEL ignores the mark"),
    difference("portmap bit and chain, *DEL of ", "DEL ignores the mark"),
    // The plugins sbr and static.
    difference(
        r#"sbr dual stack, *"dst":"10.1.2.0/24","flags":[],"prefsrc":"10.1.2.3","protocol":"#,
        "the copy of the route to the subnet does not have the protocol `kernel`",
    ),
    difference(
        r#"sbr dual stack, *"dst":"fd00:1:2::/64","flags":[],"metric":256,"pref":"medium","protocol":"#,
        "the copy does not have the protocol `kernel`, and is not in the table of the IPv4 address",
    ),
    difference("static IP= without a length, ADD of *: result.msg", "the message names the key"),
    difference("static bad address, ADD of *: result.msg", "the message names the key"),
    // DEL ignores invalid values that only ADD needs.
    difference("bad subnet, *DEL of ", "DEL ignores the invalid ranges"),
    difference("host bits, *DEL of ", "DEL ignores the invalid ranges"),
    difference("no ranges, *DEL of ", "DEL ignores the invalid ranges"),
    difference("overlapping sets, *DEL of ", "DEL ignores the invalid ranges"),
    // Errors of the reference plugin `loopback`.
    difference("loopback 0.1.0, ADD of *: result.i", "the reference plugin prints the form of another version"),
    difference("loopback 0.2.0, ADD of *: result.i", "the reference plugin prints the form of another version"),
    difference(
        "loopback 0.3*, ADD of *.version",
        "the reference plugin omits the address family, which this version requires",
    ),
    difference(
        "loopback 0.4.0, ADD of *.version",
        "the reference plugin omits the address family, which this version requires",
    ),
];

/// Differences that only Debian 12's plugins (1.1.1) show. The newest ones (1.9) do the same as cnm.
pub(crate) static OLDER_DIFFERENCES: &[Difference] = &[
    difference("file */10.* mode", "0600; the reference plugin writes 0644"),
    difference("file */fd00* mode", "0600; the reference plugin writes 0644"),
    difference("file */last_reserved_ip* mode", "0600; the reference plugin writes 0644"),
    difference("keep_addr_on_down", "set, so that IPv6 addresses stay when the link is set down"),
    difference("hairpin and promisc, ADD of *: result.msg", "without the full stop"),
    difference("macvlan no master, *DEL of ", "DEL does not need the master"),
    difference("macvlan too large, *DEL of ", "DEL ignores the invalid MTU"),
    difference("portmap *, CHECK of ", "the reference plugin searches the IPv6 rules for IPv4 rules, too, and fails"),
    difference("portmap masqAll, *: host iptables: ip", "the reference plugin does not have this key"),
    difference("portmap unchained, deleted: host iptables", "DEL of the reference plugin creates iptables' tables"),
    difference("sbr unchained, *DEL of ", "DEL does not need the interface"),
    difference("static with a bridge, ADD of s0: result.dns", "the setting of the IPAM plugin stays"),
];
