//! `cnm repair`, with the real plugins.

mod admin_rules;
mod damaged_state;
mod faults;
mod log;
mod loopback;
mod pod;
mod podman_files;
mod port_owners;
mod random;
mod records;
mod saved_rules;
mod unused_iptables;
mod watch;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use cnm_tests::damage::assert_table_is_restored;
use cnm_tests::{Namespace, Sandbox, eventually};
use serde_json::{Value, json};

use crate::test_host::TestHost;

pub(crate) const PUBLISHED: &str = "198.51.100.1";

/// A firewall of the administrator that drops forwarded packets.
pub(crate) const NEW_FIREWALL: &str =
    "nft add table inet filter ; add chain inet filter forward { type filter hook forward priority 0 ; policy drop ; }";

/// Connects a sandbox, whose port 80 is published as `port`.
pub(crate) fn connect(host: &TestHost, name: &str, port: u16) -> Sandbox {
    let sandbox = host.sandbox(name);
    let published = json!({"portMappings": [{"hostPort": port, "containerPort": 80, "protocol": "tcp"}]});
    host.cnm(&format!("connect web {name} --cap {published}"));
    sandbox
}

/// Returns the state of each connection after `cnm repair --json`, sorted by sandbox.
fn states(result: &Value) -> Vec<&str> {
    let mut all: Vec<_> = result.as_array().unwrap().iter().collect();
    all.sort_by_key(|one| one["sandbox"].to_string());
    all.into_iter().map(|one| one["state"].as_str().unwrap()).collect()
}

/// Checks that the published ports answer, the containers reach each other and the outside, and CHECK finds nothing.
pub(crate) fn assert_works(what: &str, host: &TestHost, outside: &Sandbox, containers: &[Sandbox; 2]) {
    for container in containers {
        let checked = host.run_cnm(&format!("check web {}", container.name()));
        assert!(checked.status.success(), "{what}: {}", checked.error_text());
    }
    for port in [8080, 8081] {
        // The bridge forwards to a repaired interface a moment after REPAIR, and the kernel repeats lost packets only
        // after a second.
        eventually(&format!("{what}: port {port}"), || outside.query_tcp((PUBLISHED, port)).ok_or("no answer".into()));
    }
    containers[0].assert_reaches("198.51.100.2");
    containers[0].assert_reaches("10.80.0.3");
}

#[test]
fn everything_that_other_programs_delete_is_restored() {
    let host = TestHost::new();
    let outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 web");
    let containers = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
    let _servers = containers.each_ref().map(|container| container.echo_on(80));
    let bridge = host.cnm("inspect --format {{range.Plugins}}{{.bridge}}{{end}} web").replace("<no value>", "");
    let bridge = bridge.trim();
    assert_works("after connect", &host, &outside, &containers);
    let intact = host.cnm_json("repair");
    assert_eq!(states(&intact), ["intact", "intact"], "{intact}");
    let on_host: &Namespace = &host;
    for (place, command) in [
        (on_host, "nft flush ruleset"),
        (on_host, &format!("ip link delete {bridge}")),
        (on_host, &format!("ip address delete 10.80.0.1/24 dev {bridge}")),
        (on_host, &format!("ip route delete 10.80.0.0/24 dev {bridge}")),
        (on_host, &format!("ip link set {bridge} down")),
        (on_host, "sysctl -w net.ipv4.ip_forward=0"),
        (on_host, "rm /var/lib/cni/networks/web/10.80.0.2 /var/lib/cni/networks/web/fd00:80::2"),
        (&containers[0], "ip route delete default"),
        (&containers[0], "ip address flush dev eth0"),
        (&containers[0], "ip link set eth0 down"),
    ] {
        place.run(command);
        let found = host.cnm("repair --dry-run web");
        assert!(found.contains("would be repaired\n"), "{command}: {found}");
        let repaired = host.cnm_json("repair web");
        assert!(states(&repaired).contains(&"repaired"), "{command}: {repaired}");
        assert_works(command, &host, &outside, &containers);
        assert_eq!(states(&host.cnm_json("repair")), ["intact", "intact"], "{command}");
    }
    host.cnm("network rm --force web");
    let links: Vec<String> = host.links().into_iter().map(|link| link.name.clone()).collect();
    assert_eq!(links, ["lo", "eth0"]);
}

#[test]
fn rules_of_iptables_are_restored() {
    let host = TestHost::new();
    let outside = host.outside();
    let ipam =
        json!({"type": "host-local", "ranges": [[{"subnet": "10.80.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]});
    let bridge =
        json!({"type": "bridge", "isGateway": true, "ipMasq": true, "ipMasqBackend": "iptables", "ipam": ipam});
    let portmap = json!({"type": "portmap", "backend": "iptables", "capabilities": {"portMappings": true}});
    host.add_network("web", "1.0.0", json!([bridge, portmap, {"type": "firewall", "backend": "iptables"}]));
    host.allow_accept_rules(&[]);
    host.run("iptables -P FORWARD DROP");
    let containers = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
    let _servers = containers.each_ref().map(|container| container.echo_on(80));
    assert_works("after connect", &host, &outside, &containers);
    for command in ["iptables -F", "iptables -t nat -F", "nft flush ruleset"] {
        host.run(command);
        assert_eq!(states(&host.cnm_json("repair")), ["repaired", "repaired"], "{command}");
        assert_works(command, &host, &outside, &containers);
    }
    host.cnm("network rm --force web");
    let left = host.run("iptables-save");
    assert!(!left.contains("10.80.0."), "{left}");
}

/// A connection to a published port and a ping go on while the firewall rules are deleted and restored.
#[test]
fn connections_are_not_interrupted() {
    let host = TestHost::new();
    let outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 web");
    let [one, _two] = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
    let listener = one.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap();
    let mut client = outside.enter(|| TcpStream::connect((PUBLISHED, 8080))).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    let mut is_open = || {
        let mut answer = [0; 5];
        client.write_all(b"hello").unwrap();
        server.read_exact(&mut answer).unwrap();
        server.write_all(&answer).unwrap();
        client.read_exact(&mut answer).unwrap();
        answer == *b"hello"
    };
    assert!(is_open());
    let pings = one.start_pings("10.80.0.3", 200, 10);
    for _ in 0..3 {
        host.cnm("repair");
        host.run("nft flush ruleset");
        host.cnm("repair");
        assert!(is_open());
    }
    pings.assert_none_lost();
}

#[test]
fn a_container_without_interface_or_namespace_is_named_with_the_command_that_helps() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 web");
    let [one, two, _three] = [connect(&host, "one", 8080), connect(&host, "two", 8081), connect(&host, "three", 8082)];
    one.run("ip link delete eth0");
    host.delete(two);
    host.run("nft flush ruleset");
    let error = host.cnm_error("repair");
    assert!(error.starts_with("error: 2 of 3 connections cannot be repaired\n"), "{error}");
    assert!(error.contains("web: eth0 of three repaired\n"), "{error}");
    assert!(error.contains("web: eth0 of two cannot be repaired\n  its network namespace was deleted\n"), "{error}");
    assert!(error.contains("remove the deleted container's stale state: cnm prune web\n"), "{error}");
    let command = error.split("connect it again: cnm ").nth(1).and_then(|rest| rest.lines().next()).unwrap();
    assert!(command.starts_with("connect web one --ifname eth0 "), "{error}");
    host.cnm("prune web");
    let words: Vec<String> = command.split(' ').map(|word| word.trim_matches('\'').to_owned()).collect();
    let connected = host.run_cnm_with(&words.iter().map(String::as_str).collect::<Vec<_>>(), |_| {});
    assert!(connected.status.success(), "{}", connected.error_text());
    assert_eq!(states(&host.cnm_json("repair")), ["intact", "intact"]);
}

#[test]
fn other_plugins_are_called_only_with_the_commands_that_they_know() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    host.cnm("connect net web");
    assert_eq!(host.cnm("repair"), "1 connection is intact\n");
    host.set_fake_error("second", "CHECK", "a rule is missing");
    let error = host.cnm_error("repair net");
    let reason = "second (CHECK): a rule is missing; the plugin `second` does not support repair\n";
    assert!(error.contains(reason), "{error}");
    assert!(!host.plugin_calls().concat().contains("REPAIR"));
    assert!(host.cnm_error("repair nat").contains("there is no network nat"));
}

#[test]
fn overlays_and_macvlan_networks_are_restored() {
    let host = TestHost::new();
    let _outside = host.outside();
    let containers = [host.sandbox("one"), host.sandbox("two")];
    host.cnm("network create -d overlay -o vni=7 --subnet 10.70.0.0/16 -o com.docker.network.bridge.name=ov shop");
    host.cnm("network create -d macvlan -o hostAccess=true -o hostAddress=10.71.0.200 -o parent=eth0 --subnet 10.71.0.0/24 --ip-range 10.71.0.0/25 lan");
    let [shop, lan] = ["shop", "lan"].map(|network| {
        let results = containers.each_ref().map(|one| host.cnm_json(&format!("connect {network} {}", one.name())));
        let address = results[1]["ips"][0]["address"].as_str().unwrap();
        address.split('/').next().unwrap().to_owned()
    });
    let links: Vec<String> = host.links().into_iter().map(|link| link.name).collect();
    let access = links.iter().find(|name| name.starts_with("mv-")).unwrap();
    for command in
        ["ip link delete ov", "ip link delete vx7", "ip link set vx7 nomaster", &format!("ip link delete {access}")]
    {
        host.run(command);
        assert!(states(&host.cnm_json("repair")).contains(&"repaired"), "{command}");
        containers[0].assert_reaches(&shop);
        host.assert_reaches(&lan);
        assert_eq!(states(&host.cnm_json("repair")), ["intact"; 4], "{command}");
    }
    host.cnm("network rm --force shop lan");
    let links: Vec<String> = host.links().into_iter().map(|link| link.name).collect();
    assert_eq!(links, ["lo", "eth0"]);
}

/// Runtimes do not wait for a repair. Here, the runtime pauses between two plugins for longer than the repair takes.
#[test]
fn a_port_ends_with_its_endpoint_if_it_is_restored_during_the_del_of_a_runtime() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 web");
    let _sandboxes = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
    let file = format!("/var/lib/cni/results/{}", host.saved_results()[0]);
    let saved: Value = serde_json::from_str(&host.read_file(&file).unwrap()).unwrap();
    let port = saved["capabilityArgs"]["portMappings"][0]["hostPort"].to_string();

    let conflist: Value = serde_json::from_str(&host.read_file("/run/conf/zz-web.conflist").unwrap()).unwrap();
    let text = |key: &str| saved[key].as_str().unwrap();
    let mut script = format!(
        "export CNI_COMMAND=DEL CNI_CONTAINERID={} CNI_NETNS={} CNI_IFNAME=eth0 CNI_PATH={}\n",
        text("containerId"),
        text("netns"),
        host.plugins().directory()
    );
    for plugin in conflist["plugins"].as_array().unwrap().iter().rev() {
        let (kind, mut conf) = (plugin["type"].as_str().unwrap(), plugin.clone());
        (conf["name"], conf["cniVersion"], conf["prevResult"]) =
            (json!("web"), json!("1.0.0"), saved["result"].clone());
        if kind == "bridge" {
            // Delay the plugin's configuration until the repair has restored the port.
            let wait = format!("touch /run/paused; until nft list ruleset | grep -qw {port}; do sleep 0.1; done");
            script.push_str(&format!("({wait}; echo '{conf}') | $CNI_PATH/{kind}\n"));
        } else {
            script.push_str(&format!("echo '{conf}' | $CNI_PATH/{kind}\n"));
        }
    }
    let runtime = host.start("sh", &["-ec", &format!("{script}rm {file}")]);
    eventually("DEL has withdrawn the port", || host.read_file("/run/paused").ok_or_else(String::new));

    host.cnm("repair");
    assert_eq!(runtime.finish().expect_success(), "");
    assert_eq!(host.ruleset().mentions(&format!(" {port} ")), Vec::<String>::new());
    assert_eq!(host.list_directory("/run/cnm-repaired"), Vec::<String>::new());
    let _next = connect(&host, "next", port.parse().unwrap());
}

#[test]
fn accept_rules_in_the_tables_of_others_are_restored() {
    for backend in ["nftables", "iptables"] {
        let host = TestHost::new();
        let outside = host.outside();
        let ipam =
            json!({"type": "host-local", "ranges": [[{"subnet": "10.80.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]});
        let bridge = json!({"type": "bridge", "isGateway": true, "ipMasq": true, "ipam": ipam});
        let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
        host.add_network("web", "1.0.0", json!([bridge, portmap, {"type": "firewall", "backend": backend}]));
        let containers = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
        let _servers = containers.each_ref().map(|container| container.echo_on(80));

        host.allow_accept_rules(&["inet filter"]);
        for command in [NEW_FIREWALL, "nft flush chain inet filter forward"] {
            host.run(command);
            assert!(states(&host.cnm_json("repair")).contains(&"repaired"), "{backend}: {command}");
            assert_works(command, &host, &outside, &containers);
        }
        host.cnm("network rm --force web");
        assert_eq!(host.ruleset().mentions("10.80.0."), Vec::<String>::new(), "{backend}");
    }
}

#[test]
fn the_failure_of_one_plugin_does_not_stop_the_later_ones() {
    let host = TestHost::new();
    let outside = host.outside();
    host.add_fake_plugin("second");
    let ipam =
        json!({"type": "host-local", "ranges": [[{"subnet": "10.80.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]});
    let bridge = json!({"type": "bridge", "isGateway": true, "ipam": ipam});
    let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    host.add_network("web", "1.0.0", json!([bridge, {"type": "second"}, portmap]));
    host.write_file("/run/plugins/second", "#!/bin/sh\n[ $CNI_COMMAND = ADD ] && jq .prevResult\n");
    let one = connect(&host, "one", 8080);
    let _server = one.echo_on(80);

    host.run("nft flush ruleset");
    assert!(host.cnm_error("repair").contains("the plugin `second` does not support repair"));
    eventually("the port is published", || outside.query_tcp((PUBLISHED, 8080)).ok_or("no answer".into()));

    // Without its interface, the container's port must stay free.
    one.run("ip link delete eth0");
    host.run("nft flush ruleset");
    host.cnm_error("repair");
    assert_eq!(host.ruleset().mentions("8080"), Vec::<String>::new());
}

/// containerd attaches `lo` to a network of version 0.3.1, and saves the ports with the names of Go's fields.
#[test]
fn pods_of_containerd_are_repaired_and_drawn() {
    let host = TestHost::new();
    let outside = host.outside();
    let ipam =
        json!({"type": "host-local", "ranges": [[{"subnet": "10.80.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]});
    let bridge = json!({"type": "bridge", "isGateway": true, "ipam": ipam});
    host.add_network("pods", "0.3.1", json!([bridge, {"type": "portmap", "capabilities": {"portMappings": true}}]));
    host.add_network("cni-loopback", "0.3.1", json!([{"type": "loopback"}]));
    let pod = host.sandbox("pod");
    let ports = json!({"portMappings": [{"HostPort": 8080, "ContainerPort": 80, "Protocol": "tcp", "HostIP": ""}]});
    host.cnm("connect cni-loopback pod --ifname lo");
    host.cnm(&format!("connect pods pod --cap {ports}"));
    host.run("rm /run/conf/cni-loopback.conflist");
    let _server = pod.echo_on(80);
    assert_eq!(host.cnm("graph"), "pods  bridge  10.80.0.0/24\n└─ pod  eth0  10.80.0.2  8080→80/tcp\n");
    assert_eq!(host.cnm("repair"), "1 connection is intact\n");

    host.run("nft flush ruleset");
    assert_eq!(states(&host.cnm_json("repair")), ["repaired"]);
    eventually("the port is published", || outside.query_tcp((PUBLISHED, 8080)).ok_or("no answer".into()));
}

#[test]
fn other_plugins_without_check_are_no_failure() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("0.3.1");
    host.cnm("connect net web");
    let expected = "net: eth0 of web not checked\n  CHECK needs cniVersion 0.4.0, the network has 0.3.1\n";
    assert_eq!(host.cnm("repair"), expected);
}

/// With the result of the earlier connection, REPAIR would restore addresses that now belong to other containers.
#[test]
fn a_container_that_was_connected_again_meanwhile_is_checked_with_its_new_result() {
    let host = TestHost::new();
    let _sandboxes = [host.sandbox("one"), host.sandbox("two")];
    for (network, plugin, sandbox) in [("a", "first", "one"), ("b", "second", "two")] {
        host.add_fake_plugin(plugin);
        host.add_network(network, "1.0.0", json!([{"type": plugin}]));
        host.cnm(&format!("connect {network} {sandbox}"));
    }
    host.set_fake_result("second", r#"{"cniVersion":"1.0.0","by":"the second ADD"}"#);
    // CHECK of the first container connects the second one again.
    let cnm = format!("env --unset=CNI_IFNAME {}", crate::test_host::cnm_program());
    let script = format!("#!/bin/sh\n[ $# = 0 ] || exit 1\n{cnm} disconnect b two && {cnm} connect b two\n");
    host.write_file("/run/plugins/first", script);
    assert_eq!(host.cnm("repair"), "2 connections are intact\n");
    let call = host.plugin_calls().into_iter().rfind(|call| call.ends_with("-second-CHECK")).unwrap();
    assert_eq!(host.plugin_stdin(&call)["prevResult"]["by"], "the second ADD");
}

#[test]
fn all_damage_to_a_containers_ingress_table_is_undone() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("network create -d overlay --disable-dns --subnet 10.80.0.0/16 --subnet fd00:80::/48 -o ingress web");
    let container = connect(&host, "one", 8080);
    assert_table_is_restored(&container, "cnm-ingress-eth0", || states(&host.cnm_json("repair")) == ["repaired"]);
}
