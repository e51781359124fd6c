//! Options of network drivers (`-o`), also as defaults in `/etc/cni/cnm.toml`.

use serde_json::json;

use super::create::addresses;
use crate::test_host::{TestHost, assert_reaches_if, has_link};

pub(super) fn mtu() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.write_file("/etc/cni/cnm.toml", "default-network-opts.bridge.\"com.docker.network.driver.mtu\" = \"1300\"\n");
    for (options, mtu) in [("", 1300), ("-o mtu=1400", 1400), ("-o com.docker.network.driver.mtu=1450", 1450)] {
        host.cnm(&format!("network create {options} n"));
        host.cnm("connect n one");
        assert_eq!(one.link("eth0").mtu, mtu, "{options}");
        host.cnm("network rm --force n");
    }
}

pub(super) fn routes() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    for (option, route) in [("metric=7", "metric 7"), ("no_default_route=1", "")] {
        host.cnm(&format!("network create -o {option} n"));
        host.cnm("connect n one");
        let found = one.run("ip route show default");
        assert!(found.contains(route) && found.is_empty() == route.is_empty(), "{found}");
        host.cnm("network rm --force n");
    }
}

/// Other machines see the configured host address as the source of the containers' packets.
pub(super) fn outbound_address() {
    for names in
        [["com.docker.network.host_ipv4", "com.docker.network.host_ipv6"], ["outbound_addr4", "outbound_addr6"]]
    {
        let host = TestHost::new();
        let outside = host.outside();
        let one = host.sandbox("one");
        host.run("ip addr add 198.51.100.7/24 dev eth0");
        host.run("ip addr add 2001:db8:51::7/64 dev eth0 nodad");
        host.cnm(&format!("network create --ipv6 -o {}=198.51.100.7 -o {}=2001:db8:51::7 n", names[0], names[1]));
        host.cnm("connect n one");
        let server = outside.echo();
        for (there, seen) in [("198.51.100.2", "198.51.100.7"), ("2001:db8:51::2", "2001:db8:51::7")] {
            assert_eq!(one.source_address_at(there, &server).to_string(), seen);
        }
        host.cnm("check n one");
    }
}

pub(super) fn masquerading() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    outside.run("ip route add 10.7.0.0/24 via 198.51.100.1");
    host.cnm("network create --subnet 10.7.0.0/24 -o com.docker.network.bridge.enable_ip_masquerade=false n");
    host.cnm("connect n one");
    let server = outside.echo();
    assert_eq!(one.source_address_at("198.51.100.2", &server).to_string(), "10.7.0.2");
}

pub(super) fn icc() {
    let host = TestHost::new();
    let (one, _two) = (host.sandbox("one"), host.sandbox("two"));
    for icc in [true, false] {
        host.cnm(&format!("network create --subnet 10.7.0.0/24 -o com.docker.network.bridge.enable_icc={icc} n"));
        host.cnm("connect n one");
        host.cnm("connect n two --ip 10.7.0.3");
        one.assert_reaches("10.7.0.1");
        assert_reaches_if(icc, &one, "10.7.0.3");
        host.cnm("network rm --force n");
    }
}

pub(super) fn isolate() {
    let host = TestHost::new();
    let (one, _two) = (host.sandbox("one"), host.sandbox("two"));
    host.cnm("network create n");
    host.cnm("network create --subnet 10.7.0.0/24 closed");
    host.cnm("network create --subnet 10.8.0.0/24 -o isolate=false open");
    host.cnm("connect n one");
    host.cnm("connect closed two");
    host.cnm("connect open two");
    one.assert_reaches("10.8.0.2");
    one.assert_cannot_reach("10.7.0.2");
}

/// With `routed`, published ports answer at the container's own address, and others do not.
pub(super) fn gateway_mode() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    outside.run("ip route add 10.7.0.0/24 via 198.51.100.1");
    outside.run("ip route add fd00:7::/64 via 2001:db8:51::1");
    let mode = |family: &str| format!("-o com.docker.network.bridge.gateway_mode_{family}=routed");
    host.cnm(&format!("network create --subnet 10.7.0.0/24 --subnet fd00:7::/64 {} {} n", mode("ipv4"), mode("ipv6")));
    let published = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    host.cnm(&format!("connect n one --cap {published}"));
    one.assert_reaches("2001:db8:51::2");
    let (_web, _other) = (one.echo_on(80), one.echo_on(81));
    for address in ["10.7.0.2", "[fd00:7::2]"] {
        assert!(outside.query_tcp(format!("{address}:80")).is_some(), "{address}");
        assert!(outside.query_tcp(format!("{address}:81")).is_none(), "{address}");
    }
}

/// Ports without an explicit host address are published at the network's default address.
pub(super) fn host_binding() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    host.cnm("network create -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 n");
    let port = |number: u16| json!({"hostPort": number, "containerPort": 80, "protocol": "tcp"});
    let mut everywhere = port(8081);
    everywhere["hostIP"] = json!("0.0.0.0");
    // A program at another address does not matter.
    let _other = host.enter(|| std::net::TcpListener::bind("198.51.100.1:8080").unwrap());
    host.cnm(&format!("connect n one --cap {}", json!({"portMappings": [port(8080), everywhere]})));
    let _web = one.echo_on(80);
    assert!(host.query_tcp("127.0.0.1:8080").is_some(), "127.0.0.1 answers");
    drop(_other);
    assert!(outside.query_tcp("198.51.100.1:8080").is_none(), "others do not reach the port");
    assert!(outside.query_tcp("198.51.100.1:8081").is_some(), "the user has named all addresses");
}

/// Machines behind a trusted interface can use the container's own address, but only for its published ports.
pub(super) fn trusted_interfaces() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    outside.run("ip route add 10.7.0.0/24 via 198.51.100.1");
    let published = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    let (_web, _other) = (one.echo_on(80), one.echo_on(81));
    for (interfaces, is_trusted) in [("eth7:eth0", true), ("eth7", false)] {
        host.cnm(&format!(
            "network create --subnet 10.7.0.0/24 -o com.docker.network.bridge.trusted_host_interfaces={interfaces} n"
        ));
        host.cnm(&format!("connect n one --cap {published}"));
        assert_eq!(outside.query_tcp("10.7.0.2:80").is_some(), is_trusted, "{interfaces}");
        assert!(outside.query_tcp("10.7.0.2:81").is_none(), "{interfaces}");
        assert!(outside.query_tcp("198.51.100.1:8080").is_some(), "{interfaces}");
        host.cnm("check n one");
        host.cnm("network rm --force n");
    }
}

pub(super) fn interface_prefix() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    host.cnm("network create -o com.docker.network.container_iface_prefix=net n");
    host.cnm("network create m");
    host.cnm("connect n one");
    host.cnm("connect m one");
    assert!(has_link(&one, "net0") && has_link(&one, "eth0"));
}

/// The option `mode` sets the macvlan mode. For a bridge, the mode `unmanaged` selects an existing bridge.
pub(super) fn macvlan() {
    let host = TestHost::new();
    let outside = host.outside();
    let one = host.sandbox("one");
    let lan = "--subnet 198.51.100.0/24 --gateway 198.51.100.2 --ip-range 198.51.100.128/25";
    for name in ["mode", "macvlan_mode"] {
        host.cnm(&format!("network create -d macvlan -o parent=eth0 -o {name}=private -o bclim=5 {lan} n"));
        host.cnm("connect n one");
        assert_eq!(one.json("ip -j -d link show eth0")[0]["linkinfo"]["info_data"]["mode"], json!("private"));
        assert_eq!(host.cnm_json("inspect n")[0]["Plugins"][0]["bclim"], 5);
        outside.assert_reaches("198.51.100.128");
        host.cnm("network rm --force n");
    }
    host.cnm("network create -o mode=managed --interface-name br7 --subnet 10.7.0.0/24 n");
    host.cnm("connect n one");
    assert!(host.run("ip address show br7").contains("10.7.0.1/24"), "the host creates the bridge, and is the gateway");
    host.cnm("network rm --force n");
    let unmanaged = format!("network create -o mode=unmanaged --interface-name br-lan {lan} n");
    // podman needs the bridge only when a container starts.
    let created = host.run_cnm(&unmanaged);
    assert!(created.error_text().contains("br-lan is missing"), "{}", created.error_text());
    assert!(host.cnm_error("connect n one").contains("br-lan"));
    host.cnm("network rm n");
    host.ip_batch(&["link add br-lan type bridge", "link set br-lan up", "link set eth0 master br-lan"]);
    host.cnm(&unmanaged);
    assert_eq!(addresses(&host.cnm_json("connect n one")), ["198.51.100.128/24"]);
    outside.assert_reaches("198.51.100.128");
    assert!(one.run("ip route show default").contains("via 198.51.100.2"));
    host.cnm("network rm --force n");
    assert!(host.links().iter().any(|link| link.name == "br-lan"), "it stays");
}

pub(super) fn vni() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _one = host.sandbox("one");
    host.cnm("network create -d overlay -o com.docker.network.driver.overlay.vxlanid_list=7 n");
    host.cnm("connect n one");
    assert!(host.links().iter().any(|link| link.name == "vx7"));
}

/// `tc` prints rates in bytes per second, and bursts in bytes.
pub(super) fn limits() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    for (options, bursts) in
        [("", [12_500_000, 2_500_000]), ("-o ingressBurst=4M -o egressBurst=8M", [500_000, 1_000_000])]
    {
        host.cnm(&format!("network create -o ingressRate=100M -o egressRate=20000k {options} n"));
        host.cnm("connect n one");
        let qdiscs = host.json("tc -j qdisc show");
        let limits = qdiscs.as_array().unwrap().iter().filter(|one| one["kind"] == "tbf");
        let limits: Vec<_> = limits.map(|one| json!([one["options"]["rate"], one["options"]["burst"]])).collect();
        assert_eq!(limits, [json!([12_500_000, bursts[0]]), json!([2_500_000, bursts[1]])]);
        host.cnm("check n one");
        host.cnm("network rm --force n");
    }
}

/// Checks that the plugins get the overlay's options. Their effect between hosts is tested with `overlay-agent`.
pub(super) fn overlay() {
    let host = TestHost::new();
    let _outside = host.outside();
    for (option, expected) in [("ingress", &["vxlan-overlay", "portmap"][..]), ("encrypted", &["vxlan-overlay"])] {
        for (value, expected) in [("", expected), ("=false", &[])] {
            host.cnm(&format!("network create -d overlay -o {option}{value} n"));
            let shown = host.cnm_json("inspect n");
            let plugins = shown[0]["Plugins"].as_array().unwrap().iter().filter(|plugin| plugin[option] == true);
            assert_eq!(plugins.map(|plugin| plugin["type"].as_str().unwrap()).collect::<Vec<_>>(), expected);
            host.cnm("network rm --force n");
        }
    }
}

/// podman passes the option to its driver with a container.
pub(super) fn host_interface_name() {
    let host = TestHost::new();
    let one = host.sandbox("one");
    let request = json!({
        "container_id": "0123456789ab", "container_name": "one",
        "network": {"name": "n", "id": "0123", "subnets": [{"subnet": "10.7.0.0/24"}]},
        "network_options": {"interface_name": "eth0", "options": {"host_interface_name": "to-one"}},
    });
    host.write_file("/run/request", request.to_string());
    host.run(&format!("ln -s {} /run/cnm-bridge", host.plugins().program("cnm").display()));
    host.write_file("/run/setup", format!("/run/cnm-bridge setup {} </run/request", one.path()));
    host.run("sh /run/setup");
    assert_eq!(host.json("ip -j link show to-one")[0]["ifindex"], one.json("ip -j link show eth0")[0]["link_index"]);
}

pub(super) fn accept_published_ports() {
    for accepts in [true, false] {
        let host = TestHost::new();
        let outside = host.outside();
        host.run("iptables -A FORWARD -j REJECT");
        host.cnm(&format!("create -o acceptPublishedPorts={accepts} web"));
        let container = crate::repair::connect(&host, "one", 8080);
        let _server = container.echo_on(80);
        assert_eq!(outside.query_tcp((crate::repair::PUBLISHED, 8080)).is_some(), accepts);
    }
}
