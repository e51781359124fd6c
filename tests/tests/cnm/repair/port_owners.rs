//! A host port that several containers publish keeps its owner through a flush.

use cnm_tests::Sandbox;

use super::pod::{BACKENDS, FLUSH, Pod, host_with};
use super::{PUBLISHED, connect};

/// Whether `container` gets the connections to a host port. No other container may have a server.
fn owns(container: &Sandbox, port: u16, outside: &Sandbox) -> bool {
    let _server = container.echo_on(80);
    outside.query_tcp((PUBLISHED, port)).is_some()
}

#[test]
fn a_start_between_a_flush_and_the_repair_takes_no_port() {
    for backend in BACKENDS {
        let host = host_with(backend);
        let outside = host.outside();
        let owner = connect(&host, "owner", 8080);
        let _other = connect(&host, "other", 8081);
        host.run(FLUSH);

        // The first start creates the table again.
        let _first = connect(&host, "first", 8082);
        let [_refused, waiting] = ["refused", "waiting"].map(|name| host.sandbox(name));
        host.assert_refuses("connect web refused -p 8080:80", "is published by another container");
        Pod::add(&host, "back", "waiting", &[8080, 8090]);
        assert!(owns(&waiting, 8090, &outside) && !owns(&waiting, 8080, &outside), "{backend}");

        host.cnm("repair");
        assert!(owns(&owner, 8080, &outside), "{backend}");
        host.cnm("disconnect web owner");
        assert!(owns(&waiting, 8080, &outside), "{backend}");
    }
}

#[test]
fn a_port_passes_on_after_a_flush_without_a_repair() {
    // Without masquerading, `portmap` is the first plugin that needs cnm's table.
    for (backend, masquerades) in BACKENDS.into_iter().flat_map(|backend| [(backend, true), (backend, false)]) {
        let host = host_with(backend);
        let network = host.read_file("/run/conf/web.conflist").unwrap();
        assert!(network.contains(r#""ipMasq":true"#), "{network}");
        host.write_file(
            "/run/conf/web.conflist",
            network.replace(r#""ipMasq":true"#, &format!(r#""ipMasq":{masquerades}"#)),
        );
        let outside = host.outside();
        let [_old, second, third] = ["old", "second", "third"].map(|name| host.sandbox(name));
        let old_pod = Pod::add(&host, "web", "old", &[8080]);
        host.run(FLUSH);
        let second_pod = Pod::add(&host, "web", "second", &[8080, 8090]);
        Pod::add(&host, "web", "third", &[8080]);

        old_pod.delete();
        assert!(owns(&second, 8080, &outside) && owns(&second, 8090, &outside), "{backend}");
        second_pod.delete();
        assert!(owns(&third, 8080, &outside), "{backend}");
    }
}

#[test]
fn a_port_does_not_pass_on_to_a_container_that_has_lost_its_rules() {
    let host = host_with("nftables");
    let outside = host.outside();
    let [_old, second, _other] = ["old", "second", "other"].map(|name| host.sandbox(name));
    let old_pod = Pod::add(&host, "web", "old", &[8080]);
    host.run(FLUSH);
    Pod::add(&host, "web", "second", &[8080]);
    host.run(FLUSH);
    Pod::add(&host, "back", "other", &[8081]);

    old_pod.delete();
    assert!(!owns(&second, 8080, &outside));
    host.cnm("repair");
    assert!(owns(&second, 8080, &outside));
}

#[test]
fn a_container_keeps_its_port_after_it_has_left_its_first_network() {
    let host = host_with("nftables");
    let outside = host.outside();
    let [owner, _waiting] = ["owner", "waiting"].map(|name| host.sandbox(name));
    let first = Pod::add(&host, "web", "owner", &[8080]);
    Pod::add(&host, "web", "waiting", &[8080]);
    Pod::add(&host, "back", "owner", &[8080]);
    first.delete();

    for command in ["repair", "repair web", "repair back"] {
        host.run(FLUSH);
        host.cnm(command);
        host.cnm("repair");
        assert!(owns(&owner, 8080, &outside), "{command}");
    }
}

#[test]
fn a_second_network_gives_no_claim_to_a_further_port() {
    let host = host_with("nftables");
    let outside = host.outside();
    let [_older, owner] = ["older", "owner"].map(|name| host.sandbox(name));
    Pod::add(&host, "web", "older", &[8080]);
    Pod::add(&host, "web", "owner", &[9090]);
    Pod::add(&host, "back", "older", &[8080, 9090]);

    host.run(FLUSH);
    host.cnm("repair");
    assert!(owns(&owner, 9090, &outside));
}

#[test]
fn a_port_keeps_its_owner_if_only_the_plugins_can_restore_it() {
    let host = host_with("nftables");
    let outside = host.outside();
    // The waiting container is listed first.
    let [owner, _waiting] = ["b", "a"].map(|name| host.sandbox(name));
    Pod::add(&host, "web", "b", &[8080]);
    Pod::add(&host, "web", "a", &[8080]);

    host.write_file("/etc/cni/cnm-firewall.json", "{");
    host.run(FLUSH);
    assert!(host.cnm_error("repair").contains("cnm-firewall.json"));
    host.run("rm /etc/cni/cnm-firewall.json");
    host.cnm("repair");
    assert!(owns(&owner, 8080, &outside));
}
