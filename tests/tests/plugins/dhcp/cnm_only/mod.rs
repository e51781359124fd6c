//! The reference plugin needs a daemon that something else starts, and loses its leases with it.

mod crash;
mod options;
mod released;
mod renewal;
mod scripted;
mod state;

use cnm_tests::{Host, Lan, Running, Sandbox, eventually};
use serde_json::json;

use crate::dhcp::{Site, network};

/// Returns the ids of the processes that renew the leases.
fn daemons(host: &Host) -> Vec<i32> {
    host.processes().into_iter().filter(|(_, line)| line.contains("dhcp daemon")).map(|(id, _)| id).collect()
}

/// Kills the process that renews the leases.
fn kill_daemon(host: &Host) {
    assert_eq!(daemons(host).len(), 1, "{:?}", host.processes());
    host.kill_processes("dhcp daemon");
}

/// Starts busybox's DHCP server with additional configuration lines. It assigns the address 10.1.2.150.
fn udhcpd(lan: &Lan, more: &str) -> Running {
    let conf = "start 10.1.2.150\nend 10.1.2.150\ninterface eth0\nlease_file /run/udhcpd.leases\npidfile /run/udhcpd.pid\n\
                option subnet 255.255.255.0\noption router 10.1.2.1\n";
    lan.router.write_file("/run/udhcpd.conf", format!("{conf}{more}"));
    lan.router.write_file("/run/udhcpd.leases", "");
    lan.router.start("udhcpd", &["-f", "/run/udhcpd.conf"])
}

fn wait_for_leases(site: &Site, count: usize) {
    eventually("the server has other leases", || {
        let leases = site.leases();
        if leases.len() == count { Ok(()) } else { Err(leases.join("\n")) }
    });
}

mod smoke {
    use super::*;

    #[test]
    fn a_container_is_a_machine_of_the_lan() {
        let site = Site::new(&["--dhcp-option=option:dns-server,10.1.2.1"]);
        let ipam =
            json!({ "type": "dhcp", "priority": 7, "provide": [{ "option": "host-name", "fromArg": "K8S_POD_NAME" }] });
        let network = network().version("1.1.0").with("ipam", ipam);
        site.host.status(&network).succeeds_silently();
        let one = site.host.sandbox("one");
        let result = site.host.call("ADD", &network, &one).args("IgnoreUnknown=1;K8S_POD_NAME=web").run().result();
        let address = result.ip().to_string();
        assert!((100..=110).any(|number| address == format!("10.1.2.{number}")), "{address}");
        assert_eq!(result["routes"], json!([{ "dst": "0.0.0.0/0", "gw": "10.1.2.1", "priority": 7 }]));
        site.lan.station.assert_reaches(&address);
        one.assert_reaches("198.51.100.2");
        wait_for_leases(&site, 1);
        let leases = site.leases();
        // 00:6f:6e:65:2f… is "\0one/lan/eth0".
        let client = "00:6f:6e:65:2f:6c:61:6e:2f:65:74:68:30";
        assert!(
            leases.len() == 1 && leases[0].contains(&format!("{} {address} web {client}", one.link("eth0").mac)),
            "{leases:?}"
        );
        site.host.check(&network.clone().prev_result(&result), &one).succeeds_silently();
        site.host.del(&network, &one).succeeds_silently();
        wait_for_leases(&site, 0);
        site.host.del(&network, &one).succeeds_silently();
    }
}

#[test]
fn leases_are_released_after_a_restart() {
    let site = Site::new(&[]);
    let network = network().version("1.1.0");
    let (one, result) = site.host.attach(&network, "one");
    kill_daemon(&site.host);
    // The next call starts another daemon, which knows the lease.
    site.host.check(&network.clone().prev_result(&result), &one).succeeds_silently();
    kill_daemon(&site.host);
    site.host.del(&network, &one).succeeds_silently();
    wait_for_leases(&site, 0);
}

#[test]
fn leases_are_renewed_after_a_restart() {
    let host = Host::new();
    let lan = Lan::new(&host);
    // dnsmasq's shortest leases are for two minutes.
    let _server = udhcpd(&lan, "option lease 24\nmin_lease 10\nauto_time 1\n");
    let network = network().version("1.1.0");
    let (one, result) = host.attach(&network, "one");
    let check = || host.check(&network.clone().prev_result(&result), &one).succeeds_silently();
    kill_daemon(&host);
    check();
    host.run("sleep 26");
    check();
    let leases = lan.router.run("dumpleases -f /run/udhcpd.leases");
    assert!(leases.contains("10.1.2.150") && !leases.contains("expired"), "{leases}");
    lan.station.assert_reaches(result.ip());
}

#[test]
fn gc_and_del_release_the_leases_of_deleted_containers() {
    let site = Site::new(&[]);
    let network = network().version("1.1.0");
    let sandboxes: Vec<Sandbox> = ["one", "two", "three"].map(|name| site.host.attach(&network, name).0).into();
    wait_for_leases(&site, 3);
    site.host.gc(&network.clone().valid_attachments(&[("one", "eth0"), ("two", "eth0")])).succeeds_silently();
    wait_for_leases(&site, 2);
    let [one, two, _three]: [Sandbox; 3] = sandboxes.try_into().expect("three");
    // Runtimes like nerdctl call DEL when the container has ended.
    let call = site.host.call("DEL", &network, &one).netns("");
    one.delete();
    call.run().succeeds_silently();
    wait_for_leases(&site, 1);
    // Without a DEL, the daemon notices that the container has ended.
    two.delete();
    wait_for_leases(&site, 0);
    eventually("the process does not end without leases", || {
        if daemons(&site.host).is_empty() { Ok(()) } else { Err(String::new()) }
    });
    assert_eq!(site.host.list_directory("/run/cni"), ["dhcp.sock.leases", "dhcp.sock.lock"]);
}

#[test]
fn a_container_on_a_bridge_with_an_uplink_gets_an_address() {
    let site = Site::new(&[]);
    for line in [
        "ip link add br-lan type bridge forward_delay 0",
        "ip link set br-lan up",
        "ip addr flush dev eth0",
        "ip link set eth0 master br-lan",
    ] {
        site.host.run(line);
    }
    let network = cnm_tests::Conf::bridge("lan").with("ipam", json!({ "type": "dhcp" }));
    let (one, result) = site.host.attach(&network, "one");
    site.lan.station.assert_reaches(result.ip());
    site.host.del(&network, &one).succeeds_silently();
    wait_for_leases(&site, 0);
}

#[test]
fn a_container_gets_a_lease_from_udhcpd() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let _server = udhcpd(&lan, "");
    let (one, result) = host.attach(&network(), "one");
    assert_eq!(result.ip().to_string(), "10.1.2.150");
    lan.station.assert_reaches(result.ip());
    host.del(&network(), &one).succeeds_silently();
    // The server has only this address. It was given back, so another container gets it.
    let (two, second) = host.attach(&network(), "two");
    assert_eq!(second.ip(), result.ip());
    host.del(&network(), &two).succeeds_silently();
}

#[test]
fn add_fails_without_a_server() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let program = host.plugins().program("dhcp");
    let _daemon = host.start(program.to_str().expect("a path"), &["daemon", "-resendtimeout", "2s"]);
    eventually("the daemon does not listen", || {
        if host.list_directory("/run/cni").contains(&"dhcp.sock".to_owned()) { Ok(()) } else { Err(String::new()) }
    });
    let one = host.sandbox("one");
    host.add(&network(), &one).fails_with(999, &["no DHCP server has answered on eth0 for 2 seconds"]);
    assert!(!one.has_link("eth0"));
    host.del(&network(), &one).succeeds_silently();
}

#[test]
fn the_daemon_of_the_reference_plugin_must_be_stopped() {
    let site = Site::new(&[]);
    let program = cnm_tests::Plugins::reference().program("dhcp");
    site.host.run("mkdir -p /run/cni");
    let _daemon = site.host.start(program.to_str().expect("a path"), &["daemon"]);
    eventually("the daemon does not listen", || {
        if site.host.list_directory("/run/cni").contains(&"dhcp.sock".to_owned()) { Ok(()) } else { Err(String::new()) }
    });
    let one = site.host.sandbox("one");
    site.host
        .add(&network(), &one)
        .fails_with(999, &["the daemon of the reference plugin answers at /run/cni/dhcp.sock", "stop"]);
}

#[test]
fn the_router_replaces_the_gateway_of_another_network_only_in_kubernetes() {
    let site = Site::new(&[]);
    let first = cnm_tests::Conf::bridge("first").subnet("10.7.0.0/24").with("isDefaultGateway", true);
    for (name, args, exit) in [("one", "K8S_POD_NAME=one", "eth0"), ("two", "K8S_POD_UID=7f3a", "net1")] {
        let (sandbox, _) = site.host.attach(&first, name);
        let args = format!("IgnoreUnknown=1;{args}");
        site.host.call("ADD", &network(), &sandbox).ifname("net1").args(&args).run().succeeds();
        assert_eq!(sandbox.json("ip -j route get 198.51.100.2")[0]["dev"], exit, "{args}");
    }
}
