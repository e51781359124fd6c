//! The cases of `macvlan`.

use cnm_tests::Conf;
use serde_json::json;

use crate::cases::Case;

fn case(name: &str, conf: Conf) -> Case {
    // The default route is on `up0`.
    Case::new(&format!("macvlan {name}"), conf)
        .prepared("ip link add up0 type veth peer name up1")
        .prepared("ip link set up1 up")
        .prepared("ip link set up0 mtu 1450 up")
        .prepared("ip addr add 10.1.2.10/24 dev up0")
        .prepared("ip route add default via 10.1.2.1")
}

fn network() -> Conf {
    Conf::new("macvlan", "web").with("master", "up0")
}

fn ipv4() -> Conf {
    network().range_set(json!([{ "subnet": "10.1.2.0/24", "rangeStart": "10.1.2.100" }]))
}

fn dual_stack() -> Conf {
    ipv4().subnet("fd00:1:2::/64")
}

/// Returns all cases.
pub(crate) fn all() -> Vec<Case> {
    let modes = ["bridge", "private", "vepa", "passthru"];
    let modes = modes.map(|mode| case(mode, ipv4().with("mode", mode)).checked());
    let routes =
        json!([{ "dst": "0.0.0.0/0" }, { "dst": "203.0.113.0/24", "gw": "10.1.2.7" }, { "dst": "fd00:9::/48" }]);
    let dns = json!({ "nameservers": ["192.0.2.53"], "search": ["a.example"] });
    let runtime = json!({ "mac": "02:00:00:00:00:0c", "ips": ["10.1.2.109"] });
    let ranges = json!([[{ "subnet": "10.1.2.0/24", "gateway": "10.1.2.1" }]]);
    let podman = Conf::new("macvlan", "web").version("0.4.0").with("master", "").with("mode", "").with("mtu", 0);
    let podman =
        podman.with("ipam", json!({ "type": "host-local", "routes": [{ "dst": "0.0.0.0/0" }], "ranges": ranges }));
    let keys = vec![
        case("layer 2", network()).endpoints(2),
        case("v4", ipv4()).endpoints(2).checked(),
        case("v6", network().subnet("fd00:1:2::/64")),
        case("dual stack", dual_stack()).endpoints(2).checked(),
        case("default route", ipv4().without("master")).checked(),
        case("mtu", ipv4().with("mtu", 1400)).endpoints(2).checked(),
        case("mac", ipv4().with("mac", "02:00:00:00:00:0a")),
        case("MAC=", ipv4().with("mac", "02:00:00:00:00:0a")).args("IgnoreUnknown=1;MAC=02:00:00:00:00:0b"),
        case("runtimeConfig", ipv4().with("mac", "02:00:00:00:00:0a").with("runtimeConfig", runtime)),
        case("routes", dual_stack().ipam("routes", routes)),
        case("dns", ipv4().with("dns", dns)),
        case("another name", ipv4()).ifname("net7"),
        case("host's name", ipv4()).ifname("up0"),
        case("letters", network().without("master").with("MASTER", "up0").with("Mode", "vepa").subnet("10.1.2.0/24")),
        case("null", ipv4().with("mtu", json!(null)).with("mode", json!(null)).with("mac", json!(null))),
        case("podman", podman).endpoints(2).checked(),
        case("0.3.1", dual_stack().version("0.3.1")),
        case("0.2.0", ipv4().version("0.2.0")),
    ];
    modes.into_iter().chain(keys).chain(errors()).collect()
}

fn errors() -> Vec<Case> {
    vec![
        case("unknown mode", ipv4().with("mode", "source")),
        case("too large", ipv4().with("mtu", 1451)),
        case("no master", ipv4().with("master", "nothing")),
        case("bad mac", ipv4().with("mac", "02:00")),
        case("unknown args", ipv4()).args("SOMETHING=1"),
        case("exhausted", network().range_set(json!([{ "subnet": "10.1.2.0/30" }]))).endpoints(2),
        case("layer 2 at 0.2.0", network().version("0.2.0")),
    ]
}
