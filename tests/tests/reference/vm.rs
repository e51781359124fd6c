//! The cases of VLANs, and of the plugins `vlan` and `vrf`.

use cnm_tests::{Conf, Feature, Plugins, require_features};
use serde_json::json;

use crate::cases::{Case, dual_stack, ipv4};
use crate::compare;
use crate::differences::{DIFFERENCES, Difference, OLDER_DIFFERENCES, difference};
use crate::newest::NEWEST_DIFFERENCES;

/// Accepted differences that only VLANs show.
static VLAN_DIFFERENCES: &[Difference] = &[
    difference(
        ": host sysctl net/ipv6/conf/<other end of *accept_ra",
        "the bridge receives the frames of its ports and refuses router advertisements, so the port need not",
    ),
    difference(
        ": host sysctl net/ipv6/conf/br-web.*accept_ra",
        "the host is the gateway of the VLAN, and refuses router advertisements of its containers as on a bridge",
    ),
];

#[test]
fn vlans_match_the_reference_plugin() {
    require_features(&[Feature::VlanFiltering]);
    // Debian's reference plugin (1.1.1) does not have `preserveDefaultVlan` and always keeps the default VLAN.
    let vlan = |conf: Conf, id: u16| conf.with("vlan", id).with("preserveDefaultVlan", true);
    let cases = [
        Case::new("vlan", vlan(ipv4(), 100)),
        Case::new("gateway", vlan(dual_stack(), 100).with("isDefaultGateway", true).with("mtu", 1400)).checked(),
        Case::new("masquerade", vlan(ipv4(), 7).with_nat().with("ipMasqBackend", "iptables")).checked(),
        Case::new("existing device", vlan(ipv4(), 100).with("isGateway", true))
            .prepared("ip link add name br-web type bridge vlan_filtering 1")
            .prepared("ip link add name br-web.100 type veth peer name vethold")
            .prepared("ip link set vethold master br-web")
            .prepared("ip link set vethold up")
            .prepared("ip link set br-web.100 up"),
    ];
    compare(&Plugins::reference(), &cases, &[DIFFERENCES, OLDER_DIFFERENCES], &[VLAN_DIFFERENCES]);
}

/// Accepted differences of the plugin `vlan`.
static INTERFACE_DIFFERENCES: &[Difference] = &[
    difference(
        "vlan *: s0 link eth0.ifalias",
        "the interface has no link on the host, so its own alias has the attachment",
    ),
    difference(
        "vlan *: s0 link eth0.group$",
        "the interface has no link on the host, so its own group has the network",
    ),
    difference("vlan *: s0 sysctl net/ipv4/conf/eth0/arp_notify", "the kernel announces the address, as with macvlan"),
    difference("vlan taken, ADD of s1: result.msg", "the message has the container that uses the VLAN"),
    difference("vlan too large, *DEL of ", "DEL ignores the invalid MTU"),
    difference("vlan no master, ADD of s0: result.msg", "the message names the master"),
    difference("vlan no master, *DEL of ", "DEL does not need the master"),
    difference("vlan id 4095, ADD of s0: result.msg", "the message names the key"),
    difference("vlan id 4095, *DEL of ", "DEL ignores the invalid number"),
];

/// Accepted differences of the plugin `vrf`.
static VRF_DIFFERENCES: &[Difference] = &[
    difference(
        "vrf existing, added: s0 link blue.",
        "an existing VRF is brought up, because it does not work otherwise",
    ),
    difference(
        "vrf *, added: s0 route {",
        "the interface keeps its IPv4 routes by gateways, which the kernel deletes when it comes into the VRF",
    ),
];

#[test]
fn vlan_interfaces_match_the_reference_plugin() {
    require_features(&[Feature::VlanDevices]);
    let ipam = json!({ "type": "static", "addresses": [{ "address": "10.1.2.3/24", "gateway": "10.1.2.1" }],
        "routes": [{ "dst": "0.0.0.0/0" }] });
    let network = || Conf::new("vlan", "web").with("master", "up0").with("vlanId", 100).with("ipam", ipam.clone());
    let case = |name: &str, conf: Conf| {
        Case::new(&format!("vlan {name}"), conf)
            .prepared("ip link add up0 address 02:00:00:00:00:01 type veth peer name up1 address 02:00:00:00:00:02")
            .prepared("ip link set up1 up")
            .prepared("ip link set up0 mtu 1450 up")
    };
    let cases = [
        case("with addresses", network()).checked(),
        case("mtu", network().with("mtu", 1400)).checked(),
        case("taken", network()).endpoints(2),
        case("too large", network().with("mtu", 1451)),
        case("no master", network().with("master", "nothing")),
        case("id 4095", network().with("vlanId", 4095)),
    ];
    compare(&Plugins::reference(), &cases, &[DIFFERENCES, OLDER_DIFFERENCES], &[INTERFACE_DIFFERENCES]);
}

#[test]
fn vrfs_match_the_reference_plugin() {
    require_features(&[Feature::Vrf]);
    let network = || Conf::new("vrf", "web").with("vrfname", "blue");
    let case = |name: &str, conf: Conf| Case::new(&format!("vrf {name}"), conf).after_another_plugin();
    let cases = [
        case("without a table", network()).checked(),
        case("table", network().with("table", 200)).checked(),
        case("existing", network()).prepared_inside("ip link add blue type vrf table 7").checked(),
        Case::new("vrf unchained", network()),
    ];
    compare(&Plugins::reference(), &cases, &[DIFFERENCES, OLDER_DIFFERENCES], &[VRF_DIFFERENCES]);
}

/// Accepted differences of the generated inputs.
static GENERATED_DIFFERENCES: &[Difference] = &[
    difference("ipvlan *: s0 link eth0.ifalias", "an ipvlan has no link on the host, so its alias has the attachment"),
    difference("ipvlan *: s0 link eth0.group$", "an ipvlan has no link on the host, so its group has the network"),
    difference("ipvlan *only cnm's ADD fails: *invalid MTU", "the parent would drop the large packets"),
];

#[test]
fn generated_inputs_keep_both_properties() {
    require_features(&[Feature::VlanFiltering, Feature::Ipvlan]);
    let differences = [GENERATED_DIFFERENCES, VLAN_DIFFERENCES, NEWEST_DIFFERENCES].concat();
    crate::generated::compare_vlans_and_ipvlan(Plugins::newest_reference(), &differences);
}
