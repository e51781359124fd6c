//! Packets that the rules masquerade or drop.

use model::{AttachmentId, Backend, Firewall, PluginRules};
use netfilter::HostFirewall;

use crate::namespace::{
    attachment, cannot_ping, in_namespace, isolate, masquerade, pings, pings_if, run, spoof, topology,
};

#[test]
fn only_masqueraded_packets_are_answered() {
    for backend in [Backend::Nftables, Backend::Iptables] {
        in_namespace(move || {
            let name = topology();
            let (left, right) = (format!("{name}left"), format!("{name}right"));
            let mut firewall = HostFirewall::new(linux::is_own_address);
            assert!(cannot_ping(&left, "192.0.2.2"), "the other host has no route back");
            let intents = [masquerade("10.1.2.3/24", backend), masquerade("fd00:1::3/64", backend)];
            firewall.install(&attachment("a"), &intents).unwrap();
            assert!(pings(&left, "192.0.2.2"), "{}", run("nft list ruleset"));
            assert!(pings(&left, "2001:db8::2"), "{}", run("nft list ruleset"));
            assert!(pings(&left, "10.1.2.4") && pings(&left, "10.1.2.1") && pings(&left, "fd00:1::4"));
            // nftables masquerades the subnet, iptables only the address.
            let neighbour = backend == Backend::Nftables;
            assert!(pings_if(neighbour, &right, "192.0.2.2"));
            assert!(pings_if(neighbour, &right, "2001:db8::2"));
            // Another subnet behind the same bridge is not masqueraded.
            run(&format!("ip addr add 10.9.0.1/24 dev cni0 && ip -n {right} addr add 10.9.0.4/24 dev eth0"));
            assert!(cannot_ping(&right, "-I 10.9.0.4 192.0.2.2"));
            firewall.remove(PluginRules::Driver, &attachment("a"), Some(&intents)).unwrap();
            assert!(pings_if(neighbour, &left, "192.0.2.2"), "the shared rules still exist");
            firewall.remove_shared("web").unwrap();
            assert!(
                cannot_ping(&left, "192.0.2.2")
                    && cannot_ping(&left, "2001:db8::2")
                    && cannot_ping(&right, "192.0.2.2")
            );
        });
    }
}

/// The two networks have the same bridge and subnet.
#[test]
fn packets_are_masqueraded_until_the_last_network_is_deleted() {
    in_namespace(|| {
        let name = topology();
        let (left, right) = (format!("{name}left"), format!("{name}right"));
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let both = |last: u8| {
            [format!("10.1.2.{last}/24"), format!("fd00:1::{last}/64")].map(|net| masquerade(&net, Backend::Nftables))
        };
        firewall.install(&attachment("a"), &both(3)).unwrap();
        firewall.install(&AttachmentId::new("db", "b", "eth0"), &both(4)).unwrap();
        for network in ["web", "db"] {
            for (side, to) in
                [(&left, "192.0.2.2"), (&right, "192.0.2.2"), (&left, "2001:db8::2"), (&right, "2001:db8::2")]
            {
                assert!(pings(side, to), "{network} is there: {side} to {to}");
            }
            firewall.remove_shared(network).unwrap();
        }
        assert!(cannot_ping(&left, "192.0.2.2") && cannot_ping(&right, "2001:db8::2"));
    });
}

/// The reference plugin also compares the subnet, not the interface.
#[test]
fn packets_to_other_subnets_behind_the_same_bridge_are_masqueraded() {
    in_namespace(|| {
        let name = topology();
        let (left, right) = (format!("{name}left"), format!("{name}right"));
        disable_icmp_redirects();
        run(&format!("ip addr add 10.9.0.1/16 dev cni0 && ip -n {right} addr add 10.9.0.4/16 dev eth0"));
        // `right` has no route to 10.1.2.0/24, so it answers only if the packet is masqueraded.
        run(&format!("ip -n {right} route del default via 10.1.2.1 && ip -n {right} route del 10.1.2.0/24"));
        let mut firewall = HostFirewall::new(linux::is_own_address);
        assert!(cannot_ping(&left, "10.9.0.4"));
        firewall.install(&attachment("a"), &[masquerade("10.1.2.3/24", Backend::Nftables)]).unwrap();
        assert!(pings(&left, "10.9.0.4"), "comes from 10.9.0.1 now");
        firewall.remove_shared("web").unwrap();
        firewall.install(&attachment("a"), &[masquerade("10.1.2.3/8", Backend::Nftables)]).unwrap();
        assert!(cannot_ping(&left, "10.9.0.4"), "inside 10.0.0.0/8");
    });
}

#[test]
fn an_internal_network_is_isolated_from_other_networks() {
    in_namespace(|| {
        let name = topology();
        let (left, outside) = (format!("{name}left"), format!("{name}outside"));
        run(&format!("ip -n {outside} route add 10.1.2.0/24 via 192.0.2.1"));
        run(&format!("ip -n {outside} route add fd00:1::/64 via 2001:db8::1"));
        assert!(pings(&left, "192.0.2.2") && pings(&outside, "10.1.2.3") && pings(&outside, "fd00:1::3"));
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [isolate("cni0", true, false), masquerade("10.1.2.3/24", Backend::Nftables)];
        firewall.install(&attachment("a"), &intents).unwrap();
        firewall.install(&attachment("b"), &[isolate("cni0", true, false)]).unwrap();
        for bridged in ["0", "1"] {
            bridge_netfilter(bridged);
            assert!(cannot_ping(&left, "192.0.2.2") && cannot_ping(&left, "2001:db8::2"), "bridged {bridged}");
            assert!(cannot_ping(&outside, "10.1.2.3") && cannot_ping(&outside, "fd00:1::3"), "bridged {bridged}");
            assert!(pings(&left, "10.1.2.1") && pings(&left, "10.1.2.4") && pings(&left, "fd00:1::4"));
        }
        firewall.remove(PluginRules::Driver, &attachment("a"), Some(&intents)).unwrap();
        firewall.remove(PluginRules::Driver, &attachment("b"), None).unwrap();
        assert!(
            cannot_ping(&left, "192.0.2.2") && cannot_ping(&outside, "fd00:1::3"),
            "isolated until the shared rules are deleted"
        );
        firewall.remove_shared("web").unwrap();
        assert!(pings(&left, "192.0.2.2") && pings(&outside, "10.1.2.3"));
    });
}

#[test]
fn isolated_endpoints_do_not_reach_each_other_through_the_host() {
    in_namespace(|| {
        let name = topology();
        let left = format!("{name}left");
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [isolate("cni0", false, true), masquerade("10.1.2.3/24", Backend::Nftables)];
        firewall.install(&attachment("a"), &intents).unwrap();
        bridge_netfilter("1");
        assert!(cannot_ping(&left, "10.1.2.4") && cannot_ping(&left, "fd00:1::4"));
        assert!(pings(&left, "10.1.2.1") && pings(&left, "192.0.2.2"));
        bridge_netfilter("0");
        assert!(
            pings(&left, "10.1.2.4"),
            "frames that the host only bridges are held back by port isolation, not here"
        );
        // The host routes these packets instead of bridging them.
        run(&format!("ip -n {left} route add 10.1.2.4/32 via 10.1.2.1"));
        disable_icmp_redirects();
        assert!(cannot_ping(&left, "10.1.2.4"));
        firewall.remove_shared("web").unwrap();
        assert!(pings(&left, "10.1.2.4"));
    });
}

#[test]
fn frames_with_a_forged_source_address_are_dropped() {
    in_namespace(|| {
        let name = topology();
        let (left, right) = (format!("{name}left"), format!("{name}right"));
        let mac = run(&format!("ip netns exec {left} cat /sys/class/net/eth0/address")).trim().to_owned();
        let intents = [spoof("left", &mac)];
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &intents).unwrap();
        assert!(pings(&left, "10.1.2.4"));
        let forge = |mac: &str| {
            run(&format!("ip -n {left} link set eth0 address {mac} && ip -n {right} neigh flush dev eth0"));
        };
        forge("02:00:00:00:00:99");
        assert!(cannot_ping(&left, "10.1.2.4") && cannot_ping(&left, "10.1.2.1"));
        assert!(pings(&right, "10.1.2.1"), "other ports are free");
        firewall.remove(PluginRules::Driver, &attachment("a"), Some(&intents)).unwrap();
        assert!(pings(&left, "10.1.2.1"));
        firewall.install(&attachment("a"), &intents).unwrap();
        forge(&mac);
        assert!(pings(&left, "10.1.2.1"));
    });
}

/// Sets whether bridged frames pass the rules of IPv4 and IPv6 (`br_netfilter`). They do on hosts with Docker or
/// Kubernetes.
fn bridge_netfilter(on: &str) {
    run(&format!("sysctl -qw net.bridge.bridge-nf-call-iptables={on} net.bridge.bridge-nf-call-ip6tables={on}"));
}

/// With ICMP redirects, the host would tell containers to send packets directly to each other.
fn disable_icmp_redirects() {
    run("sysctl -qw net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.cni0.send_redirects=0");
}
