//! The cases of a second network with default routes.

use cnm_tests::Conf;
use serde_json::json;

use crate::cases::Case;

const KUBERNETES: &str = "IgnoreUnknown=1;K8S_POD_NAME=web;K8S_POD_UID=7f3a";

/// Returns the cases of the plugins that Debian 12 has.
pub(crate) fn all() -> Vec<Case> {
    let bridge = Conf::bridge("web").with("isGateway", true);
    let mut cases: Vec<Case> = [bridge, Conf::new("macvlan", "web").with("master", "up0"), Conf::new("ptp", "web")]
        .iter()
        .flat_map(of)
        .collect();
    let default_gateway = with_addresses(&Conf::bridge("web")).with("isDefaultGateway", true);
    cases.push(case("isDefaultGateway in Kubernetes", default_gateway).args(KUBERNETES));
    cases
}

/// Returns the cases that Debian 12's reference plugins do not support.
pub(crate) fn newest() -> Vec<Case> {
    let tap = Conf::new("tap", "web").with("mac", "02:00:00:00:00:0a");
    let mut cases: Vec<Case> =
        [tap, Conf::new("host-device", "web").with("device", "up0")].iter().flat_map(of).collect();
    for (key, value) in [("priority", 1024), ("table", 50)] {
        let routes = json!([{ "dst": "0.0.0.0/0", key: value }, { "dst": "::/0", key: value }]);
        let conf = with_addresses(&Conf::bridge("web")).ipam("routes", routes);
        cases.push(case(&format!("{key} in Kubernetes"), conf).args(KUBERNETES));
    }
    cases
}

/// Returns the two ways in which a network of a plugin replaces the gateway.
fn of(plugin: &Conf) -> [Case; 2] {
    let routes = json!([{ "dst": "0.0.0.0/0", "gw": "10.7.0.1" }, { "dst": "::/0", "gw": "fd00:7::1" }]);
    [
        case("gw", with_addresses(plugin).ipam("routes", routes)),
        case("Kubernetes", with_addresses(plugin).routes(&["0.0.0.0/0", "::/0"])).args(KUBERNETES),
    ]
}

fn with_addresses(plugin: &Conf) -> Conf {
    plugin.clone().subnet("10.7.0.0/24").subnet("fd00:7::/64")
}

fn case(name: &str, conf: Conf) -> Case {
    let kind = conf.kind().to_owned();
    let case = Case::new(&format!("{kind} as second network, {name}"), conf)
        .ifname("net1")
        .with_first_network()
        .prepared_inside("ip route add default via fd00:1:2::1");
    let uplink = "ip link add up0 address 02:00:00:00:00:03 type veth peer name up1 address 02:00:00:00:00:04";
    match kind.as_str() {
        "macvlan" => case.prepared(uplink).prepared("ip link set up1 up").prepared("ip link set up0 up"),
        "host-device" => case.prepared(uplink).prepared("ip link set up1 up"),
        _ => case,
    }
}
