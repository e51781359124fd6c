//! The outages of `cnm trace` that need two hosts: the client is on the first host, and the server on the second.

mod own_ports;
mod slow;

use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::connectivity::NamedServer;
use cnm_tests::trace::Probe::{Out4, Tcp4, Udp4};
use cnm_tests::trace::{Connection, Outage, Shell};
use cnm_tests::{Sandbox, eventually};
use serde_json::Value;

use super::ingress::PORT;
use super::ingress::faults::{port_of, start};

/// An overlay on two hosts.
struct Hosts<'a> {
    first: Shell<'a>,
    second: Shell<'a>,
    second_uplink: String,
    server: &'a Sandbox,
    /// From a container on the first host to the server.
    overlay: Connection<'a>,
    /// From outside through the first host's ingress port to the server.
    ingress: Connection<'a>,
}

/// Creates the hosts, checks that both connections work, and runs `test`.
fn with_hosts(test: impl FnOnce(&Hosts<'_>)) {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let _agents = Agents::start(&cluster);
    for host in cluster.hosts() {
        host.cnm("network create -d overlay -o ingress -o vni=94 --subnet 10.94.0.0/16 shop");
    }
    let (_client_listener, client) = start(cluster.host(1), "client", []);
    let (_listener, server) = start(cluster.host(2), "server", [PORT]);

    let outside = cluster.outside_address(Family::V4);
    let hosts = Hosts {
        first: Shell::new(cluster.host(1)),
        second: Shell::new(cluster.host(2)),
        second_uplink: cluster.host(2).uplink(0),
        server: &server,
        overlay: Connection::new(&client, &format!("client {}:80", server.addresses("eth0")[0].address.addr())),
        ingress: Connection::new(cluster.outside(), &format!("{outside} {}", port_of(cluster.host(1)))),
    };
    for connection in [&hosts.overlay, &hosts.ingress] {
        let report = connection.assert_works(&hosts.first);
        assert!(report["steps"].to_string().contains("in a VXLAN tunnel"), "{report}");
        assert_eq!(report["hints"][0].as_str(), None, "{report}");
    }
    test(&hosts);
}

impl Hosts<'_> {
    /// Checks that the trace ends at the first host's uplink, and that the printed command finds the `outage`.
    #[track_caller]
    fn assert_continues(&self, connection: &Connection<'_>, outage: &Outage) {
        let report = Outage::default().cause("unknown", &["nothing returns"]).assert_traced(&self.first, connection);
        self.assert_continuation_finds(&report, outage);
    }

    #[track_caller]
    fn assert_continuation_finds(&self, report: &Value, outage: &Outage) {
        assert_eq!(report["continue"]["host"], self.second.host.label(), "{report}");
        outage.assert_named_in(&self.second.trace(report["continue"]["command"].as_str().expect("a command")));
    }

    /// Checks that `cnm status` on the first host has a trace's cause and remedy, word for word.
    #[track_caller]
    fn assert_status_has_cause_of(&self, report: &Value) {
        let problems = self.first.status().problems.to_string();
        for key in ["text", "advice"] {
            assert!(problems.contains(&report["cause"][key].to_string()), "{report}\n{problems}");
        }
    }

    #[track_caller]
    fn assert_status_names_the_vxlan_port(&self) {
        eventually("cnm status reports the VXLAN port", || {
            let status = self.first.status();
            let is_reported = !status.is_success && status.problems.to_string().contains("4789");
            if is_reported { Ok(()) } else { Err(status.to_string()) }
        });
    }
}

#[test]
fn the_first_host_closes_the_vxlan_port() {
    with_hosts(|hosts| {
        hosts.first.run("iptables -I OUTPUT -p udp --dport 4789 -j DROP");
        let outage = Outage::default().cause("firewall", &["-A OUTPUT", "--dport 4789"]);
        outage.assert_traced(&hosts.first, &hosts.overlay);

        hosts.first.run("iptables -D OUTPUT 1; iptables -I INPUT -p udp --dport 4789 -j DROP");
        let outage = Outage::default().reply_cause("firewall", &["-A INPUT", "--dport 4789"]);
        outage.assert_traced(&hosts.first, &hosts.overlay);
        hosts.assert_status_names_the_vxlan_port();
    });
}

#[test]
fn the_second_host_closes_the_vxlan_port() {
    with_hosts(|hosts| {
        hosts.second.run("iptables -I INPUT -p udp --dport 4789 -j DROP");
        let report = Outage::default().cause("firewall", &["4789"]).assert_traced(&hosts.first, &hosts.overlay);
        hosts.assert_continuation_finds(&report, &Outage::default().cause("firewall", &["-A INPUT", "--dport 4789"]));
        hosts.assert_status_has_cause_of(&report);
    });
}

#[test]
fn a_vxlan_port_that_is_closed_between_the_hosts_is_named_on_both() {
    with_hosts(|hosts| {
        let report = hosts.second.trace("cnm trace client server:80");
        assert!(report["caveat"].to_string().contains("nor the way from there"), "{report}");

        // Neither host's firewall sees this filter.
        let uplink = hosts.second_uplink.as_str();
        hosts.second.run(&format!(
            "ip link add sink type veth; tc qdisc add dev {uplink} clsact
             tc filter add dev {uplink} egress protocol ip u32 match ip dport 4789 0xffff \
                 action mirred egress redirect dev sink"
        ));
        let outage = Outage::default().cause("firewall", &["4789"]);
        hosts.assert_status_has_cause_of(&outage.assert_traced(&hosts.first, &hosts.overlay));
        assert_ne!(hosts.second.trace("cnm trace client server:80")["verdict"], "reached");
    });
}

#[test]
fn checksum_offload_is_named_if_a_tunnel_passes_only_pings() {
    with_hosts(|hosts| {
        hosts.server.run("iptables -A INPUT -p tcp -j DROP");
        let hints = || hosts.first.trace(&hosts.overlay.command)["hints"].to_string();
        let uplink = hosts.first.host.run("ip -o route show default").split(' ').nth(4).expect("a link").to_owned();
        assert!(hints().contains(&format!("ethtool -K {uplink} tx-checksum-ip-generic off")), "{}", hints());

        hosts.server.run("iptables -A INPUT -j DROP");
        assert_eq!(hints(), "[]");
    });
}

#[test]
fn a_host_behind_nat_is_not_told_to_open_a_port() {
    let cluster = Cluster::build(Plan::hosts(2));
    let private = cluster.host(2).vtep(Family::V4);
    cluster.router().run(&format!(
        "nft table ip home {{ chain nat {{ type nat hook postrouting priority 100; ip saddr {private} masquerade; }};
            chain gate {{ type filter hook prerouting priority raw; ip daddr {private} drop; }}; }}"
    ));
    let _agents = Agents::start(&cluster);
    let shell = Shell::new(cluster.host(2));
    let _containers = [(1, "server"), (2, "client")].map(|(number, name)| {
        cluster.host(number).cnm("network create -d overlay --internal -o vni=94 --subnet 10.94.0.0/16 shop");
        start(cluster.host(number), name, [])
    });

    eventually("status and the trace name the NAT", || {
        let report = shell.trace("cnm trace client server:80");
        let text = format!("{} {}", shell.status().problems, report["cause"]);
        let is_right = text.matches("this host is behind NAT").count() == 2 && !text.contains("open UDP port");
        if is_right { Ok(()) } else { Err(text) }
    });
}

#[test]
fn a_host_that_is_down_is_named() {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let _agents = Agents::start(&cluster);
    for host in cluster.hosts() {
        host.cnm("network create -d overlay --internal -o vni=94 --subnet 10.94.0.0/16 shop");
    }
    let (_client_listener, client) = start(cluster.host(1), "client", []);
    let (_listener, server) = start(cluster.host(2), "server", []);
    let shell = Shell::new(cluster.host(1));
    // A host that is down is only a warning until this host has heard of a container there.
    Connection::new(&client, "client server").assert_works(&shell);
    cluster.unplug(2, 0);
    let text = format!("{} is down", cluster.host(2).label());
    eventually(&text, || {
        let status = shell.status();
        if status.problems.to_string().contains(&text) { Ok(()) } else { Err(status.to_string()) }
    });

    for to in [server.addresses("eth0")[0].address.addr().to_string(), "server".to_owned()] {
        let report = shell.trace(&format!("cnm trace client {to}:80"));
        assert!(report["cause"]["text"].to_string().contains(&text), "{report}");
        assert!(report["cause"]["advice"].to_string().contains("start that host"), "{report}");
    }
}

#[test]
fn the_server_on_the_second_host_drops() {
    with_hosts(|hosts| {
        hosts.server.run("iptables -A INPUT -p tcp --dport 80 -j DROP");
        let outage = Outage::default().cause("firewall", &["in server", "--dport 80"]);
        hosts.assert_continues(&hosts.ingress, &outage);
        hosts.assert_continues(&hosts.overlay, &outage);
    });
}

#[test]
fn a_continued_ingress_trace_has_the_real_client() {
    with_hosts(|hosts| {
        hosts.server.run("iptables -A INPUT ! -s 10.94.0.0/16 -j DROP");
        let report = Outage::default().cause("unknown", &[]).assert_traced(&hosts.first, &hosts.ingress);
        hosts.assert_continuation_finds(&report, &Outage::default().cause("firewall", &["! -s 10.94.0.0/16"]));

        hosts.server.run("iptables -F INPUT");
        let report = hosts.second.trace(report["continue"]["command"].as_str().expect("a command"));
        assert_eq!(report["verdict"], "reached", "{report}");
    });
}

#[test]
fn the_first_host_closes_the_ingress_port() {
    with_hosts(|hosts| {
        hosts.first.run("iptables -t raw -A PREROUTING -p tcp --dport 8080 -j DROP");
        Outage::default().cause("firewall", &["--dport 8080"]).assert_traced(&hosts.first, &hosts.ingress);
        let status = hosts.first.status();
        assert_eq!(status.probes_in_state("closed"), [Tcp4], "{status}");
        assert_eq!(status.probes_in_state("open"), [Out4, Udp4], "{status}");
    });
}

#[test]
fn a_container_of_another_host_is_an_end_by_its_name() {
    with_hosts(|hosts| {
        assert_eq!(hosts.second.trace("cnm trace client server:80")["verdict"], "reached");
        assert_eq!(hosts.first.trace("cnm trace host server:80")["verdict"], "reached");

        hosts.first.run("cnm network create --internal front; cnm sandbox create app; cnm connect front app");
        let report = hosts.first.trace("cnm trace app server");
        Outage::default()
            .cause("name", &["server is in the network shop on the host", "network front"])
            .assert_named_in(&report);
        hosts.first.run(report["cause"]["advice"].as_str().expect("a remedy"));
        eventually("the name resolves", || {
            hosts
                .first
                .try_run("ip netns exec app ping -c 1 server")
                .status
                .success()
                .then_some(())
                .ok_or(String::new())
        });
    });
}

#[test]
fn a_name_is_not_called_missing_while_the_agent_is_down() {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let mut agents = Agents::start(&cluster);
    let shell = Shell::new(cluster.host(1));
    shell.run("cnm network create -d overlay --internal -o vni=94 --subnet 10.94.0.0/16 shop");
    shell.run("cnm sandbox create app; cnm connect shop app");
    let missing = Outage::default().cause("name", &["no container in the network shop has that name"]);
    missing.assert_named_in(&shell.trace("cnm trace app server"));

    agents.kill(cluster.host(1));
    let unknown = Outage::default().cause("unknown", &["overlay-agent does not answer"]);
    unknown.assert_named_in(&shell.trace("cnm trace app server"));
}

#[test]
fn an_imitated_container_gets_no_icmp_error() {
    with_hosts(|hosts| {
        hosts.server.run("iptables -A INPUT -p udp --dport 98 -j REJECT");
        for (port, kind) in [(99, "server"), (98, "firewall")] {
            let report = hosts.second.trace(&format!("cnm trace client server:{port}/udp"));
            Outage::default().cause(kind, &[]).assert_named_in(&report);
        }
        // A real connection takes the same path, so an error would have arrived before its reply.
        hosts.overlay.assert_works(&hosts.first);
        let counter = hosts.first.run("ip netns exec client nstat -asz IcmpInDestUnreachs");
        assert_eq!(counter.split_whitespace().nth_back(1), Some("0"), "{counter}");
    });
}

#[test]
fn a_path_that_loses_large_packets_gets_a_hint() {
    with_hosts(|hosts| {
        hosts.second.run("iptables -t raw -A PREROUTING -p udp -m length --length 1401:65535 -j DROP");
        let report = hosts.overlay.assert_works(&hosts.first);
        assert!(report["caveat"].to_string().contains("are limited to"), "{report}");
        let (_, command) = report["hints"][0].as_str().and_then(|hint| hint.split_once("run: ")).expect("a command");
        let report = hosts.first.trace(command);
        assert_eq!(report["cause"]["kind"], "mtu", "{report}");
        hosts.assert_status_has_cause_of(&report);
    });
}

#[test]
fn a_replica_on_another_host_is_listed_and_traced() {
    with_hosts(|hosts| {
        let Hosts { first, second, .. } = hosts;
        let host = second.host.label();
        second.run("cnm disconnect shop server; cnm connect shop server --alias api -p 8080:80; cnm drain server");
        let replica = format!("server ({host}, drained but still used)");
        let overlay = eventually("the service is listed", || match first.run("cnm overlay") {
            text if text.contains(&replica) => Ok(text),
            text => Err(text),
        });
        assert!(overlay.contains(&format!("shop      api       251.168.66.65     0/1     {replica}\n")), "{overlay}");
        assert!(first.run("cnm overlay --json").contains("getsConnections"));
        assert!(first.run("cnm graph").contains(&replica));

        let report = first.trace("cnm trace client api.vip.internal:80");
        assert_eq!(report["verdict"], "reached", "{report}");
        assert!(report["steps"].to_string().contains(&format!("load-balanced to the replica {replica}")), "{report}");
        assert!(report["hints"].to_string().contains(&format!("`cnm drain --undo server` on {host}")), "{report}");

        let report = first.trace("cnm trace client api.vip.internal:81");
        Outage::default().cause("refused", &["the service api sends connections to server"]).assert_named_in(&report);
        let report = second.trace(report["continue"]["command"].as_str().expect("a command"));
        Outage::default().cause("server", &["port 81/tcp in server"]).assert_named_in(&report);

        let elsewhere = Outage::default().cause("unknown", &["run the trace on its host"]);
        elsewhere.assert_named_in(&second.trace("cnm trace client api.vip.internal:80"));
    });
}

#[test]
fn a_name_is_not_reached_while_its_replica_on_another_host_is_cut_off() {
    with_hosts(|hosts| {
        let Hosts { first, second, .. } = hosts;
        let local = first.host.sandbox("local");
        let _listener = NamedServer::start(&local, 80, "local");
        first.run("cnm connect shop local --alias api");
        second.run("cnm disconnect shop server; cnm connect shop server --alias api");
        eventually("both replicas are reached", || match first.trace("cnm trace client api:80") {
            report if report["verdict"] == "reached" && report["steps"][0].to_string().contains(", 10.94.") => Ok(()),
            report => Err(report.to_string()),
        });
        assert_eq!(first.trace("cnm trace client api:80").get("caveat"), None);

        // The resolver changes the order of the addresses.
        hosts.server.run("iptables -A INPUT -p tcp -j DROP");
        for _ in 0..2 {
            let report = first.trace("cnm trace client api:80");
            hosts.assert_continuation_finds(&report, &Outage::default().cause("firewall", &["in server"]));
        }

        hosts.server.run("iptables -F INPUT");
        second.run("iptables -A INPUT -p udp --dport 4789 -j DROP");
        for to in ["api:80", "api:80", "api:80/udp", "api.vip.internal:80/udp"] {
            let report = first.trace(&format!("cnm trace client {to}"));
            Outage::default().cause("firewall", &["4789"]).assert_named_in(&report);
        }
    });
}
