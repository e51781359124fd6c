//! The routed pod network on real kernels, without Kubernetes.

mod clear_text;
mod cluster;
mod interface;
mod overlap;
mod sources;
mod tunnel_endpoints;
mod vm;

use std::net::{IpAddr, UdpSocket};

use cluster::{Cluster, Machine, node};
use cnm_tests::Namespace;
use model::Severity;
use pod_routes::Mode::{Direct, Vxlan};
use pod_routes::Node;

#[test]
fn pods_and_nodes_reach_the_pods_of_others_and_a_second_look_changes_nothing() {
    for ipv6 in [false, true] {
        let mut cluster = Cluster::with(&[Direct, Direct, Vxlan], ipv6, &[]);
        cluster.assert_connected();
        let [one, two, three] = &cluster.machines[..] else { panic!() };
        assert!(one.host.run("ip route get 10.244.2.2").contains("via 10.1.2.102 dev eth0"));
        assert!(one.host.run("ip route get 10.244.3.2").contains("dev vxpods"));
        for (to, family) in [(two, 0), (three, 0), (three, 1)] {
            one.pod.assert_transfers_to(&to.pod, to.addresses(2)[family], 1_000_000);
        }
        cluster.machines.iter_mut().for_each(Machine::assert_settled);
    }
}

#[test]
fn other_machines_see_the_node_unless_their_subnet_is_exempt() {
    let cluster = Cluster::with(&[Vxlan], false, &["198.51.100.0/24"]);
    let (pod, router) = (&cluster.machines[0].pod, &cluster.lan.router);
    router.run("ip route add 10.244.1.0/24 via 10.1.2.101");
    let echo = router.echo();
    let seen = ["10.1.2.1", "fd00:1:2::1", "198.51.100.2"].map(|to| pod.source_address_at(to, &echo).to_string());
    assert_eq!(seen, ["10.1.2.101", "fd00:1:2::101", "10.244.1.2"]);
}

#[test]
fn an_administrators_snat_rule_decides_before_masquerading() {
    for rule in [
        "iptables -t nat -A POSTROUTING -s 10.244.1.2 -d 10.1.2.1 -j SNAT --to-source 10.1.2.77",
        "nft add table ip host ; add chain ip host egress { type nat hook postrouting priority 110 ; } ; \
         add rule ip host egress ip saddr 10.244.1.2 ip daddr 10.1.2.1 snat to 10.1.2.77",
    ] {
        let cluster = Cluster::new(&[Vxlan]);
        let Machine { host, pod, .. } = &cluster.machines[0];
        host.run("ip address add 10.1.2.77/24 dev eth0");
        host.run(rule);
        assert_eq!(pod.source_address_at("10.1.2.1", &cluster.lan.router.echo()).to_string(), "10.1.2.77");
        assert_eq!(pod.source_address_at("10.1.2.20", &cluster.lan.station.echo()).to_string(), "10.1.2.101");
    }
}

#[test]
fn a_machine_with_a_route_by_one_node_reaches_the_pods_of_others() {
    let cluster = Cluster::new(&[Direct, Direct, Vxlan]);
    cluster.lan.station.run("ip route add 10.244.0.0/16 via 10.1.2.101");
    for machine in &cluster.machines {
        let echo = machine.pod.echo();
        assert!(cluster.lan.station.query_tcp((machine.addresses(2)[0], echo.port())).is_some());
    }
}

/// Whether a VXLAN packet from a namespace gets into the tunnel device of a node.
fn enters_tunnel(sender: &Namespace, from: &str, to: &str, receiver: &Machine) -> bool {
    let received = || receiver.host.json("ip -json -s link show vxpods")[0]["stats64"]["rx"]["packets"].take();
    let before = received();
    // The header with the identifier 245, and a frame of an experimental protocol.
    let packet = [&[8, 0, 0, 0, 0, 0, 245, 0][..], &[0xff; 6], &[2; 6], &[0x88, 0xb5], &[0; 46]].concat();
    let (from, to): (IpAddr, IpAddr) = (from.parse().unwrap(), to.parse().unwrap());
    sender.enter(|| UdpSocket::bind((from, 49152)).unwrap().send_to(&packet, (to, 4789)).unwrap());
    // The ping takes the same path, so the VXLAN packet has arrived when the ping ends.
    sender.try_run(&format!("ping -c 1 -W 1 -I {from} {to}"));
    received() != before
}

#[test]
fn only_nodes_send_into_the_tunnel() {
    for (ipv6, [first, second, station], [pod, gateway]) in [
        (false, ["10.1.2.101", "10.1.2.102", "10.1.2.20"], ["10.244.1.2", "10.244.1.1"]),
        (true, ["fd00:1:2::101", "fd00:1:2::102", "fd00:1:2::20"], ["fd00:244:0:1::2", "fd00:244:0:1::1"]),
    ] {
        let cluster = Cluster::with(&[Vxlan, Vxlan], ipv6, &[]);
        let [one, two] = &cluster.machines[..] else { panic!() };
        assert!(enters_tunnel(&one.host, first, second, two), "a node");
        assert!(!enters_tunnel(&cluster.lan.station, station, second, two), "another machine");
        assert!(!enters_tunnel(&one.pod, pod, second, two), "a masqueraded pod");
        assert!(!enters_tunnel(&one.pod, pod, gateway, one), "a pod of the node");

        one.host.set_sysctl("net/ipv4/conf/all/rp_filter", "0");
        one.pod.run(&format!("ip address add {second} dev eth0{}", if ipv6 { " nodad" } else { "" }));
        assert!(!enters_tunnel(&one.pod, second, first, one), "a pod with the address of another node");
    }
}

#[test]
fn nodes_with_only_direct_routes_guard_the_tunnel_too() {
    for (ipv6, [first, second, station]) in
        [(false, ["10.1.2.101", "10.1.2.102", "10.1.2.20"]), (true, ["fd00:1:2::101", "fd00:1:2::102", "fd00:1:2::20"])]
    {
        let cluster = Cluster::with(&[Direct, Direct], ipv6, &[]);
        let [one, two] = &cluster.machines[..] else { panic!() };
        assert_eq!(enters_tunnel(&one.host, first, second, two), !ipv6, "a node that changes its mode");
        assert!(!enters_tunnel(&cluster.lan.station, station, second, two), "another machine");

        one.host.set_sysctl("net/ipv4/conf/all/rp_filter", "0");
        one.pod.run(&format!("ip address add {first} dev eth0{}", if ipv6 { " nodad" } else { "" }));
        assert!(!enters_tunnel(&one.pod, first, second, two), "a pod with the address of its node");
    }
}

#[test]
fn what_is_deleted_comes_back() {
    let mut cluster = Cluster::new(&[Direct, Direct, Vxlan]);
    for damage in [
        "ip link delete vxpods",
        "ip link set vxpods down",
        "ip link set vxpods address 02:00:00:00:00:99 mtu 1300",
        "ip address flush dev vxpods",
        "ip neighbour flush dev vxpods nud permanent",
        "ip route flush root 10.244.2.0/23",
        "ip -6 route delete fd00:244:0:2::/64",
        "nft flush ruleset",
        "sysctl -w net.ipv4.ip_forward=0",
    ] {
        let machine = &mut cluster.machines[0];
        machine.host.run(damage);
        machine.synchronize();
        machine.assert_settled();
        cluster.assert_connected();
        cluster.machines[0].pod.assert_reaches("10.1.2.20");
    }
}

#[test]
fn all_damage_to_the_table_is_undone() {
    let mut cluster = Cluster::new(&[Direct, Direct, Vxlan]);
    let Machine { host, router, .. } = &mut cluster.machines[0];
    cnm_tests::damage::assert_table_is_restored(host, "cnm-pods", || {
        let before = router.changes();
        host.enter(|| router.synchronize()).unwrap();
        router.changes() != before
    });
    cluster.assert_connected();
}

#[test]
fn a_policy_of_drop_cuts_nothing_off_and_explicit_rules_hold() {
    let mut cluster = Cluster::new(&[Direct, Direct, Vxlan]);
    for machine in &mut cluster.machines {
        for command in
            ["iptables -P FORWARD DROP", "ip6tables -P FORWARD DROP", "iptables -A FORWARD -p tcp --dport 81 -j REJECT"]
        {
            machine.host.run(command);
        }
        machine.synchronize();
        machine.assert_settled();
    }
    cluster.assert_connected();

    let [one, two, _] = &cluster.machines[..] else { panic!() };
    one.pod.assert_reaches("10.1.2.20");
    let _server = two.pod.echo_on(81);
    assert_eq!(one.pod.query_tcp((two.addresses(2)[0], 81)), None);
    cluster.lan.station.run("ip route add 10.244.1.0/24 via 10.1.2.101");
    cluster.lan.station.assert_cannot_reach("10.244.1.2");

    for machine in &mut cluster.machines {
        machine.host.run("nft flush ruleset");
        machine.host.run("nft add table inet host ; add chain inet host forward { type filter hook forward priority 0 ; policy drop ; }");
        machine.synchronize();
        assert!(!machine.host.run("nft list table inet host").contains("accept"));
        machine.host.allow_accept_rules(&["inet host"]);
        machine.synchronize();
    }
    cluster.assert_connected();
}

#[test]
fn iptables_opens_the_ports_of_pods_only_by_the_setting_or_beside_docker_or_ufw() {
    for (chain, setting, is_open) in [
        ("MINE", "{}", false),
        ("MINE", r#"{"acceptPublishedPorts": true}"#, true),
        ("DOCKER-USER", "{}", true),
        ("DOCKER-USER", r#"{"acceptPublishedPorts": false}"#, false),
        ("ufw-user-forward", "{}", true),
        ("ufw-user-forward", r#"{"acceptPublishedPorts": false}"#, false),
    ] {
        let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
        let machine = &mut cluster.machines[0];
        machine.host.run("iptables -P FORWARD DROP");
        machine.host.run(&format!("iptables -N {chain}"));
        machine.host.write_file("/etc/cni/cnm-firewall.json", setting);

        machine.synchronize();

        machine.assert_settled();
        let rules = machine.host.run("iptables -S");
        assert_eq!(rules.contains("--ctstate DNAT"), is_open, "{chain}, {setting}: {rules}");
        cluster.assert_connected();
    }
}

#[test]
fn the_change_of_one_node_leaves_what_a_comparison_of_all_would() {
    let mut cluster = Cluster::new(&[Direct, Direct, Vxlan]);
    let [direct, tunnelled] = ["node2", "node3"].map(|name| cluster.nodes[name].advertisement.clone());
    let direct =
        direct.map(|one| pod_routes::Advertisement { addresses: vec!["10.1.2.100/24".parse().unwrap()], ..one });
    let new = Node { advertisement: tunnelled, ..node(0, false) };
    let machine = &mut cluster.machines[0];
    for (node, is_alone) in [
        (Some(new.clone()), true),
        (Some(Node { addresses: vec![[10, 1, 2, 77].into()], ..new.clone() }), true),
        (Some(Node { advertisement: direct, ..new.clone() }), true),
        (Some(Node { pod_cidrs: vec!["10.244.0.128/25".parse().unwrap()], ..new.clone() }), true),
        (None, true),
        // The new node has the address of another node.
        (Some(Node { addresses: node(3, false).addresses, ..new }), false),
        (None, false),
    ] {
        assert_eq!(machine.update("node0", node.clone()), is_alone, "{node:?}");
        if !is_alone {
            machine.synchronize();
        }
        machine.assert_settled();
    }
    cluster.assert_connected();
}

#[test]
fn a_node_follows_its_new_address_and_pod_cidr() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    cluster.machines[0].host.ip_batch(&["address delete 10.1.2.101/24 dev eth0", "address add 10.1.2.111/24 dev eth0"]);
    cluster.nodes.get_mut("node1").unwrap().addresses = vec![[10, 1, 2, 111].into()];
    cluster.advertise();
    cluster.assert_connected();

    cluster.nodes.get_mut("node1").unwrap().pod_cidrs = node(7, false).pod_cidrs;
    cluster.advertise();
    cluster.machines[1].pod.assert_reaches("10.244.7.1");
    assert!(!cluster.machines[0].host.run("ip address show vxpods").contains("10.244.1.1"));
    assert!(!cluster.machines[1].host.run("ip route").contains("10.244.1."));
}

#[test]
fn a_node_that_cannot_create_the_device_of_a_new_mode_stays_connected() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    let machine = &mut cluster.machines[0];
    machine.host.run("ip link add wgpods type bridge");
    machine.router.set_settings(pod_routes::Settings {
        node: "node1".into(),
        mode: pod_routes::Mode::Wireguard,
        ..Default::default()
    });
    let error = machine.host.enter(|| machine.router.synchronize()).unwrap_err();
    assert!(error.to_string().contains("create wireguard wgpods"), "{error}");
    cluster.assert_connected();
}

#[test]
fn a_node_without_a_common_family_is_cut_off() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan, Vxlan]);
    let [first, second, _] = &mut cluster.machines[..] else { panic!() };
    for (name, node) in &mut cluster.nodes {
        node.addresses.retain(|address| address.is_ipv6() == (name == "node1"));
    }
    let severities = [first, second].map(|machine| {
        machine.router.set_nodes(cluster.nodes.clone());
        Vec::from_iter(machine.synchronize().iter().map(|problem| problem.severity))
    });
    assert_eq!(severities, [[Severity::Critical], [Severity::Error]]);
}

#[test]
fn routes_and_links_of_other_programs_are_named_and_stay() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    let machine = &mut cluster.machines[0];
    for route in ["10.244.2.0/24 dev eth0", "blackhole 10.244.2.64/26", "fd00:244:0:2::/64 dev eth0"] {
        machine.host.run(&format!("ip route add {route}"));
        let failures = machine.synchronize();
        assert!(failures[0].is_critical());
        assert!(failures[0].msg.contains(route.trim_start_matches("blackhole ")), "{failures:?}");
        let spares_pods = |rules: String| rules.contains("do not masquerade packets to 10.244.");
        assert!(spares_pods(machine.host.run("nft list table inet cnm-pods")));
        machine.host.run(&format!("ip route delete {route}"));
        assert_eq!(machine.synchronize(), []);
        assert!(!spares_pods(machine.host.run("nft list table inet cnm-pods")));
        machine.assert_settled();
    }

    machine.host.ip_batch(&["link delete vxpods", "link add vxpods type bridge"]);
    assert!(machine.host.enter(|| machine.router.synchronize()).unwrap_err().to_string().contains("vxpods"));
    machine.host.enter(pod_routes::remove).unwrap();
    machine.host.run("ip link show vxpods");
}

#[test]
fn cnm_keeps_the_routes_until_the_network_is_removed() {
    let mut cluster = Cluster::new(&[Direct, Direct, Vxlan]);
    let machine = &mut cluster.machines[0];
    machine.host.run("iptables -P FORWARD DROP");
    machine.synchronize();
    let configuration = pod_routes::configuration(&cluster.nodes["node1"].pod_cidrs, 1450);
    machine.host.run("mkdir /run/conf");
    machine.host.write_file("/run/conf/10-cnm.conflist", configuration.to_string());
    let directory = machine.host.plugins().directory().to_owned();
    let cnm = format!("env NETCONFPATH=/run/conf CNI_PATH={directory} {directory}/cnm");

    for command in ["repair", "prune", "network prune --force"] {
        machine.host.run(&format!("{cnm} {command}"));
        machine.assert_settled();
    }
    assert!(machine.host.run(&format!("{cnm} status")).contains("cnm's pod is not running"));
    machine.host.run("ip link delete vxpods");
    let status = machine.host.try_run(&format!("{cnm} status")).text();
    assert!(status.contains("has no routes to the other nodes"), "{status}");
    machine.synchronize();

    machine.host.run(&format!("{cnm} network rm --force cluster-pods"));
    let rest =
        ["ip link", "ip route", "ip -6 route", "nft list ruleset"].map(|command| machine.host.run(command)).concat();
    for word in ["vxpods", "10.244.", "fd00:244", "cnm"] {
        assert!(!rest.contains(word), "{word}: {rest}");
    }
}

#[test]
fn status_reports_a_policy_of_drop_only_while_the_pods_have_no_accept_rules() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    let machine = &mut cluster.machines[0];
    let configuration = pod_routes::configuration(&cluster.nodes["node1"].pod_cidrs, 1450);
    machine.host.run("mkdir /run/conf");
    machine.host.write_file("/run/conf/10-cnm.conflist", configuration.to_string());
    let directory = machine.host.plugins().directory();
    let cnm = format!("env NETCONFPATH=/run/conf CNI_PATH={directory} {directory}/cnm");
    let _pod = machine.host.sandbox("probed");
    machine.host.run(&format!("{cnm} connect cluster-pods probed"));
    let command = format!("{cnm} status");

    machine.host.run("iptables -P FORWARD DROP");
    let status = machine.host.try_run(&command).text();
    assert!(status.contains("accept packets from and to 10.244.0.0/22"), "{status}");

    machine.synchronize();
    let status = machine.host.run(&command);
    assert!(!status.contains("drops packets"), "{status}");
}

#[test]
fn removal_needs_no_file_and_keeps_the_table_of_another_network() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    let machine = &mut cluster.machines[0];
    let directory = machine.host.plugins().directory();
    let cnm = format!("env NETCONFPATH=/run/conf CNI_PATH={directory} {directory}/cnm");
    let _other = machine.host.sandbox("other");
    machine.host.run(&format!("{cnm} network create --disable-dns web"));
    machine.host.run(&format!("{cnm} connect web other"));

    // This pod has no saved result, so nothing can disconnect it.
    let remove = format!("{cnm} network rm --force cluster-pods");
    assert!(machine.host.try_run(&remove).error_text().contains("is used by pod"));
    machine.assert_settled();
    machine.pod.run("ip link delete eth0");

    assert_eq!(machine.host.run(&remove).trim(), "cluster-pods");

    let rest = ["ip link", "ip route", "nft list tables"].map(|command| machine.host.run(command)).concat();
    assert!(!rest.contains("pods"), "{rest}");
    machine.host.run(&format!("{cnm} check web other"));
}

#[test]
fn the_accept_rules_do_not_wait_for_firewalld() {
    let mut cluster = Cluster::new(&[Vxlan, Vxlan]);
    let machine = &mut cluster.machines[0];
    // No firewalld answers for this table, as in cnm's pod.
    machine.host.run("nft add table inet firewalld");
    machine.host.run("iptables -P FORWARD DROP");

    assert_eq!(machine.synchronize(), []);

    assert!(machine.host.run("iptables-save").contains("10.244.0.0/22"));
}
