//! Names of this host's containers.

use super::*;
use crate::trace::causes::resolved_names::{check_addresses, check_projects};

#[test]
fn a_server_in_another_network_is_named() {
    let mut host = Host::with_app();
    host.run("db", &["back"]);
    assert_says(
        host.explain_name("db"),
        "db is in the network back, and app is in the network shop",
        "docker network connect back app",
    );
}

#[test]
fn a_stopped_server_is_started_unless_it_has_crashed() {
    let mut host = Host::with_app();
    host.run("db", &["shop"]).stop();
    host.run("cache", &["shop"]).stop().crash_status = Some(3);
    assert_says(host.explain_name("db"), "db is not running", "docker start db");
    assert_says(host.explain_name("cache"), "exited with status 3", "see why with `docker logs cache`");
}

#[test]
fn podmans_client_is_restarted_with_its_first_dns_server() {
    let mut host = Host::new(Engine::Podman, &["podman", "back"]);
    host.run("app", &["podman"]);
    host.run("db", &["back"]);
    assert_says(host.explain_name("db"), "network back", "podman network connect back app && podman restart app");

    host.inventory.containers[0].is_of_unit = true;
    assert_says(host.explain_name("db"), "network back", "start app and db in one network that has DNS");
}

#[test]
fn podmans_client_with_a_dns_server_keeps_running() {
    let mut host = Host::new(Engine::Podman, &["shop", "back"]);
    host.run("app", &["shop"]);
    host.run("db", &["back"]);
    assert_says(host.explain_name("db"), "network back", "podman network connect back app");
}

#[test]
fn an_internal_client_gains_no_way_out() {
    let mut host = Host::new(Engine::Docker, &["shop", "back"]);
    host.network("shop").is_internal = true;
    host.run("app", &["shop"]);
    host.run("db", &["back"]);
    assert_says(host.explain_name("db"), "network back", "docker network connect shop db");
}

#[test]
fn a_mistyped_name_or_domain_gets_a_suggestion() {
    let mut host = Host::with_app();
    host.run("web", &["shop"]);
    assert_says(host.explain_name("wbe"), "no container in the network shop", "if you mean web, use that name");
    assert_says(host.explain_name("web.back"), "not in one called back", "use the name web");
    assert!(host.explain_name("web.example").is_none());
}

#[test]
fn a_name_is_not_called_missing_while_an_engine_is_silent() {
    let mut host = Host::with_app();
    host.inventory.is_complete = false;
    assert!(host.explain_name("db").is_none());
}

#[test]
fn an_alias_counts_only_in_its_network() {
    let mut host = Host::with_app();
    host.run("db", &["shop", "back"]).attachments[1].aliases.push("postgres".into());
    assert_says(host.explain_name("postgres"), "only in the network back", "use the name db");
}

#[test]
fn containers_without_their_own_namespace_have_no_name() {
    let mut host = Host::with_app();
    host.run("db", &[]).uses_host_network = true;
    host.run("web", &["shop"]).netns_owner = Some("vpn".into());
    assert_says(host.explain_name("db:5432"), "db uses the host's network", "connect to 10.1.0.1:5432");
    assert_says(host.explain_name("web:80"), "uses the network of vpn", "connect to vpn:80");
}

#[test]
fn a_line_in_etc_hosts_hides_a_neighbour() {
    let mut host = Host::with_app();
    host.run("db", &["shop"]);
    let mut report = lost(CauseKind::Neighbour, Fault::NoNeighbour(ip("192.0.2.7")));
    host.connect("app", "db", |connection| check_addresses(connection, "/etc/hosts", &[ip("192.0.2.7")], &mut report));
    assert_says(report.cause, "is not the container db", "create app again without `--add-host` for db");
}

#[test]
fn a_name_that_leads_into_another_project_gets_a_caveat() {
    let mut host = Host::with_app();
    host.inventory.containers[0].serve("photos", "app");
    host.run("photos-redis-1", &["shop"]).serve("photos", "redis");
    host.run("papers-redis-1", &["shop"]).serve("papers", "redis");
    host.run("mail-smtp-1", &["shop"]).serve("mail", "smtp");
    let caveat = |name, addresses: &[IpAddr]| {
        let mut report = Report::default();
        host.connect("app", name, |connection| check_projects(connection, addresses, &mut report));
        report.caveats.concat()
    };
    assert!(caveat("redis", &[ip("10.1.0.3"), ip("10.1.0.4")]).contains("leads to photos-redis-1, papers-redis-1;"));
    assert!(caveat("redis", &[ip("10.1.0.4")]).ends_with("such as photos-redis-1"));
    assert_eq!(caveat("redis", &[ip("10.1.0.3")]), "");
    assert_eq!(caveat("smtp", &[ip("10.1.0.5")]), "");
}
