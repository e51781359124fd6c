//! Ports on which no server listens.

use packet_trace::Delivery;

use super::*;

/// Returns the report of a probe that has found no socket in a container, or on the host.
fn refused(container: Option<&str>, destination: &str) -> Report {
    let delivery =
        Delivery { destination: destination.parse().unwrap(), netns: container.map(|name| format!("netns of {name}")) };
    Report { delivery: Some(delivery), ..Report::without_probe(Cause::new(CauseKind::Server, "no server listens")) }
}

impl Host {
    fn explain_at_container(&self, server: &str, to: &str) -> Option<Cause> {
        self.explain("app", to, &refused(Some(server), to))
    }

    pub(super) fn explain_at_host(&self, from: &str, to: &str) -> Option<Cause> {
        self.explain(from, to, &refused(None, to.trim_end_matches("/udp")))
    }
}

#[test]
fn a_containers_own_port_is_named() {
    let mut host = Host::with_app();
    host.run("db", &["shop"]).listen(5432).publish(5433, 5432);
    assert_says(host.explain_at_container("db", "10.1.0.3:5433"), "its port 5432 as 5433", "connect to 10.1.0.3:5432");
    assert_says(host.explain_at_container("db", "10.1.0.3:80"), "db listens on 5432", "connect to 10.1.0.3:5432");
}

#[test]
fn a_server_without_any_port_may_be_starting() {
    let mut host = Host::with_app();
    host.run("db", &["shop"]);
    assert_says(
        host.explain_at_container("db", "10.1.0.3:80"),
        "may still be starting",
        "see why with `docker logs db`",
    );
}

#[test]
fn an_address_may_have_passed_to_another_container() {
    let mut host = Host::with_app();
    host.run("worker", &["shop"]);
    host.run("web", &["shop"]).listen(80);
    assert_says(
        host.explain_at_container("worker", "10.1.0.3:80"),
        "web listens on that port",
        "only if you mean web: connect to web:80",
    );
}

#[test]
fn localhost_is_the_client_itself() {
    let mut host = Host::with_app();
    host.run("web", &["shop"]).listen(80).publish(8080, 80);
    host.inventory.host.sockets.0.entry(Protocol::Tcp).or_default().push(Listener::at("0.0.0.0:5000".parse().unwrap()));
    for to in ["127.0.0.1:80", "127.0.0.1:8080"] {
        assert_says(host.explain_at_container("app", to), "belongs to web", "connect to web:80");
    }
    assert_says(
        host.explain_at_container("app", "127.0.0.1:5000"),
        "the host has such a server",
        "connect to 10.1.0.1:5000",
    );
}

#[test]
fn a_port_is_published_only_at_the_address_that_was_tried() {
    let mut host = Host::with_app();
    host.run("web", &["shop"]).listen(80);
    assert_says(
        host.explain_at_host("host", "127.0.0.1:80"),
        "is not published",
        "create web again with `-p 127.0.0.1:80:80`",
    );
    assert_says(
        host.explain_at_host("192.0.2.66", "192.0.2.1:80"),
        "is not published",
        "create web again with `-p 192.0.2.1:80:80`",
    );
    assert!(host.explain_at_host("host", "127.0.0.1:81").is_none());
}

#[test]
fn the_two_numbers_of_a_published_port_are_told_apart() {
    let mut host = Host::with_app();
    host.run("db", &["shop"]).listen(5432).publish(8001, 5432);
    host.run("web", &["shop"]).listen(80).publish(80, 8080);
    assert_says(host.explain_at_host("host", "127.0.0.1:5432"), "its port 5432 as 8001", "connect to 127.0.0.1:8001");
    assert_says(
        host.explain_at_host("host", "127.0.0.1:8080"),
        "must come first",
        "create web again with `-p 8080:80`",
    );
}

#[test]
fn a_published_port_has_one_address_and_one_protocol() {
    let mut host = Host::with_app();
    host.run("web", &["shop"]).listen(80).publish(8080, 80).ports[0].host_address = Some(ip("192.0.2.1"));
    assert_says(host.explain_at_host("host", "127.0.0.1:8080"), "only on 192.0.2.1", "connect to 192.0.2.1:8080");
    assert_says(host.explain_at_host("app", "10.1.0.1:8080"), "only on 192.0.2.1", "connect to web:80");
    assert_says(host.explain_at_host("host", "192.0.2.1:8080/udp"), "only for TCP", "connect to 192.0.2.1:8080/tcp");
}

#[test]
fn a_stopped_publisher_is_named() {
    let mut host = Host::with_app();
    host.run("web", &["shop"]).publish(8080, 80).stop();
    assert_says(host.explain_at_host("host", "127.0.0.1:8080"), "but is not running", "docker start web");
}

#[test]
fn rootless_podman_cannot_see_the_hosts_servers() {
    let mut host = Host::with_app();
    host.inventory.host.is_rootless = true;
    assert_eq!(host.explain_at_host("host", "127.0.0.1:80").unwrap().kind, CauseKind::Unknown);
}
