//! A container that has ended without DEL, and returns under its id, with each main plugin.

use cnm_tests::{Chain, Conf, Host, Outcome, Plugins, RuntimeArguments, Sandbox, UPLINK};
use serde_json::{Value, json};

/// Returns a network of each main plugin that every kernel of the tests supports, with the subnet 10.178.`number`.0/24.
///
/// Each test needs its own subnet, because ADD searches all namespaces of the machine for the old address.
fn networks(number: u8) -> [Conf; 5] {
    [
        Conf::bridge("web").with_nat().with("macspoofchk", true),
        Conf::new("ptp", "web").with("ipMasq", true),
        Conf::macvlan("web").with("master", "eth0"),
        Conf::new("tap", "web"),
        Conf::new("vxlan-overlay", "web").with("vni", 42).with("underlay", "eth0").with("peers", json!([UPLINK[0]])),
    ]
    .map(|conf| conf.host_range(&format!("10.178.{number}.0/24")))
}

/// Runs ADD for the container `app` in `sandbox`.
fn add(host: &Host, conf: &Conf, sandbox: &Sandbox, args: &str) -> Outcome {
    host.call("ADD", conf, sandbox).container("app").args(args).run()
}

#[test]
fn a_container_whose_interface_is_gone_starts_at_the_first_attempt() {
    for conf in networks(1) {
        for args in ["", "IgnoreUnknown=1;IP=10.178.1.7"] {
            let host = Host::new();
            let _outside = host.outside();
            let [old, new] = ["old", "new"].map(|name| host.sandbox(name));
            add(&host, &conf, &old, args).succeeds();
            // Wait until the namespace has ended, because other tests' plugins can keep it alive for a moment. The
            // kernel deletes the old interface later, in the background.
            host.delete(old);

            let result = add(&host, &conf, &new, args).result();
            assert_eq!(host.reserved_addresses("web"), [result.ip().to_string()], "{}", conf.kind());
            host.call("CHECK", &conf.clone().prev_result(&result), &new).container("app").run().succeeds_silently();
        }
    }
}

#[test]
fn an_interface_that_still_exists_keeps_its_address_and_rules() {
    for conf in networks(2) {
        for args in ["", "IgnoreUnknown=1;IP=10.178.2.7"] {
            let host = Host::new();
            let _outside = host.outside();
            let [old, new] = ["old", "new"].map(|name| host.sandbox(name));
            let result = add(&host, &conf, &old, args).result();

            add(&host, &conf, &new, args).fails().assert_contains(&["call DEL"]);
            assert!(!new.has_link("eth0"), "{}", conf.kind());
            host.call("CHECK", &conf.clone().prev_result(&result), &old).container("app").run().succeeds_silently();
        }
    }
}

#[test]
fn an_interface_of_the_reference_plugins_is_replaced_only_when_it_is_gone() {
    let reference = Plugins::reference();
    for conf in &networks(3)[..3] {
        for ipam_path in [reference.directory(), Plugins::under_test().directory()] {
            let host = Host::new();
            let _outside = host.outside();
            let [old, new] = ["old", "new"].map(|name| host.sandbox(name));
            let conf = conf.clone().without("macspoofchk");
            let first = host.call("ADD", &conf, &old).with_plugins(&reference).container("app").run().result();
            let add = || host.call("ADD", &conf, &new).container("app").env("CNI_PATH", ipam_path).run();

            add().fails().assert_contains(&["duplicate allocation", "still exists"]);
            assert_eq!(host.reserved_addresses("web"), [first.ip().to_string()]);

            host.delete(old);
            let second = add().result();
            assert_eq!(host.reserved_addresses("web"), [second.ip().to_string()]);
        }
    }
}

#[test]
fn the_old_ports_names_and_limits_are_removed() {
    let host = Host::new();
    let outside = host.outside();
    let bridge: Value = serde_json::from_slice(&networks(4)[0].bytes()).unwrap();
    let plugins = json!([
        bridge,
        {"type": "portmap", "capabilities": {"portMappings": true}},
        {"type": "firewall"},
        {"type": "bandwidth", "egressRate": 8_000_000, "egressBurst": 800_000},
        {"type": "dnsname", "capabilities": {"aliases": true}},
    ]);
    let chain = Chain::new(json!({"cniVersion": "1.0.0", "name": "web", "plugins": plugins}));
    let start = |name: &str, ports: &[u16]| {
        let sandbox = host.sandbox(name);
        let mapping = |port| json!({"hostPort": port, "containerPort": 80, "protocol": "tcp"});
        let arguments = RuntimeArguments {
            container: "app".into(),
            ifname: "eth0".into(),
            netns: format!("/run/netns/{name}"),
            args: "IgnoreUnknown=1;K8S_POD_NAME=app".into(),
            capabilities: json!({"portMappings": Vec::from_iter(ports.iter().map(mapping)), "aliases": {"web": [name]}}),
        };
        let result = chain.add(&host, &arguments).unwrap();
        chain.check(&host, &arguments, &result).unwrap();
        sandbox
    };

    host.delete(start("first", &[8080, 8081]));
    let second = start("second", &[8080]);
    let server = second.echo_on(80);
    assert!(outside.query_tcp((UPLINK[0], 8080)).is_some());
    let names = host.run("cat /run/cnm-dns/networks/web");
    assert!(names.contains("second") && !names.contains("first"), "{names}");

    drop(server);
    host.delete(second);
    let _third = start("third", &[]);
    let rules = host.run("nft list ruleset");
    assert!(!rules.contains(" 8080 ") && !rules.contains(" 8081 "), "{rules}");
}
