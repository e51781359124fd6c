//! CHECK after another program has changed something: its error must name the object.

use cni_protocol::{AddResult, Command};
use driver_tests::{CONTAINER, Case, Tamper, attachment, link_named};
use model::{Change, Driver, Intent, Kernel, KernelNames, LinkKind, LinkSpec, Netns, PortFlags, Resource, VlanRange};

use super::{BridgeSetup, TestHost};
use crate::common::{eth0, host_end, remove_addresses, tampers};

driver_tests::test_tampers!(TAMPERS, permanent: &["the host's end is deleted"]);

const TAMPERS: &[Tamper<BridgeSetup>] = &[
    tampers::delete_host_end(),
    tampers::set_host_end_down(),
    Tamper {
        name: "the host's end gets the alias of another attachment",
        apply: |host, _| host.change(Netns::Host, Change::Alias(host_end(), attachment("other").alias(&[]))),
        error: "belongs to another container or network",
    },
    Tamper {
        name: "the sandbox's end is brought down",
        apply: |host, _| {
            !host.conf_contains("disableContainerInterface") && host.change(Netns::Sandbox, Change::Up(eth0(), false))
        },
        error: "in the sandbox",
    },
    Tamper {
        name: "the sandbox's end loses its routes",
        apply: |host, result| {
            !result.routes.is_empty()
                && host.change(Netns::Sandbox, Change::Up(eth0(), false))
                && host.change(Netns::Sandbox, Change::Up(eth0(), true))
        },
        error: "route ",
    },
    tampers::change_link_mac("has MAC 02:09:09:09:09:09"),
    tampers::remove_ipv4_address(),
    tampers::remove_ipv6_address(),
    Tamper {
        name: "the IPv4 address of the gateway is removed",
        apply: |host, _| remove_addresses(host, Netns::Host, "cni0", "10.1.0.1"),
        error: "address 10.1.0.1/24 on cni0",
    },
    Tamper {
        name: "the IPv6 address of the gateway is removed",
        apply: |host, _| remove_addresses(host, Netns::Host, "cni0", "fd00:1::1"),
        error: "address fd00:1::1/64 on cni0",
    },
    Tamper {
        name: "the bridge is brought down",
        apply: |host, _| host.change(Netns::Host, Change::Up(link_named("cni0"), false)),
        error: "bridge cni0 on the host is down",
    },
    Tamper {
        name: "the bridge loses its promiscuous mode",
        apply: |host, _| {
            host.conf_contains("promiscMode") && host.change(Netns::Host, Change::Promisc(link_named("cni0"), false))
        },
        error: "bridge cni0 on the host is not promiscuous",
    },
    Tamper {
        name: "the bridge is deleted",
        apply: |host, _| host.change(Netns::Host, Change::DeleteLink(link_named("cni0"))),
        error: "bridge cni0 on the host is missing",
    },
    Tamper {
        name: "the bridge is replaced by one without ports",
        apply: |host, _| {
            let bridge = LinkSpec { up: true, ..LinkSpec::new("cni0", LinkKind::Bridge { vlan_filtering: true }) };
            !host.conf_contains("promiscMode")
                && host.change(Netns::Host, Change::DeleteLink(link_named("cni0")))
                && host.kernel.create(&bridge).is_ok()
        },
        error: "is not a port of cni0",
    },
    Tamper {
        name: "IPv4 forwarding is disabled",
        apply: |host, _| {
            let Case { v4, keys, .. } = host.case();
            *v4 && keys.contains("Gateway")
                && !keys.contains("internal")
                && host.kernel.set_sysctl(Netns::Host, "net/ipv4/ip_forward", "0").is_ok()
        },
        error: "sysctl net/ipv4/ip_forward on the host is 0, not 1",
    },
    Tamper {
        name: "the port's flags are reset",
        apply: |host, _| {
            ["hairpinMode", "portIsolation", "\"icc\""].iter().any(|key| host.conf_contains(key))
                && host.change(Netns::Host, Change::Port(host_end(), PortFlags::default()))
        },
        error: "bridge port veth",
    },
    Tamper {
        name: "the port loses its VLANs",
        apply: |host, _| {
            // Skip VLAN 1: with preserveDefaultVlan, the kernel has added that VLAN, not the plugin.
            let all = VlanRange { first: 2, last: 4094, native: false };
            has_vlans(host) && host.change(Netns::Host, Change::DeleteVlan(host_end(), all))
        },
        error: "lacks VLAN ",
    },
    Tamper {
        name: "the port gets another VLAN",
        apply: |host, _| {
            let other = VlanRange { first: 999, last: 999, native: false };
            has_vlans(host)
                && !host.conf_contains("preserveDefaultVlan")
                && host.change(Netns::Host, Change::AddVlan(host_end(), other))
        },
        error: "has VLAN 999 tagged, which is not in the network configuration",
    },
    Tamper {
        name: "the host's end gets another MTU",
        apply: |host, _| host.conf_contains("mtu") && host.change(Netns::Host, Change::Mtu(host_end(), 1290)),
        error: "has MTU 1290, not ",
    },
    Tamper {
        name: "the masquerading rules are deleted",
        apply: |host, result| delete_rules(host, result, |intent| matches!(intent, Intent::Masquerade { .. })),
        error: "masquerade ",
    },
    Tamper {
        name: "the rules of macspoofchk are deleted",
        apply: |host, result| delete_rules(host, result, |intent| matches!(intent, Intent::SpoofCheck { .. })),
        error: "source check of veth",
    },
    Tamper {
        name: "the rules of internal and icc are deleted",
        apply: |host, result| delete_rules(host, result, |intent| matches!(intent, Intent::Isolate { .. })),
        error: "isolation of cni0",
    },
    Tamper {
        name: "the routing rules are deleted",
        apply: |host, _| {
            let mut rules = host.kernel.rules().unwrap();
            // The kernel's own rules name no interface.
            rules.retain(|rule| !rule.iif.is_empty());
            rules.into_iter().fold(false, |_, rule| host.change(Netns::Host, Change::DeleteRule(rule)))
        },
        error: "routing rule ",
    },
    tampers::release_addresses(),
];

/// The firewall intents of the first container.
fn intents(host: &mut TestHost, result: &AddResult) -> Vec<Intent> {
    let mac = result.interfaces[2].mac.parse().unwrap();
    let ipam_result = AddResult { interfaces: Vec::new(), ..result.clone() };
    let bridge = host.plugin(Command::Add, CONTAINER, true);
    let join = bridge.join(&attachment(CONTAINER), "/run/netns/one", ipam_result).unwrap();
    let resources = bridge.endpoint(&attachment(CONTAINER), mac).resources.into_iter().chain(join.endpoint);
    let intent = |resource| if let Resource::Firewall(intent) = resource { Some(intent) } else { None };
    resources.filter_map(intent).collect()
}

/// Deletes the rules for the first intent that `which` selects. Returns whether there was one.
fn delete_rules(host: &mut TestHost, result: &AddResult, which: fn(&Intent) -> bool) -> bool {
    let all = intents(host, result);
    all.iter().any(|intent| which(intent) && host.kernel.firewall_state_mut().tamper(&attachment(CONTAINER), intent))
}

/// Whether the configuration of the case sets VLANs.
fn has_vlans(host: &TestHost) -> bool {
    host.conf_contains("\"vlan")
}
