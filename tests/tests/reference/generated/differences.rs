//! The accepted exceptions from the two properties, beside the fixed cases' differences. The manual lists the ones that
//! a user can notice, in `docs/reference/plugins/README.md`.

use crate::differences::{Difference, difference};

/// The patterns match an input's description, followed by one of its faults.
pub(super) static GENERATED_DIFFERENCES: &[Difference] = &[
    // Results.
    difference(", ADD of s0: result.interfaces[*].mtu → * / (absent)", "a result of version 1.1.0 has the MTU"),
    difference(", ADD of s0: result.interfaces[*].mac → 02:00:00:* / 02-", "a result has the usual notation"),
    difference(", ADD of s0: result.interfaces[*].mac → 02:00:00:* / 0200.", "a result has the usual notation"),
    difference(r#"tuning args.cni.mac=""*→ 02:00:00:* / <mac of s0"#, "an empty value overrides no other one"),
    difference(", ADD of s0: result.ips[*].version → * / (absent)", "versions before 1.0.0 require the family"),
    difference(r#"loopback $.cniVersion="0.1.0"*, ADD of s0: result.i"#, "the reference prints another version"),
    difference(r#"loopback $.cniVersion="0.2.0"*, ADD of s0: result.i"#, "the reference prints another version"),
    // The kernel's state.
    difference("host sysctl net/ipv6/conf/eth0/accept_ra → 2 / 1", "a forwarding host keeps its router's routes"),
    difference("host sysctl net/ipv4/conf/*/route_localnet → 0 / 1", "only set where 127.0.0.1 leads to a container"),
    difference("s0 sysctl net/ipv4/conf/*/arp_notify → 0 / 1", "there is no IPv4 address to announce"),
    difference("ipam.routes.0.mtu=*, added: s0 route ", "the reference plugins ignore a route's mtu"),
    difference("ipam.routes.0.advmss=*, added: s0 route ", "the reference plugins ignore a route's advmss"),
    difference(r#"ptp with *, added: s0 route *"gateway":"10.1.2.7""#, "the same route, with the flag onlink"),
    difference(r#"ptp with *, added: s0 route *"gateway":"10.1.2.8""#, "the same route, with the flag onlink"),
    difference(r#"ptp with *, added: s0 route *"gateway":"fd00:1:2::7""#, "the same route, with the flag onlink"),
    difference(r#"ingressPolicy="isolated"*.isolated → true / false"#, "works without br_netfilter"),
    difference(r#"gateway="*/route_localnet → 1 / 0"#, "the reference finds no link for this gateway"),
    // Values that cnm refuses.
    difference("only cnm's ADD fails: *RangeStart 10.1.2.255", "the container would get the broadcast address"),
    difference("only cnm's ADD fails: *expected tcp, udp or sctp", "the reference passes any word on to iptables"),
    difference("macvlan with *only cnm's ADD fails: *for ingress policy", "the policy would isolate nothing"),
    // `tuning` deletes the addresses that the main plugin has created.
    difference("tuning *mtu=68*fails: *address fd00:", "the kernel switches IPv6 off below an MTU of 1280"),
    difference("disable_ipv6*fails: *address fd00:", "this sysctl deletes the IPv6 addresses"),
    // Objects that stay.
    difference("bridge vlan=*, DEL leaves host *br-web.", "a VLAN's gateway interface stays, like the bridge"),
    difference("bridge vlan=*, DEL leaves host vlans veth", "the other end of that interface"),
    difference("podNetwork=true*, DEL leaves host link vx", "a pod network outlives its pods"),
    difference("podNetwork=true*, DEL leaves file *.key.peers", "a pod network outlives its pods"),
];
