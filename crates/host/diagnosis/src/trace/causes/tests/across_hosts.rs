//! An overlay `shop` with `app` on this host and `web` on the host `two`, which also has the overlay `inner`.

use std::cell::LazyCell;

use agent_protocol::status;
use model::Problem;
use serde_json::json;

use super::*;
use crate::probes::cluster_ports::closed::{Direction, Refusal, group};
use crate::probes::cluster_ports::needs::{PortNeed, Traffic, Urgency};
use crate::trace::causes::cluster::examine_arrival;
use crate::trace::causes::remote_containers::explain_pause;
use crate::trace::causes::resolved_names::check_projects;
use crate::trace::inventory::cluster::{ClusterFacts, KnownOverlay};

fn cluster() -> ClusterFacts {
    let status = json!({
        "name": "one",
        "hosts": [{
            "name": "two", "address": "192.0.2.2:4794", "alive": true, "silenceSeconds": 0,
            "tunnelAddresses": {"1": "192.0.2.2", "9": "192.0.2.2"}, "subnets": ["10.1.2.0/24", "10.9.2.0/24"],
            "ports": [{"address": "192.0.2.2:4789", "open": true, "pathMtu": 1500}],
        }],
        "networks": [{
            "vni": 1, "name": "shop", "port": 4789, "mtu": 1450, "subnets": [],
            "endpoints": [{"host": "two", "mac": "", "addresses": ["10.1.2.2"], "names": ["0123", "web"]}],
        }],
    });
    let overlays = [("shop", 1), ("inner", 9)].map(|(name, vni)| KnownOverlay {
        name: name.into(),
        vni,
        port: 4789,
        subnets: [format!("10.{vni}.0.0/16").parse().unwrap()].into(),
        uses_agent: true,
        has_ingress: false,
    });
    ClusterFacts {
        status: serde_json::from_value(status).unwrap(),
        overlays: overlays.into(),
        ..ClusterFacts::default()
    }
}

fn refusal(traffic: Traffic, peer: Option<&str>, urgency: Urgency) -> Refusal {
    let port = if traffic == Traffic::Vxlan { 4789 } else { 4794 };
    let need = PortNeed { traffic, port, peer: peer.map(ip), local: None, urgency };
    Refusal { need, direction: Direction::Inbound, cause: dropped("INPUT", Some("ufw"), None) }
}

impl ClusterFacts {
    fn second_host(&mut self) -> &mut status::Host {
        &mut self.status.as_mut().unwrap().hosts[0]
    }

    fn report(&mut self, host: &str, vni: Option<u32>, msg: &str) {
        let network = vni.map(|_| "shop".into());
        self.problems.push(Problem { host: Some(host.into()), vni, network, ..Problem::error(msg, "its remedy") });
    }

    fn into_host(self) -> Host {
        let mut host = Host::new(Engine::Podman, &["shop", "front"]);
        host.network("shop").driver = "overlay".into();
        host.run("app", &["shop"]);
        host.inventory.cluster = LazyCell::new(Box::new(|| self));
        host
    }
}

impl Host {
    fn explain_silence_of_web(&self) -> Option<Cause> {
        self.explain("app", "10.1.2.2:80", &unanswered("10.1.2.2:80", Some("192.0.2.2")))
    }

    fn explain_missing_neighbour(&self) -> Option<Cause> {
        self.explain("app", "10.1.2.7:80", &lost(CauseKind::Neighbour, Fault::NoNeighbour(ip("10.1.2.7"))))
    }
}

#[test]
fn a_healthy_cluster_is_not_blamed() {
    let host = cluster().into_host();
    assert!(host.explain_silence_of_web().is_none());
    assert_says(
        host.explain_missing_neighbour(),
        "no container has that address",
        super::super::overlap::UNPROVEN_OVERLAP,
    );
    assert_says(host.explain_name("wbe"), "no container", "if you mean web, use that name");
    assert_says(host.explain_name("postgres"), "in another network, such as inner", "");
}

#[test]
fn a_closed_path_also_stops_an_ingress_connection() {
    let mut cluster = cluster();
    cluster.second_host().ports[0].open = false;
    cluster.report("two", Some(1), "VXLAN does not pass");
    let mut host = cluster.into_host();
    assert_says(host.explain_silence_of_web(), "VXLAN does not pass", "its remedy");

    host.facts.ingress_target = "10.1.2.2:80".parse().ok();
    assert_says(
        host.explain("192.0.2.66", "192.0.2.1:8080", &unanswered("240.16.0.1:80", Some("192.0.2.2"))),
        "VXLAN does not pass",
        "its remedy",
    );
}

#[test]
fn nat_comes_before_the_port_that_it_seems_to_close() {
    let mut cluster = cluster();
    cluster.second_host().ports[0].open = false;
    cluster.report("two", Some(1), "VXLAN does not pass");
    cluster.report("two (192.0.2.2)", None, "behind NAT");
    assert_says(cluster.into_host().explain_silence_of_web(), "behind NAT", "its remedy");
}

#[test]
fn gossip_in_one_direction_explains_names_and_addresses() {
    let mut cluster = cluster();
    cluster.second_host().ports.clear();
    cluster.second_host().unacknowledged = true;
    cluster.report("two", None, "no answer to gossip");
    let host = cluster.into_host();
    for cause in [host.explain_name("db"), host.explain_missing_neighbour(), host.explain_silence_of_web()] {
        assert_says(cause, "no answer to gossip", "its remedy");
    }
    assert_eq!(host.explain_silence_of_web().unwrap().kind, CauseKind::Unknown);
}

#[test]
fn this_hosts_rule_is_blamed_for_silence_only_if_it_drops_the_replies() {
    let own_remedy = "ufw allow from 192.0.2.2 to any port 4794 proto udp";
    for (urgency, words, remedy) in
        [(Urgency::Now, "4794 (gossip)", own_remedy), (Urgency::Later, "silent", "its remedy")]
    {
        let mut cluster = cluster();
        cluster.second_host().alive = false;
        cluster.report("two", None, "silent");
        cluster.own_ports.closed = group(vec![refusal(Traffic::Gossip, Some("192.0.2.2"), urgency)]);
        assert_says(cluster.into_host().explain_name("db"), words, remedy);
    }
}

#[test]
fn a_host_that_nobody_can_join_says_so() {
    let mut cluster = cluster();
    cluster.status.as_mut().unwrap().hosts.clear();
    cluster.own_ports.closed = group(vec![refusal(Traffic::Gossip, None, Urgency::Later)]);
    assert_says(
        cluster.into_host().explain_name("db"),
        "from other hosts by chain INPUT",
        "ufw allow to any port 4794 proto udp",
    );
}

#[test]
fn a_port_that_is_closed_to_a_third_host_is_not_blamed() {
    let mut cluster = cluster();
    cluster.own_ports.closed = group(vec![refusal(Traffic::Vxlan, Some("192.0.2.3"), Urgency::Now)]);
    assert!(cluster.into_host().explain_silence_of_web().is_none());
}

#[test]
fn an_overlay_with_peers_needs_the_port_for_arp() {
    let mut cluster = ClusterFacts { status: None, ..cluster() };
    cluster.overlays[0].uses_agent = false;
    cluster.own_ports.closed = group(vec![refusal(Traffic::Vxlan, Some("192.0.2.2"), Urgency::Now)]);
    let host = cluster.into_host();
    assert_says(
        host.explain_missing_neighbour(),
        "4789 (VXLAN)",
        "ufw allow from 192.0.2.2 to any port 4789 proto udp",
    );
    assert_says(host.explain_name("web"), "resolve only on their own host", "");
}

#[test]
fn each_firewall_gets_its_own_command_for_each_host() {
    for (chain, program, command) in [
        ("INPUT", None, "iptables -I INPUT -s 192.0.2.3 -p udp --dport 4789 -j ACCEPT"),
        ("input", None, "insert rule ip filter input ip saddr 192.0.2.3 udp dport 4789 accept"),
        ("ufw-user-input", Some("ufw"), "ufw prepend allow from 192.0.2.3 to any port 4789"),
        ("filter_INPUT", Some("firewalld"), "--zone=public --add-rich-rule='rule family=ipv4 source address=192.0.2.3"),
    ] {
        let refusals = ["192.0.2.2", "192.0.2.3"].map(|peer| Refusal {
            cause: dropped(chain, program, None),
            ..refusal(Traffic::Vxlan, Some(peer), Urgency::Now)
        });
        let remedy = group(refusals.into())[0].to_problem().details;
        assert!(remedy.contains(command) && remedy.contains("192.0.2.2"), "{remedy}");
        assert_eq!(remedy.matches("add the same rule").count(), usize::from(program.is_none()), "{remedy}");
    }
}

#[test]
fn a_host_with_other_settings_or_another_key_hides_its_containers() {
    let mut cluster = cluster();
    cluster.report("two", Some(1), "another MTU");
    cluster.report("192.0.2.3", None, "another key");
    let host = cluster.into_host();
    assert_says(host.explain_name("web"), "it is on the host two, but another MTU", "its remedy");
    assert_says(host.explain_name("db"), "another key", "its remedy");
}

#[test]
fn an_address_of_another_overlay_is_named() {
    let mut host = cluster().into_host();
    let remedy = "if you mean web, connect to the name; otherwise: start app in the network inner";
    assert_says(
        host.explain("app", "10.9.2.9:80", &unanswered("10.9.2.9:80", None)),
        "in the network inner of the host two",
        remedy,
    );

    host.run("proxy", &["front"]);
    let report = Report::without_probe(dropped("FORWARD", Some("cnm"), None));
    assert_says(
        host.explain("proxy", "10.1.2.2:80", &report),
        "address of web in the network shop",
        "podman network connect shop proxy",
    );
}

#[test]
fn without_ingress_a_port_is_only_on_its_containers_host() {
    let remedy = "for a container of another host, connect to that host, such as two";
    assert_says(cluster().into_host().explain_at_host("192.0.2.66", "192.0.2.1:8080"), "shop has no ingress", remedy);
}

#[test]
fn a_paused_container_does_not_count_as_reached() {
    let mut cluster = cluster();
    cluster.status.as_mut().unwrap().networks[0].endpoints[0].endpoint.set_readiness(model::Readiness::Paused);
    let cause = cluster.into_host().connect("app", "web:80", |connection| explain_pause(connection, ip("10.1.2.2")));
    assert_says(cause, "web is paused", "unpause web on two");
}

#[test]
fn a_client_that_this_host_has_not_heard_of_does_not_reach_its_server() {
    let mut report = Report::default();
    let host = ClusterFacts { status: None, ..cluster() }.into_host();
    host.connect("10.1.2.9", "app:80", |connection| examine_arrival(connection, &mut report));
    assert_says(report.cause, "where 10.1.2.9 is; overlay-agent does not answer", "cnm status");
}

#[test]
fn another_hosts_project_shows_in_its_containers_name() {
    for (remote, has_caveat) in [("papers-web-1", true), ("photos_web_2", false), ("old-web", false)] {
        let mut cluster = cluster();
        cluster.status.as_mut().unwrap().networks[0].endpoints[0].endpoint.names.insert(1, remote.into());
        let mut host = cluster.into_host();
        host.run("photos-web-1", &["shop"]).serve("photos", "web");
        let mut report = Report::default();
        host.connect("app", "web", |connection| {
            check_projects(connection, &[ip("10.1.0.3"), ip("10.1.2.2")], &mut report)
        });
        assert_eq!(report.caveats.len(), usize::from(has_caveat), "{remote}");
    }
}
