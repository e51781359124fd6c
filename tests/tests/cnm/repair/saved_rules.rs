//! cnm's rules when they are restored from a saved ruleset, as by `nftables.service`.

use cnm_tests::{Conf, Firewalld, OUTSIDE, Plugins, Sandbox, UPLINK, Watcher, eventually};
use serde_json::{Value, json};

use crate::repair::{NEW_FIREWALL, connect};
use crate::test_host::TestHost;

/// Writes a network on the bridge `cni0`. `keys` are added to the plugin `bridge`.
fn add_network(host: &TestHost, name: &str, backend: &str, keys: Value) {
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24"});
    let mut bridge =
        json!({"type": "bridge", "isDefaultGateway": true, "ipMasq": true, "ipMasqBackend": backend, "ipam": ipam});
    bridge.as_object_mut().unwrap().extend(keys.as_object().cloned().unwrap());
    let portmap = json!({"type": "portmap", "backend": backend, "capabilities": {"portMappings": true}});
    host.add_network(name, "1.0.0", json!([bridge, portmap, {"type": "firewall", "backend": backend}]));
}

/// Creates a host whose firewalls drop by default, with the network `web`, and a machine outside.
fn new_host(backend: &str) -> (TestHost, Sandbox) {
    let host = TestHost::new();
    let outside = host.outside();
    host.allow_accept_rules(&["inet filter"]);
    host.run(NEW_FIREWALL);
    host.run("iptables -P FORWARD DROP");
    add_network(&host, "web", backend, json!({"macspoofchk": true}));
    (host, outside)
}

/// Saves the rules in two files, as `netfilter-persistent` and `nftables.service` have them.
fn save(host: &TestHost) {
    let tables = ["inet filter", "inet cnm", "bridge cnm", "inet cnm-gateway-dns"];
    let listed = tables.map(|table| host.try_run(&format!("nft list table {table}")).stdout);
    host.write_file("/run/nftables.conf", [b"flush ruleset\n".to_vec(), listed.concat()].concat());
    host.write_file("/run/rules.v4", host.run("iptables-save"));
}

fn load(host: &TestHost) {
    host.run("nft -f /run/nftables.conf");
    host.run("iptables-restore /run/rules.v4");
}

/// Saves the rules, removes the container `old`, and loads the rules on a host that has nothing else, as after a
/// reboot.
fn reboot(host: &TestHost, network: &str) {
    save(host);
    host.cnm(&format!("disconnect {network} old"));
    host.run("ip link delete cni0");
    host.run("rm -r /var/lib/cni/networks");
    load(host);
}

fn all_rules(host: &TestHost) -> String {
    host.run("nft list ruleset") + &host.run("iptables-save")
}

#[track_caller]
fn assert_published(outside: &Sandbox, container: &Sandbox, port: u16) {
    let _server = container.echo_on(80);
    eventually("the port leads to the container", || outside.query_tcp((UPLINK[0], port)).ok_or("no answer".into()));
    container.assert_reaches(OUTSIDE[0]);
}

#[test]
fn a_new_container_can_publish_a_port_that_saved_rules_still_contain() {
    for backend in ["nftables", "iptables"] {
        let (host, outside) = new_host(backend);
        let _old = connect(&host, "old", 8080);
        let old_id = host.saved_results()[0].replace("web-", "").replace("-eth0", "");
        assert!(all_rules(&host).contains(&old_id), "{old_id}");
        reboot(&host, "web");
        assert_published(&outside, &connect(&host, "new", 8080), 8080);
        assert!(!all_rules(&host).contains(&old_id), "{}", all_rules(&host));
        host.cnm("check web new");
    }
}

/// The rules for podman's isolation have their test with podman.
#[test]
fn each_kind_of_rule_in_iptables_survives_saving_and_loading() {
    const WITH_NFT: &str = "{ echo flush ruleset; nft list ruleset; } >/run/saved && nft -f /run/saved";
    const WITH_IPTABLES: &str = "iptables-save | iptables-restore && ip6tables-save | ip6tables-restore";
    // Only nft's own tables are taken from nft's file, as the manual advises for a host that uses iptables.
    const WITH_BOTH: &str = "iptables-save >/run/4 && ip6tables-save >/run/6 && nft list table inet cnm >/run/saved; \
                             nft flush ruleset && nft -f /run/saved && iptables-restore /run/4 && ip6tables-restore /run/6";
    for (backend, policy, methods, kinds) in [
        ("nftables", "ACCEPT", [WITH_NFT, WITH_IPTABLES], &["CNI-FORWARD", "--mark"][..]),
        ("nftables", "DROP", [WITH_IPTABLES, WITH_BOTH], &["ESTABLISHED", "CNM-INBOUND"]),
        ("iptables", "DROP", [WITH_IPTABLES, WITH_BOTH], &["MASQUERADE", "CNI-DN-", "*raw", "CNI-ISOLATION-STAGE-2"]),
    ] {
        let host = TestHost::new();
        let outside = host.outside();
        if policy == "DROP" {
            host.run("iptables -P FORWARD DROP");
            host.run("ip6tables -P FORWARD DROP");
        }
        let ipam =
            json!({"type": "host-local", "ranges": [[{"subnet": "10.80.0.0/24"}], [{"subnet": "fd00:80::/64"}]]});
        let bridge =
            json!({"type": "bridge", "isDefaultGateway": true, "ipMasq": true, "ipMasqBackend": backend, "ipam": ipam});
        let portmap = json!({"type": "portmap", "backend": backend, "capabilities": {"portMappings": true}});
        let firewall =
            json!({"type": "firewall", "backend": backend, "ingressPolicy": "isolated", "acceptPublishedPorts": true});
        host.add_network("web", "1.0.0", json!([bridge, portmap, firewall]));
        let container = connect(&host, "one", 8080);
        let _second = connect(&host, "two", 8081);
        let list_rules = || {
            let saved = host.run("iptables-save") + &host.run("ip6tables-save");
            let mut lines = Vec::from_iter(saved.lines().filter(|line| line.starts_with(['*', '-'])));
            lines.sort_unstable();
            lines.join("\n")
        };
        let rules = list_rules();
        assert!(kinds.iter().all(|kind| rules.contains(kind)), "{backend}, {policy}: {rules}");

        for method in methods {
            host.write_file("/run/reload", method);
            host.run("sh /run/reload");
            assert_eq!(list_rules(), rules, "{backend}, {policy}: {method}");
            host.cnm("check web one");
            assert_published(&outside, &container, 8080);
        }
    }
}

/// The new container gets the old container's address, to which the saved rules forward the port.
#[test]
fn a_port_in_saved_rules_does_not_lead_to_a_new_container() {
    for backend in ["nftables", "iptables"] {
        let (host, _outside) = new_host(backend);
        let _old = connect(&host, "old", 18080);
        reboot(&host, "web");
        let _new = connect(&host, "new", 9090);
        assert!(!all_rules(&host).contains("18080"), "{}", all_rules(&host));
    }
}

#[test]
fn repair_and_the_watcher_delete_all_that_has_no_endpoint() {
    for (backend, by_watcher) in [("nftables", false), ("nftables", true), ("iptables", false)] {
        let (host, _outside) = new_host(backend);
        let _old = connect(&host, "old", 8080);
        host.cnm("network create --subnet 10.81.0.0/24 named");
        host.cnm("connect named old --ifname eth1");
        save(&host);
        host.cnm("disconnect web old");
        host.cnm("rm --force named");
        let _watcher = by_watcher.then(|| Watcher::start(&host, "/run/conf"));
        load(&host);
        if !by_watcher {
            assert!(host.cnm("status").contains("stale firewall rules"));
            assert!(
                host.cnm("repair --dry-run").contains("would be deleted: a container in network web, network named")
            );
            assert!(host.cnm("repair").contains("deleted stale firewall rules"));
        }
        eventually("nothing is left", || {
            let rules = all_rules(&host);
            if ["10.80.", "10.81.", "net: ", "CNM-"].iter().any(|trace| rules.contains(trace)) {
                Err(rules)
            } else {
                Ok(())
            }
        });
    }
}

/// Only one of the two files was saved.
#[test]
fn accept_rules_without_their_marker_chain_are_deleted() {
    let (host, _outside) = new_host("nftables");
    let old = connect(&host, "old", 8080);
    host.run("nft delete table inet cnm");
    assert!(!host.cnm("repair --dry-run").contains("stale"), "the container needs them");
    old.delete();
    eventually("the accept rules are deleted", || {
        host.run_cnm("repair");
        let rules = all_rules(&host);
        if rules.contains("10.80.") { Err(rules) } else { Ok(()) }
    });
}

#[test]
fn a_reload_does_not_end_the_port_of_a_running_container() {
    for backend in ["nftables", "iptables"] {
        let (host, outside) = new_host(backend);
        let _old = connect(&host, "old", 8080);
        save(&host);
        host.cnm("disconnect web old");
        let new = connect(&host, "new", 8080);
        load(&host);
        host.cnm("repair web");
        assert_published(&outside, &new, 8080);
    }
}

#[test]
fn saved_rules_may_have_another_network_or_other_options_for_the_bridge() {
    let wider = json!({"ipam": {"type": "host-local", "subnet": "10.80.0.0/16"}});
    let internal = json!({"internal": true, "isDefaultGateway": false, "isGateway": true, "ipMasq": false});
    for (network, keys) in [("web", &wider), ("web", &internal), ("other", &wider), ("other", &internal)] {
        let (host, outside) = new_host("nftables");
        add_network(&host, network, "nftables", keys.clone());
        let _old = host.sandbox("old");
        host.cnm(&format!("connect {network} old"));
        reboot(&host, network);
        add_network(&host, "web", "nftables", json!({}));
        let new = connect(&host, "new", 8080);
        assert_published(&outside, &new, 8080);

        load(&host);
        host.cnm("repair");
        assert_published(&outside, &new, 8080);
    }
}

#[test]
fn saved_rules_do_not_open_what_the_configuration_has_closed_since() {
    for (backend, has_nftables_file) in
        [("nftables", true), ("nftables", false), ("iptables", true), ("iptables", false)]
    {
        let (host, _outside) = new_host(backend);
        add_network(&host, "web", backend, json!({"gatewayModeIPv4": "nat-unprotected"}));
        let _old = connect(&host, "old", 8080);
        reboot(&host, "web");
        if !has_nftables_file {
            host.run("nft delete table inet cnm ; flush chain inet filter forward");
        }

        add_network(&host, "web", backend, json!({}));
        let file = format!(
            "/run/conf/{}",
            host.list_directory("/run/conf").into_iter().find(|name| name.contains("web")).unwrap()
        );
        let mut network: Value = serde_json::from_str(&host.read_file(&file).unwrap()).unwrap();
        network["plugins"][2]["acceptPublishedPorts"] = false.into();
        host.write_file(&file, network.to_string());
        let _new = connect(&host, "new", 8080);
        let rules = all_rules(&host);
        assert!(
            !rules.contains("-A CNM-IN-") && !rules.contains("dnat accept"),
            "{backend}, {has_nftables_file}: {rules}"
        );
    }
}

/// Multus calls its delegate with the name of the delegate's network.
#[test]
fn ports_stay_if_the_driver_was_called_with_another_name_of_the_network() {
    for backend in ["nftables", "iptables"] {
        let host = TestHost::new();
        let outside = host.outside();
        let (container, result) =
            host.attach(&Conf::bridge("inner").subnet("10.80.0.0/24").with_nat().with("ipMasq", true), "one");
        let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
        let portmap = Conf::new("portmap", "outer").with("backend", backend).with("runtimeConfig", ports);
        host.add_chained(&portmap, &container, &result).succeeds();
        assert!(!host.cnm("repair").contains("stale"));
        assert_published(&outside, &container, 8080);
    }
}

#[test]
fn the_ports_of_another_projects_containers_stay() {
    for backend in ["nftables", "iptables"] {
        let (host, outside) = new_host(backend);
        host.run(&format!("cp {} /run/plugins", Plugins::reference().program("bridge").display()));
        let foreign = connect(&host, "foreign", 8080);
        host.run("rm /run/plugins/bridge");
        // Simulate another runtime that has saved the container's result elsewhere.
        host.run("rm -r /var/lib/cni/results");
        save(&host);
        load(&host);

        let _own = host.sandbox("own");
        let port = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
        host.assert_refuses(&format!("connect web own --cap {port}"), "published by another container");
        host.run("ip link set cni0 down");
        assert!(!host.cnm("repair").contains("stale"));
        host.run("ip link set cni0 up");
        assert_published(&outside, &foreign, 8080);
    }
}

/// The host's LAN address is on a bridge, but neither container has a port on it.
#[test]
fn the_ports_of_a_moved_macvlan_and_of_a_veth_from_host_device_stay() {
    let host = TestHost::new();
    let [moved, lent, nested, _elsewhere] = ["moved", "lent", "nested", "elsewhere"].map(|name| host.sandbox(name));
    host.ip_batch(&[
        "link add lan up type bridge",
        "address add 192.168.7.10/24 dev lan",
        "link add nic type veth peer name port netns elsewhere",
    ]);
    for (name, mut driver, number) in [
        ("moved", json!({"type": "macvlan", "master": "lan"}), 0),
        ("lent", json!({"type": "host-device", "device": "nic"}), 1),
    ] {
        driver["ipam"] = json!({"type": "static", "addresses": [{"address": format!("192.168.7.5{number}/24")}]});
        let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
        host.add_network(name, "1.0.0", json!([driver, portmap]));
        host.cnm(&format!("connect {name} {name} -p 808{number}:80"));
    }
    // Only a process leads to the nested namespace.
    let _process = nested.start("sleep", &["1000"]);
    moved.run("ip link set eth0 netns nested");
    nested.ip_batch(&["address add 192.168.7.50/24 dev eth0", "link set eth0 up"]);
    nested.unmount();

    let repair = || {
        let run = host.run_cnm("repair");
        run.text() + &run.error_text()
    };
    let published_ports = || {
        let ports = host.run("nft list map inet cnm ports4");
        [8080, 8081].map(|port| ports.contains(&format!("tcp . {port}")))
    };
    let output = repair();
    assert!(!output.contains("stale firewall rules"), "{output}");
    assert_eq!(published_ports(), [true, true]);

    nested.run("ip link delete eth0");
    lent.run("ip link delete eth0");
    let output = repair();
    assert_eq!(published_ports(), [false, false], "{output}");
}

/// The saved ruleset wrongly says that firewalld already has the subnet.
#[test]
fn firewalld_gets_the_subnet_again() {
    let host = TestHost::new();
    let _firewalld = Firewalld::start(&host);
    add_network(&host, "web", "nftables", json!({}));
    let _old = connect(&host, "old", 8080);
    host.write_file("/run/cnm.nft", host.run("nft list table inet cnm"));
    host.cnm("disconnect web old");
    host.run("nft delete table inet cnm");
    host.run("nft -f /run/cnm.nft");

    let _new = connect(&host, "new", 8080);
    assert_eq!(host.run("firewall-cmd --zone=trusted --list-sources").trim(), "10.80.0.0/24");
}
