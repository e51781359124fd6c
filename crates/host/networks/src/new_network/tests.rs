use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::json;

use super::*;
use crate::create::defaults;

fn network(driver: Driver, subnets: &[&str], options: &[(&str, &str)]) -> NewNetwork {
    let subnet = |subnet: &&str| NewSubnet { subnet: subnet.parse().unwrap(), gateway: None, range: None };
    NewNetwork {
        name: "web".into(),
        driver,
        subnets: subnets.iter().map(subnet).collect(),
        dhcp: false,
        internal: false,
        dns: false,
        dns_servers: Vec::new(),
        options: options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        labels: BTreeMap::new(),
    }
}

fn error(network: &NewNetwork) -> String {
    network.conflist().unwrap_err().error.to_string()
}

#[test]
fn a_bridge_network_has_the_plugins_of_podman_and_nerdctl() {
    let mut network = network(Driver::Bridge, &["10.89.2.0/24", "fd00:89::/64"], &[("mtu", "1400")]);
    network.dns = true;
    network.labels.insert("team".into(), "shop".into());
    let conflist = network.conflist().unwrap();
    let expected = json!({
        "cniVersion": "1.0.0",
        "cniVersions": ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"],
        "name": "web",
        "args": {"podman_labels": {"team": "shop"}, "podman_options": {"mtu": "1400"}},
        "plugins": [
            {
                "type": "bridge",
                // printf %s web | sha256sum | cut -c1-12
                "bridge": "br-4b5e57f6eb2f",
                "isGateway": true,
                "ipMasq": true,
                "hairpinMode": true,
                "mtu": 1400,
                "gatewayModeIPv4": "nat",
                "gatewayModeIPv6": "nat",
                "capabilities": {"ips": true, "mac": true},
                "ipam": {
                    "type": "host-local",
                    "ranges": [
                        [{"subnet": "10.89.2.0/24", "gateway": "10.89.2.1"}],
                        [{"subnet": "fd00:89::/64", "gateway": "fd00:89::1"}],
                    ],
                    "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
                },
            },
            {"type": "portmap", "capabilities": {"portMappings": true}},
            {"type": "firewall"},
            {"type": "tuning"},
            {"type": "dnsname", "domainName": "dns.podman", "capabilities": {"aliases": true}},
        ],
    });
    assert_eq!(*conflist, expected);
}

#[test]
fn dnsname_is_told_whether_a_network_without_a_default_route_is_internal() {
    for (driver, option, internal) in
        [(Driver::Ipvlan, ("parent", "eth0"), true), (Driver::Macvlan, ("no_default_route", "true"), false)]
    {
        let network = NewNetwork { internal, dns: true, ..network(driver, &["10.7.0.0/24"], &[option]) };
        assert_eq!(network.conflist().unwrap()["plugins"][2]["internal"], internal);
    }
}

#[test]
fn an_internal_network_has_no_masquerading_and_no_default_route() {
    let mut network = network(Driver::Bridge, &["10.89.2.0/24"], &[]);
    network.internal = true;
    let plugin = &network.conflist().unwrap()["plugins"][0];
    assert_eq!(
        (&plugin["internal"], &plugin["ipMasq"], &plugin["isGateway"]),
        (&json!(true), &json!(false), &json!(true))
    );
    assert_eq!(plugin["ipam"].get("routes"), None);
}

#[test]
fn the_vni_of_an_overlay_follows_from_its_name() {
    let conflist = network(Driver::Overlay, &["10.94.0.0/16"], &[]).conflist().unwrap();
    let plugin = &conflist["plugins"][0];
    assert_eq!((&plugin["type"], &plugin["vni"]), (&json!("vxlan-overlay"), &json!(derived_vni("web"))));
    assert_eq!(plugin["ipam"]["ranges"], json!([[{"subnet": "10.94.0.0/16"}]]), "each host has its own gateway");
    assert_eq!(plugin.get("bridge"), None);
    assert_ne!(derived_vni("web"), derived_vni("db"));
    let explicit = network(Driver::Overlay, &["10.94.0.0/16"], &[("vni", "94")]).conflist().unwrap();
    assert_eq!(explicit["plugins"][0]["vni"], 94);
}

#[test]
fn macvlan_and_ipvlan_have_a_parent_and_no_firewall_plugins() {
    for (driver, name) in [(Driver::Macvlan, "macvlan"), (Driver::Ipvlan, "ipvlan")] {
        let mut network = network(driver, &["192.168.1.0/24"], &[("parent", "eth0.10")]);
        network.subnets[0].gateway = Some("192.168.1.254".parse().unwrap());
        network.subnets[0].range = Some(("192.168.1.200".parse().unwrap(), "192.168.1.239".parse().unwrap()));
        let conflist = network.conflist().unwrap();
        let kinds: Vec<_> = conflist["plugins"].as_array().unwrap().iter().map(|plugin| &plugin["type"]).collect();
        assert_eq!(kinds, [name, "tuning"]);
        assert_eq!(conflist["plugins"][0]["master"], "eth0.10");
        let range = json!({
            "subnet": "192.168.1.0/24",
            "gateway": "192.168.1.254",
            "rangeStart": "192.168.1.200",
            "rangeEnd": "192.168.1.239",
        });
        assert_eq!(conflist["plugins"][0]["ipam"]["ranges"], json!([[range]]));
    }
}

#[test]
fn options_have_the_names_of_docker_and_podman() {
    for (name, value, key, expected) in [
        ("com.docker.network.driver.mtu", "1450", "mtu", json!(1450)),
        ("com.docker.network.bridge.name", "br0", "bridge", json!("br0")),
        ("com.docker.network.bridge.enable_ip_masquerade", "false", "ipMasq", json!(false)),
        ("com.docker.network.bridge.enable_icc", "0", "icc", json!(false)),
        ("com.docker.network.bridge.gateway_mode_ipv4", "routed", "gatewayModeIPv4", json!("routed")),
        ("vlan", "7", "vlan", json!(7)),
    ] {
        let conflist = network(Driver::Bridge, &["10.1.0.0/24"], &[(name, value)]).conflist().unwrap();
        assert_eq!(conflist["plugins"][0][key], expected, "{name}");
    }
    let open = network(Driver::Bridge, &["10.1.0.0/24"], &[("isolate", "false")]).conflist().unwrap();
    assert_eq!(open["plugins"][0].get("gatewayModeIPv4"), None);
    let metric = network(Driver::Bridge, &["10.1.0.0/24"], &[("metric", "7")]).conflist().unwrap();
    assert_eq!(metric["plugins"][0]["ipam"]["routes"], json!([{"dst": "0.0.0.0/0", "priority": 7}]));
    let no_route = network(Driver::Bridge, &["10.1.0.0/24"], &[("no_default_route", "1")]).conflist().unwrap();
    assert_eq!(no_route["plugins"][0]["ipam"].get("routes"), None);
}

#[test]
fn an_overlay_can_be_encrypted() {
    let encrypted = network(Driver::Overlay, &["10.1.0.0/16"], &[("encrypted", "")]).conflist().unwrap();
    assert_eq!(encrypted["plugins"][0]["encrypted"], json!(true));
}

#[test]
fn default_options_do_not_replace_the_users_options() {
    let map = |options: &[(&str, &str)]| -> BTreeMap<String, String> {
        options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    let defaults = || map(&[("com.docker.network.driver.mtu", "1300"), ("icc", "false")]);
    for (driver, chosen, expected) in [
        (Driver::Bridge, map(&[]), defaults()),
        (Driver::Bridge, map(&[("mtu", "1400")]), map(&[("mtu", "1400"), ("icc", "false")])),
        // A bridge that exists has no option `icc`.
        (Driver::UnmanagedBridge, map(&[]), map(&[("com.docker.network.driver.mtu", "1300")])),
    ] {
        let mut options = chosen;
        let choices =
            defaults::Choices { driver, internal: false, dhcp: false, other_ipam: None, families: Families::default() };
        defaults::Defaults::add(&choices, &mut options, defaults());
        assert_eq!(options, expected, "{driver:?}");
    }
}

#[test]
fn limits_have_units_and_bursts() {
    let options = [("ingressRate", "100M"), ("egressRate", "10G"), ("egressBurst", "500k")];
    let conflist = network(Driver::Bridge, &["10.1.0.0/24"], &options).conflist().unwrap();
    let bandwidth = json!({
        "type": "bandwidth",
        "ingressRate": 100_000_000, "ingressBurst": 100_000_000, "egressRate": 10_000_000_000_u64, "egressBurst": 500_000,
    });
    assert_eq!(conflist["plugins"][3], bandwidth);
    let wrong = error(&network(Driver::Bridge, &["10.1.0.0/24"], &[("egressRate", "fast")]));
    assert_eq!(wrong, "option egressRate=fast: expected a number of bits, like 500k, 100M or 10G");
}

#[test]
fn without_subnets_containers_get_no_addresses() {
    let conflist = network(Driver::Bridge, &[], &[]).conflist().unwrap();
    assert_eq!((conflist["plugins"][0].get("ipam"), &conflist["plugins"][0]["isGateway"]), (None, &json!(false)));
}

#[test]
fn errors_say_what_to_use_instead() {
    for (driver, options, expected) in [
        (Driver::Bridge, ("mtuu", "1"), "the driver bridge has no option mtuu; did you mean mtu?"),
        (Driver::Ipvlan, ("qqqqqqqqqqqq", "1"), "the driver ipvlan has no option qqqqqqqqqqqq; its options are mtu, "),
        (Driver::Bridge, ("mtu", "big"), "option mtu=big: expected a number"),
        (Driver::Bridge, ("icc", "no"), "option icc=no: expected true or false"),
        (Driver::Bridge, ("encrypted", ""), "the driver bridge has no option encrypted"),
    ] {
        let error = error(&network(driver, &["10.1.0.0/16"], &[options]));
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn addresses_outside_of_the_subnet_are_refused() {
    let with = |change: &dyn Fn(&mut NewSubnet)| {
        let mut network = network(Driver::Bridge, &["10.1.0.0/24"], &[]);
        change(&mut network.subnets[0]);
        error(&network)
    };
    let address = |text: &str| text.parse::<IpAddr>().unwrap();
    assert_eq!(
        with(&|subnet| subnet.subnet = "10.1.0.7/24".parse().unwrap()),
        "subnet 10.1.0.7/24: 10.1.0.7 is not the network address; use 10.1.0.0/24"
    );
    assert_eq!(
        with(&|subnet| subnet.gateway = Some(address("10.2.0.1"))),
        "gateway 10.2.0.1 is not in the subnet 10.1.0.0/24"
    );
    assert_eq!(
        with(&|subnet| subnet.range = Some((address("10.1.0.9"), address("10.1.1.9")))),
        "IP range: 10.1.1.9 is not in the subnet 10.1.0.0/24"
    );
    assert_eq!(
        with(&|subnet| subnet.range = Some((address("10.1.0.9"), address("10.1.0.8")))),
        "IP range 10.1.0.9-10.1.0.8: the first address is after the last"
    );
    let mut overlay = network(Driver::Overlay, &["10.94.0.0/16"], &[]);
    overlay.subnets[0].gateway = Some(address("10.94.0.1"));
    assert!(error(&overlay).starts_with("gateway 10.94.0.1: an overlay has no common gateway; leave it out: "));
    overlay.name = "../web".into();
    assert_eq!(error(&overlay), "invalid characters found in network name; ../web");
}

#[test]
fn a_dhcp_server_gives_the_addresses_of_a_network_on_the_lan() {
    let dhcp = |driver, subnets: &[&str]| NewNetwork { dhcp: true, ..network(driver, subnets, &[]) };
    for driver in [Driver::Macvlan, Driver::Bridge] {
        let plugin = &dhcp(driver, &[]).conflist().unwrap()["plugins"][0];
        assert_eq!(plugin["ipam"]["type"], "dhcp");
        assert_eq!(plugin["ipam"]["provide"][0], json!({"option": "host-name", "fromArg": "K8S_POD_NAME"}));
        assert!(
            plugin["isGateway"] != true && plugin["ipMasq"] != true,
            "the router of the LAN is the gateway: {plugin}"
        );
    }
    assert!(error(&dhcp(Driver::Macvlan, &["10.1.0.0/24"])).contains("leave out --subnet"));
    assert!(error(&dhcp(Driver::Overlay, &[])).contains("an overlay is not connected to the LAN"));
    assert!(error(&NewNetwork { internal: true, ..dhcp(Driver::Macvlan, &[]) }).contains("leave out --internal"));
}
