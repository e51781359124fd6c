//! Options of `docker network create` and `podman network create`.

use serde_json::{Value, json};

use crate::test_host::{TestHost, assert_reaches_if};

/// Returns the addresses in a result of ADD.
pub(super) fn addresses(result: &Value) -> Vec<String> {
    let ips = result["ips"].as_array().unwrap().iter();
    ips.map(|ip| ip["address"].as_str().unwrap().to_owned()).collect()
}

pub(super) fn subnets() {
    let host = TestHost::new();
    let (one, _two) = (host.sandbox("one"), host.sandbox("two"));
    host.cnm(
        "network create --subnet 10.7.0.0/24 --gateway 10.7.0.9 --ip-range 10.7.0.2-10.7.0.5 \
         --aux-address router=10.7.0.2,printer=10.7.0.4 n",
    );
    let shown = &host.cnm_json("inspect n")[0]["IPAM"]["Config"];
    let expected = json!([{
        "Subnet": "10.7.0.0/24", "Gateway": "10.7.0.9", "IPRange": "10.7.0.2-10.7.0.5",
        "AuxiliaryAddresses": {"router": "10.7.0.2", "printer": "10.7.0.4"},
    }]);
    assert_eq!(shown, &expected);
    let found = ["one", "two"].map(|name| addresses(&host.cnm_json(&format!("connect n {name}"))));
    assert_eq!(found, [["10.7.0.3/24"], ["10.7.0.5/24"]]);
    assert!(one.run("ip route show default").contains("via 10.7.0.9"));
    let _three = host.sandbox("three");
    assert!(host.cnm_error("connect n three").contains("no IP addresses available"));
}

/// Neither a container nor a host gets an address that `--aux-address` reserves.
pub(super) fn aux_address() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _one = host.sandbox("one");
    // The overlay's host subnet follows from the host's address 198.51.100.1.
    for (options, subnet) in [("", "10.7.1.0/24"), ("-d overlay", "10.7.0.0/16")] {
        host.cnm(&format!("network create {options} --subnet {subnet} --aux-address a=10.7.1.2,z=10.7.1.254 n"));
        let shown = &host.cnm_json("inspect n")[0]["IPAM"]["Config"][0];
        assert_eq!((&shown["AuxiliaryAddresses"]["z"], shown.get("IPRange")), (&json!("10.7.1.254"), None));
        for request in ["--ip 10.7.1.2", "--args IP=10.7.1.2;IgnoreUnknown=1"] {
            host.assert_refuses(&format!("connect n one {request}"), "it is the auxiliary address \"a\"");
        }
        assert!(addresses(&host.cnm_json("connect n one"))[0].starts_with("10.7.1.3/"), "{options}");
        host.cnm("network rm --force n");
    }
    for (options, error) in [
        ("--aux-address a=10.7.0.2", "--aux-address 10.7.0.2 is not in a subnet of the network"),
        ("--aux-address a=10.8.0.1", "is the gateway, which this host has"),
        ("--aux-address a=10.8.0.2,a=10.8.0.3", "give each address its own name"),
        ("--aux-address a=10.8.0.2 --ip-range 10.8.0.2/32", "no address is left for containers"),
        ("--aux-address a=10.8.9.1 -d overlay", "is the gateway of a host"),
        ("--aux-address a=10.8.9.65 -d overlay -o hostPrefix=26", "is the gateway of a host"),
        ("--aux-address a=10.8.9.7 -d overlay --ip-range 10.8.9.7-10.8.9.99", "is the gateway of a host"),
    ] {
        host.assert_refuses(&format!("network create --subnet 10.8.0.0/16 {options} x"), error);
    }
}

pub(super) fn families() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    for (options, has) in [
        ("--ipv6", [true, true]),
        ("--ipv4=false --ipv6", [false, true]),
        ("-o com.docker.network.enable_ipv6=true", [true, true]),
        ("-o com.docker.network.enable_ipv4=false -o com.docker.network.enable_ipv6=true", [false, true]),
        ("--ipv6=false --subnet 10.7.0.0/24 --subnet fd00:7::/64 --gateway fd00:7::9", [true, false]),
        ("--ipv4=false --subnet 10.7.0.0/24 --subnet fd00:7::/64", [false, true]),
        ("-o com.docker.network.enable_ipv4=false --subnet 10.7.0.0/24 --subnet fd00:7::/64", [false, true]),
    ] {
        host.cnm(&format!("network create {options} n"));
        let found = addresses(&host.cnm_json("connect n one"));
        let found = [false, true].map(|v6| found.iter().any(|address| address.contains(':') == v6));
        assert_eq!(found, has, "{options}");
        host.cnm("network rm --force n");
    }
}

pub(super) fn internal() {
    let host = TestHost::new();
    let outside = host.outside();
    outside.run("ip route add 10.7.0.0/24 via 198.51.100.1");
    let one = host.sandbox("one");
    for (option, is_reached) in [("", true), ("--internal", false)] {
        host.cnm(&format!("network create --subnet 10.7.0.0/24 {option} n"));
        host.cnm("connect n one");
        one.assert_reaches("10.7.0.1");
        // The host must drop the packets, also if the container has a route.
        one.run("ip route replace default via 10.7.0.1");
        assert_reaches_if(is_reached, &one, "198.51.100.2");
        host.cnm("network rm --force n");
    }
}

/// The driver is any CNI plugin, and `-o` has its keys.
pub(super) fn any_driver() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    host.cnm("network create -d ptp -o ipMasq=true -o mtu=1400 --subnet 10.7.0.0/24 n");
    let published = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    host.cnm(&format!("connect n one --cap {published}"));
    assert_eq!(one.link("eth0").mtu, 1400);
    let server = outside.echo();
    assert_eq!(one.source_address_at("198.51.100.2", &server).to_string(), "198.51.100.1", "ipMasq is a boolean");
    let _web = one.echo_on(80);
    assert!(outside.query_tcp("198.51.100.1:8080").is_some(), "the published port answers");
    let warnings = host.cnm_warnings("network create -d ptp -o ipMask=true misspelt");
    assert_eq!(warnings, "warning: ptp: unknown key \"ipMask\"; did you mean \"ipMasq\"?\n");
    for (options, error) in [
        ("-d brigde", "expected bridge, macvlan, ipvlan, overlay, or a CNI plugin"),
        ("-d host-local", "use --ipam-driver host-local"),
        ("-d portmap", "or a CNI plugin that connects containers"),
        ("--subnet 0.0.0.0/24", "a prefix length without an address is not supported"),
        ("-d ptp --internal", "a network of the plugin ptp cannot be isolated"),
        ("-d ptp --subnet 198.51.100.0/24", "overlaps address 198.51.100.1/24 of eth0"),
    ] {
        host.assert_refuses(&format!("network create {options} x"), error);
    }
}

/// A new plugin must be added to the lists by which `cnm` knows what plugins are for.
#[test]
fn only_plugins_for_this_purpose_are_drivers() {
    let host = TestHost::new();
    let plugins = host.run(&format!("{} --plugins", host.plugins().program("bridge").display()));
    let accepted = |option: &str| {
        // Invalid arguments have the exit status 2. The name `default` is refused later.
        let is_accepted =
            |name: &&str| host.run_cnm(&format!("create {option} {name} default")).status.code() == Some(1);
        let mut names: Vec<&str> = plugins.lines().filter(is_accepted).collect();
        names.sort_unstable();
        names.join(" ")
    };
    assert_eq!(accepted("--driver"), "bridge dummy host-device ipvlan macvlan ptp tap vlan vxlan-overlay");
    assert_eq!(accepted("--ipam-driver"), "dhcp host-local host-local-ipam none static");
}

/// The plugin is any IPAM plugin, and `--ipam-opt` has its keys.
pub(super) fn any_ipam_driver() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    let address = json!([{"address": "10.7.0.5/24", "gateway": "10.7.0.1"}]);
    let create = |options: &str| {
        host.cnm(&format!("network create --ipam-driver static --ipam-opt addresses={address} {options} n"))
    };
    create("");
    assert_eq!(addresses(&host.cnm_json("connect n one")), ["10.7.0.5/24"]);
    let server = outside.echo();
    assert_eq!(one.source_address_at("198.51.100.2", &server).to_string(), "198.51.100.1", "a default route");
    let shown = &host.cnm_json("inspect n")[0];
    let config = json!([{"Subnet": "10.7.0.0/24", "Gateway": "10.7.0.1"}]);
    assert_eq!(
        shown["IPAM"],
        json!({"Driver": "static", "Options": {"addresses": address.to_string()}, "Config": config})
    );
    assert_eq!((&shown["EnableIPv4"], &shown["EnableIPv6"]), (&json!(true), &json!(false)));
    host.cnm("network rm --force n");
    for driver in ["bridge", "ptp", "macvlan -o parent=eth0"] {
        for (option, route) in [("metric=77", "default via 10.7.0.1 dev eth0 metric 77"), ("no_default_route", "")] {
            create(&format!("-d {driver} -o {option}"));
            host.cnm("connect n one");
            assert_eq!(one.run("ip route show default").trim(), route, "{driver}");
            host.cnm("network rm --force n");
        }
    }

    host.cnm("network create -d macvlan -o parent=eth0 --ipam-driver dhcp -o metric=77 n");
    let shown = &host.cnm_json("inspect n")[0];
    assert_eq!((&shown["IPAM"]["Driver"], &shown["EnableIPv4"]), (&json!("dhcp"), &json!(true)));
    assert_eq!(shown["Plugins"][0]["ipam"]["priority"], 77);
    host.cnm("network rm n");

    host.cnm("network create --subnet 10.7.0.0/24 --ipam-opt dataDir=/run/reservations n");
    host.cnm("connect n one");
    assert!(host.list_directory("/run/reservations/n").contains(&"10.7.0.2".to_owned()));
    for (options, error) in [
        ("--ipam-driver static --subnet 10.8.0.0/24", "use --ipam-opt KEY=VALUE instead of --subnet"),
        ("--ipam-driver none --ipam-opt dataDir=/run/x", "containers of this network have no addresses"),
        ("--ipam-driver statik", "expected default, dhcp or none, or an IPAM plugin that is installed"),
        ("--ipam-driver static --ipv6", "address options do not work with this IPAM plugin"),
        ("--ipam-driver static -o metric=7", "option metric: the IPAM configuration has no default route"),
        ("--ipam-driver dhcp -o no_default_route", "the routes come from the DHCP server"),
    ] {
        host.assert_refuses(&format!("network create {options} x"), error);
    }
}

pub(super) fn labels() {
    let host = TestHost::new();
    let id = host.cnm("network create --attachable --label team=shop n");
    assert_eq!(host.cnm("ls --filter label=team=shop --format {{.Name}}"), "n\n");
    assert_eq!(host.cnm("network create --ignore --label team=other n"), id);
    assert_eq!(host.cnm("ls --filter label=team=shop --format {{.Name}}"), "n\n", "nothing has changed");
}

/// The scope follows from the driver. Any other scope is an error.
pub(super) fn scope() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("network create --scope local n");
    host.cnm("network create -d overlay --scope swarm o");
    assert!(host.cnm_error("network create --scope swarm x").contains("use `-d overlay`"));
}

pub(super) fn interface_name() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    for option in ["--interface-name br7", "-o com.docker.network.bridge.name=br7"] {
        host.cnm(&format!("network create {option} n"));
        host.cnm("connect n one");
        assert!(host.links().iter().any(|link| link.name == "br7"), "{option}");
        host.cnm("network rm --force n");
    }
}

pub(super) fn route() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.cnm("network create --subnet 10.7.0.0/24 --route 10.9.0.0/16,10.7.0.2,7 n");
    host.cnm("connect n one");
    assert!(one.run("ip route").contains("10.9.0.0/16 via 10.7.0.2 dev eth0 metric 7"));

    for (flags, error) in [
        ("--route 10.9.0.0/16,10.7.0.2", "the gateway 10.7.0.2 is not in a subnet of the network"),
        ("--route 10.9.0.0/16,10.8.0.255", "the gateway 10.8.0.255 is not in a subnet of the network"),
        ("--gateway 10.8.0.255", "is the broadcast address of 10.8.0.0/24"),
    ] {
        host.assert_refuses(&format!("network create --subnet 10.8.0.0/24 {flags} x"), error);
    }
    host.cnm("network create --subnet fd00:8::/64 --route fd00:9::/64,fe80::9 x");
    host.cnm("connect x one");
}

/// Each network has its own route, so one stays when the container leaves the other.
pub(super) fn routes_without_gateway() {
    let host = TestHost::new();
    let _outside = host.outside();
    let one = host.sandbox("one");
    host.cnm("network create --ipv6 open");
    host.cnm("network create --route 198.51.100.0/24,blackhole --route 2001:db8:51::/64,prohibit n");
    host.cnm("network create --route 198.51.100.0/24,unreachable m");
    host.cnm("connect open one");
    let assert_reached = |expected: [bool; 2]| {
        for (address, is_reached) in ["198.51.100.2", "2001:db8:51::2"].into_iter().zip(expected) {
            assert_reaches_if(is_reached, &one, address);
        }
    };
    assert_reached([true, true]);
    assert_eq!(host.cnm_json("connect n one")["routes"], json!([{"dst": "0.0.0.0/0"}]), "the result is valid CNI");
    assert_reached([false, false]);
    one.run("ip route del unreachable 198.51.100.0/24");
    host.assert_refuses("check n one", "route unreachable 198.51.100.0/24 in the sandbox is missing");
    host.cnm("repair");
    assert_reached([false, false]);
    host.cnm("connect m one");
    host.cnm("disconnect n one");
    assert_reached([false, true]);
    host.cnm("disconnect m one");
    assert_reached([true, true]);
    host.assert_refuses("network create --route 10.9.0.0/16,blackhole,7 x", "route cannot have a custom metric");
}

/// Containers find each other by name, and ask the servers of `--dns` for other names.
pub(super) fn dns() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.cnm("network create --subnet 10.7.0.0/24 --dns 10.7.0.53 n");
    host.cnm("network create --disable-dns quiet");
    host.cnm("connect n one");
    host.cnm("connect quiet one");
    let names = host.read_file("/run/cnm-dns/networks/n").unwrap();
    assert!(names.lines().next().unwrap().ends_with("10.7.0.53") && names.contains(" one"), "{names}");
    assert_eq!(host.read_file("/run/cnm-dns/networks/quiet"), None);
    host.cnm("network rm --force n quiet");
}
