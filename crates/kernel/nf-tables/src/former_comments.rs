//! COMPAT(0.4.0): the comments that the rules of cnm's tables have in layout 4.
//!
//! cnm 0.3.0 and 0.4.0 recognise their rules by these comments. Without them, their CHECK would fail on a host that has
//! gone back to such a release, and no repair would correct that. So a rule stores two comments in its user data. The
//! earlier releases read the first, which is the former comment. nft(8) and this release read the last.

use crate::wire::{ListedRule, Rule};

/// Whether a rule in the kernel has the current or the former comment of `rule`. A daemon or plugin of an earlier
/// release may have written it.
pub fn has_comment(listed: &ListedRule, rule: &Rule) -> bool {
    listed.comment == rule.comment || Some(listed.comment.as_str()) == former_comment(&rule.comment)
}

/// Returns the comment that layout 4 has in place of `comment`, or `None` if the comment is new or unchanged.
pub fn former_comment(comment: &str) -> Option<&'static str> {
    COMMENTS.iter().find(|(current, _)| *current == comment).map(|(_, former)| *former)
}

/// Pairs of a current comment and its former wording.
const COMMENTS: &[(&str, &str)] = &[
    ("a container must not announce itself as an IPv6 router", "containers do not configure each other"),
    (
        "drop forged packets: only the host itself may use a loopback address (RFC 1122)",
        "loopback addresses do not come from other machines (RFC 1122)",
    ),
    ("packets of no established connection need further checks", "NAT does not change it"),
    ("apply the administrator's own rules", "rules of the administrator"),
    ("check the MSS of TCP packets with the SYN flag", "a SYN of TCP announces the MSS"),
    (
        "drop invalid packets that would leave the host with a container's address",
        "it would leave with the container's address",
    ),
    ("keep the MSS of packets to containers", "to a container"),
    (
        "clamp a container's MSS to the route's MTU, which may be smaller, as with a VPN",
        "from a container: a VPN may have a smaller MTU",
    ),
    ("clamp the MSS of a masqueraded container on another program's bridge", "the same on another program's bridge"),
    (
        "allow trusted interfaces to reach a published port at the container's address",
        "to a published port at the container's address, from a trusted interface",
    ),
    ("allow ICMP, such as ping", "ping, and errors"),
    (
        "allow connections to a published port at the container's address",
        "to a published port at the container's address",
    ),
    ("allow traffic between the network's containers", "inside of the network"),
    ("allow established connections", "answers"),
    ("allow connections to a published port at the host's address", "to a published port of the host"),
    ("the gateway mode forbids all other connections from outside the network", "other connections from outside"),
    ("check packets from a network that is internal or has icc=false", "from a network with internal or without icc"),
    ("check packets to a network that is internal or has icc=false", "to a network with internal or without icc"),
    ("the network is internal: drop packets from and to other interfaces", "internal: no packets from and to others"),
    (
        "the network has icc=false: drop packets between its containers",
        "icc is false: containers do not reach each other",
    ),
    ("the network is internal and has icc=false: drop all forwarded packets", "internal, and icc is false"),
    ("apply the ingressPolicy of the source network", "from a network with an ingressPolicy"),
    (
        "ingressPolicy same-bridge: drop packets to other networks that have a policy",
        "to another network with an ingressPolicy",
    ),
    (
        "ingressPolicy isolated: drop packets to this network, and to others that have a policy",
        "to any network with an ingressPolicy, also this one",
    ),
    ("do not masquerade multicast packets", "multicast is not masqueraded"),
    ("find the chain that masquerades the source subnet (ipMasq)", "from a subnet with ipMasq"),
    ("give packets that leave the subnet the host's address", "others see the host's address"),
    ("give packets that leave the subnet the network's outbound address", "others see this address"),
    ("keep the source address of packets that stay in the subnet", "containers see each other's addresses"),
    ("check packets from an overlay's bridge", "from an overlay"),
    ("allow traffic that stays in the overlay", "inside of the overlay"),
    ("drop packets from one overlay to another", "to another overlay"),
    ("macspoofchk: allow frames from the container's own MAC address", "the container's own MAC address"),
    ("macspoofchk: drop frames from a forged MAC address", "macspoofchk: other MAC addresses"),
    ("label connections to the host's addresses, which publish-postrouting may masquerade", "for publish-postrouting"),
    ("redirect ingress ports, and published ports with conditions", "ports with conditions"),
    ("look up published ports for connections to an address of the host", "from others to an address of the host"),
    ("look up published ports for the host's connections to its own addresses", "from the host to its own address"),
    (
        "redirect a published port to the container's address in the client's network",
        "from another network of the container",
    ),
    ("redirect a port that is published at one address (hostIP)", "to a port with hostIP"),
    ("redirect a port that is published at all addresses", "to a port of all addresses"),
    (
        "leave loopback addresses other than 127.0.0.1 to the host's programs",
        "other loopback addresses belong to programs of the host",
    ),
    ("masquerade every client of this published port (masqAll)", "masqAll"),
    (
        "masquerade clients in the container's network, so that responses pass the host (hairpin)",
        "from the container's own network",
    ),
    (
        "masquerade hairpin clients whose interface bridge-nf-call-iptables hides",
        "the same with bridge-nf-call-iptables, which hides the interface",
    ),
    (
        "masquerade clients at a loopback address, to which a container cannot respond",
        "from a loopback address of the host",
    ),
    ("skip connections that were not redirected to a published port", "not to a published port"),
    (
        "allow a loopback destination that NAT has set, as in a response to 127.0.0.1",
        "NAT has set the address, for example in a response to 127.0.0.1",
    ),
    (
        "send a response back to the host that has forwarded the ingress connection",
        "answers go to the host that has redirected the connection",
    ),
    ("check packets to the ingress addresses of an overlay", "to an overlay with ingress"),
    (
        "load-balance an ingress port before the container runtime's own rule redirects it",
        "before the container runtime's own rule for the port",
    ),
    (
        "drop a container's first refusal, so that the client's retry gets one that listens",
        "the client tries again, and gets a container that listens",
    ),
    (
        "drop direct packets to ingress addresses, which would reach unpublished ports",
        "other machines would reach ports that are not published",
    ),
    (
        "translate an ingress address, which another host uses, to this container's address",
        "the address by which another host sends packets to this container",
    ),
    ("check the sender of UDP packets that belong to an overlay (VXLAN)", "VXLAN packets to this host"),
    ("allow a known host of the overlay, if the route to it uses this interface", "from a host of the overlay"),
    (
        "allow a known host of the overlay on the underlay interface",
        "from a host of the overlay, by the usual interface",
    ),
    ("allow any sender on an interface that the overlay trusts", "from any host behind the interface"),
    (
        "drop VXLAN packets of unknown senders, which would inject frames into the overlay",
        "others would send frames into the overlay",
    ),
    (
        "do not forward VXLAN packets to known hosts: masquerading would make them trusted",
        "after masquerading, they would seem to come from this host",
    ),
];
