//! Networks that are separate, closed, broken, or in the way.

use model::Route;

use super::*;
use crate::trace::causes::Difference;

#[test]
fn an_address_of_another_network_is_closed() {
    let mut host = Host::with_app();
    host.run("db", &["back"]);
    host.run("web", &["shop", "back"]);
    let report = Report::without_probe(dropped("FORWARD", Some("Docker"), None));
    assert_says(
        host.explain("app", "10.2.0.3:80", &report),
        "db is in the network back",
        "docker network connect back app",
    );
    assert_says(host.explain("app", "10.2.0.4:80", &report), "which app is not in", "connect to 10.1.0.4:80");
}

#[test]
fn a_container_without_a_way_out_gets_a_network_of_its_own() {
    let mut host = Host::with_app();
    host.network("back").is_internal = true;
    host.run("db", &["back"]);
    let remedy = "docker network create db-outside && docker network connect db-outside db";
    assert_says(
        host.explain("db", "192.0.2.66:80", &lost(CauseKind::Option, Fault::NoForwarding)),
        "the network back is internal",
        remedy,
    );
}

#[test]
fn docker_before_27_needs_more_than_the_option_for_ipv6() {
    let mut host = Host::with_app();
    for version in [26, 27] {
        host.inventory.docker_version = Some(version);
        let cause = host.explain("app", "[2001:db8::1]:80", &lost(CauseKind::Routing, Fault::MissingRoute));
        let remedy = cause.unwrap().advice.unwrap();
        assert!(remedy.contains("--ipv6"), "{remedy}");
        for part in ["--subnet fd", "ip6tables", "experimental"] {
            assert_eq!(remedy.contains(part), version == 26, "{remedy}");
        }
    }
}

#[test]
fn a_subnet_that_hides_a_route_is_replaced_by_a_free_one() {
    let mut host = Host::with_app();
    host.inventory.host.main_routes.push(Route { link: UPLINK, ..Route::new("10.0.0.0/8".parse().unwrap(), None) });
    host.facts.route_to_machine = Some(route("10.2.0.1/24", 2));
    let report = lost(CauseKind::Neighbour, Fault::NoNeighbour(ip("10.2.0.9")));
    let remedy = "create the network back again with `--subnet 192.168.200.0/24`, and keep all its other settings";
    assert_says(host.explain("app", "10.2.0.9:80", &report), "overlaps with 10.0.0.0/8 on eth0", remedy);
}

#[test]
fn only_a_default_drop_gets_an_accept_rule() {
    let mut host = Host::with_app();
    host.inventory.containers[0].attachments[0].lasting_addresses.push(ip("10.1.0.2"));
    let report = Report::without_probe(dropped("INPUT", None, Some("10.1.0.1:5000")));
    host.inventory.host.sockets.0.insert(Protocol::Tcp, vec![Listener::at("0.0.0.0:5000".parse().unwrap())]);
    let mut explicit = report.clone();
    explicit.cause.as_mut().unwrap().rule.as_mut().unwrap().refusal.kind = RefusalKind::Explicit;
    assert!(host.explain("app", "10.1.0.1:5000", &explicit).is_none());

    let remedy = "iptables -I INPUT -s 10.1.0.2 -d 10.1.0.1 -p tcp --dport 5000 -j ACCEPT\n  # to survive a reload \
                  or reboot, add the same rule to the rule file, usually /etc/iptables/rules.v4 or \
                  /etc/sysconfig/iptables";
    assert_says(host.explain("app", "10.1.0.1:5000", &report), "chain INPUT", remedy);
}

#[test]
fn no_rule_names_an_address_that_a_restart_changes() {
    let host = Host::with_app();
    let advise = |to| host.explain("app", to, &Report::without_probe(dropped("INPUT", Some("ufw"), Some(to))));
    let advice = advise("10.1.0.1:5000").unwrap().advice.unwrap();
    assert!(advice.starts_with("the address of app can change") && !advice.contains("10.1.0.2"), "{advice}");
    assert!(advice.ends_with("run: ufw allow from 10.1.0.0/24 to 10.1.0.1 port 5000 proto tcp"), "{advice}");
    assert_says(advise("10.1.0.1:53"), "chain INPUT", "ufw allow from 10.1.0.0/24 to 10.1.0.1 port 53 proto tcp");
}

#[test]
fn a_repair_is_advised_only_where_it_can_help() {
    let mut host = Host::with_app();
    let report = lost(CauseKind::Link, Fault::NoCarrier);
    assert!(host.explain("app", "192.0.2.66:80", &report).is_none());

    host.facts.differences.push(Difference { inode: Some(2), text: "no bridge".into(), remedy: "cnm repair".into() });
    assert_says(host.explain("app", "192.0.2.66:80", &report), "has been changed: no bridge", "cnm repair");
    assert!(host.explain("app", "192.0.2.66:80", &unanswered("192.0.2.66:80", None)).is_none());
}
