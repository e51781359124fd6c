//! Overlays whose packets WireGuard encrypts.

use std::net::SocketAddr;

use cnm_tests::cluster::{AGENT_KEY, Agents, Cluster, Family, Node, Overlay, Plan};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{AddResult, Capture, Conf, Feature, Sandbox, eventually, require_features};
use nix::sys::signal::Signal;

use super::super::control_plane::ingress::{PORT, portmap};
use super::super::underlay::vxlan_packets;

use crate::control_plane::members::{two_members, wait_until_reached};

/// Another key than [`AGENT_KEY`].
const NEW_KEY: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";

/// Returns an encrypted network, the same on all hosts.
pub(super) fn shop() -> Conf {
    Conf::new("vxlan-overlay", "shop").with("vni", 94).with("encrypted", true).subnet("10.94.0.0/16").with_nat()
}

/// Writes a configuration without an address, so that the agent follows the host's address.
#[track_caller]
pub(super) fn configure(host: &cnm_tests::Host, name: &str, seed: &str, keys: &[&str]) {
    let text = format!("name = {name:?}\nseeds = [{seed:?}]\nkey = {keys:?}\n");
    host.write_file("/run/overlay-agent.toml", text);
}

#[track_caller]
pub(super) fn assert_no_clear_text(capture: &mut Capture) {
    assert_eq!(vxlan_packets(capture, 4789), []);
}

/// Gives a host another address, as a DHCP server does. Its containers must not disappear from another host.
#[track_caller]
fn change_address(host: &Node, mac: &str, other: &Node) {
    let monitor = other.start("ip", &["monitor", "neigh"]);
    let old = host.vtep(Family::V4).to_string();
    let (subnet, _) = old.rsplit_once('.').expect("an IPv4 address");
    host.ip_batch(&[format!("addr del {old}/24 dev eth0"), format!("addr add {subnet}.77/24 dev eth0")]);
    eventually("the other host knows the new address", || {
        let hosts = other.run(&format!("{} overlay", other.plugins().program("cnm").display()));
        let is_known = hosts.contains(&format!("{subnet}.77:4794")) && !hosts.contains(&format!("{old}:4794"));
        if is_known { Ok(()) } else { Err(hosts) }
    });
    monitor.signal(Signal::SIGTERM);
    let changes = monitor.finish().text();
    assert!(!changes.lines().any(|line| line.starts_with("Deleted") && line.contains(mac)), "{changes}");
}

/// Checks that an ingress port of a container on the second host answers on the third one, and the container sees the
/// client's address.
#[track_caller]
fn assert_port_on_every_host(cluster: &Cluster, container: &Sandbox, result: &AddResult) {
    let ports = portmap("shop").prev_result(result);
    cluster.host(2).add(&ports, container).succeeds();
    let _server = NamedServer::start(container, 80, "web2");
    let expected = format!("web2 {}", cluster.outside_address(Family::V4));
    let target = SocketAddr::new(cluster.host(3).vtep(Family::V4), PORT);
    eventually("the third host answers", || match ask(cluster.outside(), target, false) {
        answer if answer == expected => Ok(()),
        answer => Err(answer),
    });
    cluster.host(2).del(&ports, container).succeeds_silently();
}

/// Only other hosts may send packets through a host into the tunnels, not machines in its LAN: the receiver would
/// accept forged packets as coming from the host.
#[track_caller]
fn assert_tunnels_are_closed(host: &Node, target: &str) {
    let forwards =
        |from: &str| host.try_run(&format!("ip -6 route get {target} from fd00::9 iif {from}")).status.success();
    assert!(forwards("cnmwg") && !forwards("eth0"), "{}", host.run("ip -6 rule"));
}

mod main_path {
    use super::*;
    use crate::control_plane::members::{public_members, wait_until_reached};

    /// The README's commands for two hosts, with `cnm` in place of podman.
    #[test]
    fn hosts_with_public_addresses_encrypt_by_default_also_after_a_late_agent() {
        require_features(&[Feature::WireGuard]);
        let (first, mut second, _lan) = public_members(["11.0.0.1/24", "11.0.0.2/24"]);
        first
            .run("nft add table inet test ; add chain inet test input { type filter hook prerouting priority -400 ; }");
        first.run("nft add rule inet test input iifname eth0 udp dport 4789 counter");

        first.cnm("network create -d overlay shop");
        second.wait_for_network("shop");
        second.cnm("network create -d overlay shop");
        let ((_web, web), (client, _)) = (first.connect("shop", "web"), second.connect("shop", "client"));
        wait_until_reached(&client, web, "through WireGuard");

        second.cnm("disconnect shop client");
        second.kill_agent();
        second.run("ip link delete cnmwg");
        second.cnm("connect shop client");
        second.start_agent();
        wait_until_reached(&client, web, "after the agent's start");

        let rules = first.run("nft list table inet test");
        assert!(rules.contains("counter packets 0 "), "{rules}");
        second.wait_for_no_problems();
    }

    #[test]
    fn an_encrypted_overlay_sends_nothing_in_clear_text_and_excludes_hosts_without_the_new_key() {
        require_features(&[Feature::WireGuard]);
        let cluster = Cluster::build(Plan::hosts(3).switched());
        let mut agents = Agents::configure(&cluster);
        let seed = cluster.host(1).vtep(Family::V4).to_string();
        for host in cluster.hosts() {
            configure(host, host.label(), &seed, &[AGENT_KEY]);
            agents.restart(host);
        }
        for host in cluster.hosts() {
            agents.wait_for_hosts(host, 2);
        }
        let network = Overlay::new("shop", 94).with("bridge", "ov94");
        let mut capture = cluster.router().capture();
        let conf = shop().with("ingress", true);
        let containers: Vec<_> =
            cluster.hosts().map(|host| host.attach(&conf, &format!("web{}", host.number()))).collect();
        cluster.assert_tables_exact(&network, &[1, 2, 3]);
        let [(one, at_one), (two, at_two), (three, _)] = &containers[..] else { panic!("three containers") };
        three.assert_reaches(at_one.ip());
        // This also sends packets of the largest size.
        one.assert_transfers_to(two, at_two.ip(), 100_000);
        assert_eq!(one.link("eth0").mtu, 1500 - 80 - 70);
        assert_port_on_every_host(&cluster, two, at_two);
        let status = agents.status(cluster.host(1));
        assert!(
            status["hosts"].as_array().is_some_and(|hosts| hosts.iter().all(|host| host["encryption"] == "all")),
            "{status}"
        );
        assert_no_clear_text(&mut capture);
        let target = cluster.host(1).addresses("cnmwg")[0].address.addr().to_string();
        assert_tunnels_are_closed(cluster.host(2), &target);

        change_address(cluster.host(2), &at_two.mac("eth0").expect("a MAC address"), cluster.host(1));
        one.assert_reaches(at_two.ip());

        // While `cnmwg` is down, the packets must not leave in clear text by the default route.
        agents.kill(cluster.host(1));
        cluster.host(1).run("ip link set cnmwg down");
        one.assert_cannot_reach(at_two.ip());
        assert_no_clear_text(&mut capture);
        agents.restart(cluster.host(1));
        one.assert_reaches(at_two.ip());

        for keys in [&[AGENT_KEY, NEW_KEY][..], &[NEW_KEY, AGENT_KEY], &[NEW_KEY]] {
            for number in [1, 2] {
                let host = cluster.host(number);
                configure(host, host.label(), &seed, keys);
                agents.reload(host);
                one.assert_reaches(at_two.ip());
            }
        }
        eventually("the host without the new key is excluded", || match three.ping(at_one.ip()) {
            true => Err("it reaches a container".into()),
            false => Ok(()),
        });
        two.assert_reaches(at_one.ip());
        assert_no_clear_text(&mut capture);
    }
}

#[test]
fn closed_ports_are_reported_and_the_mtu_follows_the_underlay() {
    require_features(&[Feature::WireGuard]);
    let cluster = Cluster::with_hosts(2);
    let (first, second) = (cluster.host(1), cluster.host(2));
    let drop_port = |port: u16| {
        let rule = format!("chain in {{ type filter hook input priority 0; udp dport {port} drop; }}");
        second.write_file(
            "/run/closed.nft",
            format!("table inet closed\ndelete table inet closed\ntable inet closed {{\n{rule}\n}}\n"),
        );
        second.run("nft -f /run/closed.nft");
    };
    drop_port(4795);
    let agents = Agents::start(&cluster);
    cluster.hosts().for_each(|host| agents.wait_for_hosts(host, 1));
    let [(one, _), (_two, at_two)] = [first, second].map(|host| host.attach(&shop(), "web"));
    agents.wait_for_problem(first, &["h2", "4795"]);
    drop_port(4789);
    agents.wait_for_problem(first, &["h2", "UDP port 4789", "cnmwg"]);
    second.run("nft delete table inet closed");
    one.assert_reaches(at_two.ip());

    first.run("ip link set eth0 mtu 1400");
    eventually("the device has the new MTU", || match first.link("cnmwg").mtu {
        1320 => Ok(()),
        mtu => Err(mtu.to_string()),
    });
}

#[test]
fn a_deleted_wireguard_device_or_route_returns() {
    require_features(&[Feature::WireGuard]);
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns -o encrypted shop");
    let (web, _) = first.connect("shop", "web");
    let (_db, db) = second.connect("shop", "db");
    let _watcher = cnm_tests::Watcher::start(&first, "/etc/cni/net.d");
    wait_until_reached(&web, db, "at first");

    for command in ["ip -6 route flush dev cnmwg", "ip link delete cnmwg"] {
        first.run(command);
        wait_until_reached(&web, db, command);
        assert_eq!(first.run("ip -6 route show dev cnmwg").lines().count(), 1);
    }
}
