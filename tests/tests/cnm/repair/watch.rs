//! `cnm repair --watch`, with the real plugins.

use std::net::IpAddr;

use cnm_tests::{Firewalld, Sandbox, Watcher, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::repair::{NEW_FIREWALL, assert_works, connect};
use crate::test_host::TestHost;

const RESOLVER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 11));

/// Creates the network `web` on the bridge `web0`, with two containers.
fn two_containers(host: &TestHost) -> [Sandbox; 2] {
    host.cnm("network create --subnet 10.80.0.0/24 -o com.docker.network.bridge.name=web0 web");
    [connect(host, "one", 8080), connect(host, "two", 8081)]
}

/// Waits until the watcher has repaired both containers.
fn wait_until_intact(host: &TestHost) {
    eventually("all is intact", || {
        let text = host.run_cnm("repair -n").text();
        if text.starts_with("2 connections are intact") { Ok(()) } else { Err(text) }
    });
}

#[test]
fn what_other_programs_delete_comes_back_and_is_logged() {
    let host = TestHost::new();
    let outside = host.outside();
    let containers = two_containers(&host);
    let _servers = containers.each_ref().map(|container| container.echo_on(80));
    let port = host.links().into_iter().find(|link| link.name.starts_with("veth")).unwrap().name;
    host.allow_accept_rules(&["inet filter"]);
    // The watcher also finds damage that happened before it started. The host uses iptables, so cnm has rules there.
    host.run("nft flush ruleset");
    host.run("iptables -P FORWARD DROP");
    let watcher = Watcher::start(&host, "/run/conf");
    watcher.wait_for("repaired 2 connections in web: ");

    for (command, logged) in [
        ("iptables -F", "in web after iptables deleted firewall rules"),
        ("nft flush ruleset", "2 connections in web after nft deleted the table cnm (any rules that you had added"),
        ("nft flush map inet cnm ports4", "2 connections in web after nft deleted firewall rules: element tcp"),
        ("nft delete table inet cnm-gateway-dns", "in web after nft deleted firewall rules: dnsname (CHECK)"),
        (NEW_FIREWALL, "in web after nft changed the firewall"),
        ("nft flush chain inet filter forward", "in web after nft deleted firewall rules"),
        ("sysctl -w net.ipv4.ip_forward=0", "in web after forwarding was switched off"),
        ("ip link delete web0", "2 connections in web: bridge (CHECK): bridge web0"),
        ("ip link set web0 down", "web0"),
        // `ip address flush` repeats until no address is left, so it could also delete the restored one.
        ("ip address delete 10.80.0.1/24 dev web0", "10.80.0.1/24"),
        ("ip route delete 10.80.0.0/24 dev web0", "10.80.0."),
        (&format!("ip link set {port} nomaster"), "1 connection in web"),
        (&format!("ip link set {port} down"), "1 connection in web"),
    ] {
        let lines = watcher.log().len();
        host.run(command);
        let line = watcher.wait_for_after(lines, "repaired ");
        assert!(line.contains(logged), "{command}: {line}");
        assert_works(command, &host, &outside, &containers);
        assert_eq!(watcher.log().len(), lines + 1, "{command}: {:#?}", watcher.log());
    }

    watcher.process.signal(Signal::SIGTERM);
    assert!(!watcher.process.finish().status.success());
}

#[test]
fn add_and_del_cause_no_repair_and_containers_keep_their_own_changes() {
    let host = TestHost::new();
    let _outside = host.outside();
    let containers = two_containers(&host);
    host.cnm("network create -d overlay --subnet 10.70.0.0/16 shop");
    let watcher = Watcher::start(&host, "/run/conf");
    for number in 0..5 {
        let _sandbox = connect(&host, &format!("short{number}"), 9000);
        host.cnm(&format!("connect shop short{number}"));
        host.cnm(&format!("disconnect shop short{number}"));
        host.cnm(&format!("disconnect web short{number}"));
    }

    // Like a VPN client, whose packets must not leave by eth0 again.
    containers[0].run("ip route delete default");
    containers[0].run("ip link set eth0 address 02:00:00:00:00:01");
    host.run("ip link delete web0");
    watcher.wait_for("repaired 2 connections");
    assert_eq!(watcher.log().len(), 2, "{:#?}", watcher.log());
    assert_eq!(containers[0].run("ip route show default"), "");
    assert!(containers[0].run("ip link show eth0").contains("02:00:00:00:00:01"));
}

#[test]
fn a_failure_is_logged_once_and_tried_again() {
    let host = TestHost::new();
    let outside = host.outside();
    let containers = two_containers(&host);
    let _servers = containers.each_ref().map(|container| container.echo_on(80));
    let watcher = Watcher::start(&host, "/run/conf");

    // Another kind of link has the bridge's name.
    watcher.process.signal(Signal::SIGSTOP);
    host.ip_batch(&["link delete web0", "link add web0 type veth peer name other"]);
    watcher.process.signal(Signal::SIGCONT);
    watcher.wait_for("cannot repair one (eth0) in network web, trying again: ");
    watcher.wait_for("cannot repair two (eth0) in network web, trying again: ");
    // One plugin's failure does not keep the other plugins from repairing.
    host.run("nft flush ruleset");
    eventually("the ports are published", || host.ruleset().mentions("8081").pop().ok_or_else(String::new));

    host.run("ip link set web0 name not-web0");
    watcher.wait_for("repaired ");
    wait_until_intact(&host);
    assert_works("after the failure", &host, &outside, &containers);
    // A round during which the host changes can fail for another reason, which is logged as well.
    let log = watcher.log();
    for container in ["one", "two"] {
        let failures: Vec<_> = log.iter().filter(|line| line.contains(&format!("cannot repair {container}"))).collect();
        assert!(failures.windows(2).all(|pair| pair[0] != pair[1]), "{log:#?}");
    }
}

#[test]
fn the_other_containers_are_checked_if_the_sampled_container_cannot_be_repaired() {
    let host = TestHost::new();
    let _outside = host.outside();
    // The watcher checks one sample container of each network, here the container with a published port.
    host.cnm("network create --subnet 10.80.0.0/24 web");
    let sample = connect(&host, "one", 8080);
    let _plain = host.sandbox("plain");
    host.cnm("connect web plain");
    host.run("nft flush ruleset");
    let watcher = Watcher::start(&host, "/run/conf");
    watcher.wait_for("repaired 2 connections");

    // Only the last change wakes the watcher, which then checks the sample.
    sample.run("ip link delete eth0");
    host.run("rm /run/cnm-dns/networks/web");
    host.run("sysctl -w net.ipv4.ip_forward=0");
    watcher.wait_for("cannot repair one (eth0)");
    eventually("the other container has its names", || {
        host.read_file("/run/cnm-dns/networks/web").filter(|names| names.contains("plain")).ok_or_else(String::new)
    });
}

#[test]
fn a_container_that_cannot_be_repaired_hides_no_other() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 web");
    let _plain = host.sandbox("plain");
    host.cnm("connect web plain");
    connect(&host, "broken", 8080).run("ip link delete eth0");
    let watcher = Watcher::start(&host, "/run/conf");
    watcher.wait_for("cannot repair broken (eth0) in network web, trying again: its interface eth0 is missing");

    for _ in 0..2 {
        let lines = watcher.log().len();
        host.run("sysctl -w net.ipv4.ip_forward=0");
        watcher.wait_for_after(lines, "repaired 1 connection in web after forwarding was switched off");
    }
}

/// Like systemd-networkd, which takes each new veth out of its bridge.
#[test]
fn damage_during_a_slow_add_is_repaired_afterwards() {
    let host = TestHost::new();
    host.add_fake_plugin("slow");
    let script = "#!/bin/sh\n[ $CNI_COMMAND = ADD ] || exit\nresult=$(jq .prevResult)\n\
                  ip link set $(echo $result | jq -r .interfaces[1].name) nomaster\nsleep 2\necho $result\n";
    host.write_file("/run/plugins/slow", script);
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24"});
    host.add_network("web", "1.0.0", json!([{"type": "bridge", "isGateway": true, "ipam": ipam}, {"type": "slow"}]));
    let watcher = Watcher::start(&host, "/run/conf");

    let one = host.sandbox("one");
    host.cnm("connect web one");
    watcher.wait_for("repaired 1 connection");
    one.assert_reaches("10.80.0.1");
}

#[test]
fn dns_returns_after_a_container_has_flushed_its_own_firewall() {
    let host = TestHost::new();
    let [one, _two] = two_containers(&host);
    let watcher = Watcher::start(&host, "/run/conf");
    one.run("nft flush ruleset");
    watcher.wait_for("repaired 1 connection in web after a container deleted firewall rules: dnsname (CHECK)");
    one.assert_resolves(RESOLVER, "two", &["10.80.0.3".parse().unwrap()]);
}

#[test]
fn events_that_need_no_repair_are_checked_less_and_less() {
    let host = TestHost::new();
    host.add_bridge_network("web");
    let _one = host.sandbox("one");
    host.cnm("connect web one");
    let script =
        format!("#!/bin/sh\necho $CNI_COMMAND >>/run/rounds\nexec {} $1\n", host.plugins().program("bridge").display());
    host.add_fake_plugin("bridge");
    host.write_file("/run/plugins/bridge", script);
    let watcher = Watcher::with_path(&host, "/run/conf", &format!("/run/plugins:{}", host.plugins().directory()));
    let count_checks = |commands: &str| {
        host.write_file("/run/rounds", "");
        let _ = host
            .start("sh", &["-ec", &format!("for i in $(seq 24); do {commands}; sleep 0.2; done")])
            .finish()
            .expect_success();
        host.read_file("/run/rounds").unwrap().matches("CHECK").count()
    };

    // One check is due each minute.
    assert!(count_checks("ip rule add from 192.0.2.1 lookup 7; ip rule delete from 192.0.2.1") <= 1);
    let checks =
        count_checks("nft add table inet t$i; nft add chain inet t$i f '{ type filter hook forward priority 0; }'");
    assert!((1..=10).contains(&checks), "{checks}");
    // Another kind of event is not delayed by the backoff.
    host.run("ip link delete br-net");
    watcher.wait_for("repaired 1 connection");
}

/// Creates an overlay with ingress and without containers.
fn create_ingress_overlay(host: &TestHost) {
    host.cnm("network create -d overlay --disable-dns -o ingress -o vni=96 --subnet 10.96.0.0/16 shop");
}

#[test]
fn an_overlay_without_containers_is_restored_when_the_watcher_starts() {
    let host = TestHost::new();
    let _outside = host.outside();
    create_ingress_overlay(&host);
    host.run("nft flush ruleset");
    host.run("ip link delete vx96");

    let _watcher = Watcher::start(&host, "/run/conf");
    host.run("ip link show vx96");
    assert!(!host.ruleset().mentions("accept-ov96").is_empty());
    assert_eq!(host.saved_results(), [""; 0]);
}

/// These tests are slow, because they wait for timeouts.
mod slow {
    use super::*;

    #[test]
    fn an_overlay_without_containers_gets_its_rules_in_the_legacy_iptables_back() {
        let host = TestHost::new();
        host.use_legacy_iptables();
        host.run("iptables -P FORWARD DROP");
        let _outside = host.outside();
        create_ingress_overlay(&host);
        let rules = host.run("iptables -S");
        let watcher = Watcher::start(&host, "/run/conf");

        #[expect(clippy::disallowed_methods, reason = "no event shows that the next periodic check is near")]
        std::thread::sleep(std::time::Duration::from_secs(45));
        host.run("iptables -F");
        host.run("iptables -X");
        watcher.wait_for("repaired network shop: legacy iptables");
        assert_eq!(host.run("iptables -S"), rules);
    }

    #[test]
    fn a_resolver_that_does_not_answer_is_replaced() {
        let host = TestHost::new();
        let [one, _two] = two_containers(&host);
        let watcher = Watcher::start(&host, "/run/conf");
        let resolver = host.processes().into_iter().find(|(_, line)| line.contains("cnm-resolver")).unwrap();
        kill(Pid::from_raw(resolver.0), Signal::SIGSTOP).unwrap();
        watcher.wait_for("after cnm-resolver did not answer");
        one.assert_resolves(RESOLVER, "two", &["10.80.0.3".parse().unwrap()]);
    }

    /// `cnm repair` has a thread for each 50 containers.
    #[test]
    fn locked_containers_keep_no_thread_waiting_for_ever() {
        let host = TestHost::new();
        host.add_bridge_network("web");
        let sandboxes = host.sandboxes(100);
        sandboxes.iter().for_each(|sandbox| drop(host.cnm(&format!("connect web {}", sandbox.name()))));
        host.add_fake_plugin("hang");
        host.write_file(
            "/run/plugins/hang",
            "#!/bin/sh\n[ $# = 0 ] || exit 1\ntouch /run/calls/$CNI_CONTAINERID\nread line </run/fifo\n",
        );
        host.add_network("hang", "1.0.0", json!([{"type": "hang"}]));
        host.run("mkfifo /run/fifo");

        let (repaired, watched) = std::thread::scope(|scope| {
            for sandbox in [&sandboxes[5], &sandboxes[95]] {
                scope.spawn(|| host.run_cnm(&format!("disconnect hang {} --ifname other", sandbox.name())));
            }
            eventually("DEL hangs", || Some(()).filter(|()| host.plugin_calls().len() == 2).ok_or_else(String::new));
            let watcher = Watcher::start(&host, "/run/conf");
            for name in ["s5 ", "s95 "] {
                watcher.wait_for(&format!("cannot repair {name}"));
            }
            let watched = watcher.log();
            drop(watcher);
            let repaired = host.run_cnm("repair --dry-run web");
            host.write_file("/run/fifo", "\n\n");
            (repaired.error_text(), watched.join("\n"))
        });
        for text in [&repaired, &watched] {
            assert_eq!(text.matches("lock /run/cnm-sandboxes.lock").count(), 2, "{text}");
        }
        assert!(repaired.contains("98 connections are intact"), "{repaired}");
        let first_line = watched.lines().next().unwrap();
        assert!(first_line.contains("is watching"), "the first attempt is not logged: {watched}");
    }
}

mod real_programs {
    use super::*;

    #[test]
    fn containers_survive_a_reload_of_firewalld() {
        let host = TestHost::new();
        let outside = host.outside();
        let _firewalld = Firewalld::start(&host);
        host.run("firewall-cmd --zone=internal --add-source=10.81.0.0/24");
        host.cnm("network create --subnet 10.81.0.0/24 office");
        let _desk = host.sandbox("desk");
        host.cnm("connect office desk");
        assert_eq!(host.cnm("repair"), "1 connection is intact\n");
        host.cnm("network rm --force office");
        assert_eq!(host.run("firewall-cmd --get-zone-of-source=10.81.0.0/24"), "internal\n");

        let containers = two_containers(&host);
        let _servers = containers.each_ref().map(|container| container.echo_on(80));
        let watcher = Watcher::start(&host, "/run/conf");
        host.run("firewall-cmd --reload");
        // A slow reload deletes again what was repaired during it, so the first repair may fail.
        watcher.wait_for("after firewalld");
        wait_until_intact(&host);
        assert_works("after the reload", &host, &outside, &containers);

        host.run("firewall-cmd --panic-on");
        host.cnm("repair");
        containers[0].assert_cannot_reach("198.51.100.2");
    }
}

#[test]
fn a_watcher_without_net_broadcast_as_in_cnms_pod_reports_no_failed_subscription() {
    let host = TestHost::new();
    let watcher = Watcher::with_wrapper(&host, "/run/conf", "setpriv --bounding-set=-net_broadcast");
    watcher.wait_for("is watching the firewall");
    let log = watcher.log();
    assert!(!log.iter().any(|line| line.contains("cannot subscribe")), "{log:#?}");
}

#[test]
fn the_host_joins_and_leaves_the_overlays_of_podman() {
    const FILE: &str = "/etc/containers/networks/shop.json";
    let host = TestHost::new();
    let _outside = host.outside();
    let watcher = Watcher::start(&host, "/run/conf");
    let wait_for_link = |exists: bool| {
        eventually("the host follows podman", || match host.try_run("ip link show vx96").status.success() {
            found if found == exists => Ok(()),
            _ => Err(format!("{:#?}", watcher.log())),
        });
    };
    let network = json!({"name": "shop", "id": "1".repeat(64), "driver": "overlay", "network_interface": "shop0",
        "subnets": [{"subnet": "10.96.0.0/16"}], "options": {"ingress": "true", "vni": "96"}, "ipv6_enabled": false,
        "internal": false, "dns_enabled": false});
    host.write_file("/etc/containers/shop.json", network.to_string());
    host.run(&format!("install -D /etc/containers/shop.json {FILE}"));
    wait_for_link(true);

    // podman does not know this container, so it removes the network while the container is connected.
    host.cnm("sandbox create one");
    host.cnm("connect shop one");
    host.run(&format!("rm {FILE}"));
    watcher.wait_for(
        "trying again: podman has removed the network shop, but cnm cannot clean up after it: \
         network shop is used by one",
    );
    host.run("ip link show vx96");
    host.cnm("disconnect shop one");
    wait_for_link(false);
}

#[test]
fn a_connect_makes_the_watcher_read_no_other_containers_result() {
    let host = TestHost::new();
    let _containers = two_containers(&host);
    // Make one result much larger than all else that the watcher reads.
    const PADDING: usize = 4_000_000;
    let path = format!("/var/lib/cni/results/{}", host.list_directory("/var/lib/cni/results")[0]);
    host.write_file(&path, host.read_file(&path).unwrap() + &" ".repeat(PADDING));

    let watcher = Watcher::start(&host, "/run/conf");
    let bytes_read = || {
        let counters = std::fs::read_to_string(format!("/proc/{}/io", watcher.process.pid())).unwrap();
        counters.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap()
    };
    let repair_port = |port: &str| {
        let lines = watcher.log().len();
        host.run(&format!("ip link set {port} down"));
        watcher.wait_for_after(lines, "repaired 1 connection");
    };
    let ports = || host.links().into_iter().map(|link| link.name).filter(|name| name.starts_with("veth"));
    let old_ports = Vec::from_iter(ports());
    let connect_and_repair = || {
        host.cnm("connect web job");
        repair_port(&ports().find(|port| !old_ports.contains(port)).unwrap());
        host.cnm("disconnect web job");
    };
    host.cnm("sandbox create job");

    connect_and_repair();
    let before = bytes_read();
    connect_and_repair();
    let bytes = bytes_read() - before;
    assert!(bytes < PADDING, "the watcher has read {bytes} bytes");
}
