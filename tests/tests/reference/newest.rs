//! Comparison with the newest reference plugins. `make test-reference` runs it.

use cnm_tests::{Conf, Plugins};
use serde_json::{Value, json};

use crate::cases::{self, Case, dual_stack, ipv4};
use crate::differences::{DIFFERENCES, Difference, difference};
use crate::{compare, generated, keys, sbr, second_network};

/// Accepted differences that only the newest plugins show.
pub(crate) static NEWEST_DIFFERENCES: &[Difference] = &[
    difference("tap *: s0 link *.ifalias", "a tap has no link on the host, so its own alias has the attachment"),
    difference("tap *: s0 link *.group$", "a tap has no link on the host, so its own group has the network"),
    difference("tap of a user, ADD of s0: result.interfaces[0].mac", "the reference plugin ignores mac with an owner"),
    difference("tap of a user, added: s0 link eth0.address", "the reference plugin ignores mac with an owner"),
    difference("tap of a user, *.vnet_hdr", "the program that opens the tap decides, as with a tap without an owner"),
    difference("1.1.0, ADD of *].mtu", "the result has the MTU, too"),
    difference(" routes, ADD of *].mtu", "the result has the MTU, too"),
    difference(" routes, added: s0 route *\"metric\":77", "the reference plugin ignores mtu and advmss"),
    difference(" routes, CHECK of s0", "the reference plugin searches routes of other tables in the main one"),
    difference("tuning *: file /run/cni/*.json content", "the saved values have the network, by which GC finds them"),
    difference("tuning *: file /run/cni/", "0700; the reference plugin creates directories that only root can enter"),
    difference("disableContainerInterface, CHECK of s0", "CHECK of the reference plugin fails without ipam"),
    difference("host-device*, added: s0 link *.ifalias", "the alias has the attachment, too"),
    difference("host-device*, added: s0 link *.group$", "the group has the network"),
    difference("host-device*, *DEL of s0", "DEL succeeds without the interface, as the specification requires"),
    difference("host-device missing, ADD of s0: result.msg", "the message names the interface"),
    difference("tap without the bridge, ADD of s0: result.msg", "the message has the interface, too"),
];

#[test]
fn all_plugins_and_keys_exist() {
    keys::compare(&Plugins::newest_reference());
}

#[test]
fn results_and_state_of_the_new_plugins_are_equal() {
    let cases: Vec<Case> =
        [cases::all(), sbr::newest(), second_network::newest(), taps(), newest_version(), bridges(), interfaces()]
            .into_iter()
            .flatten()
            .collect();
    compare(&Plugins::newest_reference(), &cases, &[DIFFERENCES], &[NEWEST_DIFFERENCES]);
}

#[test]
fn each_generated_change_keeps_both_properties() {
    generated::compare_each_change(Plugins::newest_reference(), NEWEST_DIFFERENCES);
}

#[test]
fn generated_combinations_keep_both_properties() {
    generated::compare_combinations(Plugins::newest_reference(), NEWEST_DIFFERENCES);
}

fn taps() -> Vec<Case> {
    let network = || Conf::new("tap", "web").with("mac", "02:00:00:00:00:0a");
    let addresses = json!({ "type": "static", "addresses": [{ "address": "10.1.2.3/24", "gateway": "10.1.2.1" }],
        "routes": [{ "dst": "0.0.0.0/0" }] });
    let bridge = "ip link add br0 address 02:00:00:00:00:01 type bridge";
    vec![
        Case::new("tap layer 2", network()).checked(),
        Case::new("tap with addresses", network().with("ipam", addresses)).checked(),
        Case::new("tap of a user", network().with("owner", 1000).with("group", 100).with("multiQueue", true)).checked(),
        Case::new("tap mtu", network().with("mtu", 1400)).checked(),
        Case::new("tap in a bridge", network().with("bridge", "br0")).prepared_inside(bridge),
        Case::new("tap without the bridge", network().with("bridge", "br0")),
    ]
}

/// CNI 1.1.0 and its keys of routes, which Debian 12's plugins do not have.
fn newest_version() -> Vec<Case> {
    let routes = json!([
        { "dst": "192.0.2.0/24", "mtu": 1300, "advmss": 1200, "priority": 77 },
        { "dst": "203.0.113.0/24", "table": 100 },
    ]);
    let pool = Conf::new("host-local", "pool").with("ipam", json!({ "type": "host-local" }));
    let macvlan = Conf::new("macvlan", "web").with("master", "up0").subnet("10.1.2.0/24");
    let cases = [
        Case::new("bridge 1.1.0", dual_stack().with("isDefaultGateway", true)).endpoints(2),
        Case::new("bridge routes", ipv4().with("isGateway", true).ipam("routes", routes.clone())),
        Case::new("ptp routes", Conf::new("ptp", "web").subnet("10.1.2.0/24").ipam("routes", routes.clone())),
        Case::new("macvlan routes", macvlan.ipam("routes", routes))
            .prepared("ip link add up0 type veth peer name up1")
            .prepared("ip link set up0 up"),
        Case::new("loopback 1.1.0", Conf::new("loopback", "lo")),
        Case::new("host-local 1.1.0", pool.subnet("10.1.2.0/24")),
    ];
    let newest = |case: Case| Case { conf: case.conf.clone().version("1.1.0"), ..case.checked() };
    cases.into_iter().map(newest).collect()
}

/// Keys of `bridge` that Debian 12's plugin does not have.
fn bridges() -> Vec<Case> {
    let isolated = ipv4().with("isGateway", true).with("portIsolation", true);
    let disabled = |conf: Conf| conf.with("disableContainerInterface", true);
    vec![
        Case::new("portIsolation", isolated).endpoints(2).checked(),
        Case::new("disableContainerInterface", disabled(Conf::bridge("web"))).checked(),
        Case::new("disableContainerInterface with ipam", disabled(ipv4())),
        Case::new("enabledad", dual_stack().with("enabledad", true)),
    ]
}

/// Plugins that change an interface which exists.
fn interfaces() -> Vec<Case> {
    let tuning = |key: &str, value: Value| {
        let conf = Conf::new("tuning", "web").with(key, value);
        Case::new(&format!("tuning {key}"), conf).after_another_plugin().checked()
    };
    let device = || Conf::new("host-device", "web").with("device", "up0");
    let ipam = json!({ "type": "static", "addresses": [{ "address": "10.1.2.3/24", "gateway": "10.1.2.1" }],
        "routes": [{ "dst": "0.0.0.0/0" }] });
    vec![
        tuning("sysctl", json!({ "net.ipv4.conf.IFNAME.arp_filter": "1", "net.core.somaxconn": "500" })),
        tuning("mac", json!("02:00:00:00:00:0a")),
        tuning("mtu", json!(1400)),
        tuning("promisc", json!(true)),
        tuning("allmulti", json!(true)),
        tuning("txQLen", json!(500)),
        Case::new("tuning unchained", Conf::new("tuning", "web").with("mtu", 1400)),
        Case::new("host-device", device().with("ipam", ipam))
            .prepared("ip link add up0 address 02:00:00:00:00:01 type veth peer name up1 address 02:00:00:00:00:02")
            .prepared("ip link set up1 up")
            .checked(),
        Case::new("host-device missing", device()),
    ]
}
