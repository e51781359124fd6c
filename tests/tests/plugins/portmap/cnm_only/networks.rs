//! Containers on several networks, and several containers with the same port.

use cnm_tests::{AddResult, Conf, Host, Outcome, Sandbox, UPLINK};

use crate::portmap::{mapping, network, portmap, strict, wait_for_outside};

/// Runs ADD of a network and of portmap for an interface of a sandbox.
fn attach_interface(host: &Host, network: &Conf, conf: &Conf, sandbox: &Sandbox, ifname: &str) -> (AddResult, Outcome) {
    let result = host.call("ADD", network, sandbox).ifname(ifname).run().result();
    let outcome = host.call("ADD", &conf.clone().prev_result(&result), sandbox).ifname(ifname).run();
    (result, outcome)
}

/// podman publishes the ports of a container on each of its networks.
#[test]
fn ports_of_a_container_on_two_networks_are_reachable_until_the_last_del() {
    for (isolated, backend) in [(false, "nftables"), (true, "nftables"), (false, "iptables")] {
        let host = Host::new();
        let outside = host.outside();
        // The host does not forward packets between an `internal` network and others.
        let web = network("web", 2);
        let db = if isolated { network("db", 3).with("internal", true) } else { network("db", 3) };
        let one = host.sandbox("one");
        let echo = one.echo();
        let ports = [mapping(8080, echo.port(), "tcp"), mapping(8080, echo.port(), "udp")];
        let (on_web, on_db) =
            (portmap(&web, &ports).with("backend", backend), portmap(&db, &ports).with("backend", backend));
        let (first, outcome) = attach_interface(&host, &web, &on_web, &one, "eth0");
        outcome.succeeds();
        let second = db.clone().without("isDefaultGateway").with("isGateway", true);
        let (second, outcome) = attach_interface(&host, &second, &on_db, &one, "eth1");
        outcome.succeeds();
        let (in_web, _) = host.attach(&web, "in-web");
        let (in_db, _) = host.attach(&db, "in-db");
        wait_for_outside(&one);
        wait_for_outside(&in_web);
        one.assert_reaches("fd00:1:3::1");
        if isolated {
            // An internal network has no default route.
            in_db.run("ip route add default via 10.1.3.1");
        } else {
            wait_for_outside(&in_db);
        }
        let assert_reachable = |when: &str, addresses: &[&str]| {
            for &server in addresses {
                for (client, name) in
                    [(&*outside, "outside"), (&*host, "host"), (&*in_web, "web"), (&*in_db, "db"), (&*one, "itself")]
                {
                    assert!(client.query_tcp((server, 8080)).is_some(), "{name} to {server} by TCP, {when}");
                    assert!(client.query_udp((server, 8080)).is_some(), "{name} to {server} by UDP, {when}");
                }
            }
            assert!(host.query_tcp(("127.0.0.1", 8080)).is_some(), "{when}");
        };
        assert_reachable("on both networks", if isolated { &UPLINK[..1] } else { &UPLINK });
        if isolated {
            continue;
        }
        // After the first network is disconnected, the ports lead to the address on the other.
        host.call("DEL", &on_web.prev_result(&first), &one).ifname("eth0").run().succeeds_silently();
        host.call("DEL", &web.clone().prev_result(&first), &one).ifname("eth0").run().succeeds_silently();
        one.run("ip route add default via 10.1.3.1");
        one.run("ip -6 route add default via fd00:1:3::1");
        wait_for_outside(&one);
        assert_reachable("on the second network", &UPLINK);
        host.call("DEL", &on_db.prev_result(&second), &one).ifname("eth1").run().succeeds_silently();
        assert_eq!(outside.query_tcp((UPLINK[0], 8080)), None);
        assert!(
            host.ruleset().elements().iter().all(|element| !element.contains("8080")),
            "{:?}",
            host.ruleset().elements()
        );
    }
}

#[test]
fn a_port_that_another_container_publishes_is_refused() {
    for (backend, owner) in [("nftables", "net: web, if: eth0, id: one"), ("iptables", "name: \"web\" id: \"one\"")] {
        assert_used_port_refused(backend, owner);
    }
}

fn assert_used_port_refused(backend: &str, owner: &str) {
    let host = Host::new();
    let outside = host.outside();
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    let (two, second) = host.attach(&web, "two");
    let echo = one.echo();
    host.add_chained(&portmap(&web, &[mapping(8080, echo.port(), "tcp")]).with("backend", backend), &one, &first)
        .succeeds();
    let before = host.snapshot();
    let mut on_localhost = mapping(8080, 80, "tcp");
    on_localhost["hostIP"] = "127.0.0.1".into();
    for ports in [vec![mapping(8080, 80, "tcp")], vec![mapping(9090, 80, "tcp"), on_localhost]] {
        let conf = strict(portmap(&web, &ports)).with("backend", backend);
        host.add_chained(&conf, &two, &second).fails_with(999, &["8080/tcp", owner]);
        host.assert_unchanged(&before);
        host.del(&conf.prev_result(&second), &two).succeeds_silently();
        host.assert_unchanged(&before);
    }
    assert!(outside.query_tcp((UPLINK[0], 8080)).is_some());
}

/// For example, kube-proxy redirects service addresses to containers. They must see the client's address.
#[test]
fn connections_that_other_programs_redirect_are_not_masqueraded() {
    let host = Host::new();
    let web = network("web", 2);
    // Otherwise the answers on the same bridge would not pass the host's NAT.
    host.run("sysctl -qw net.bridge.bridge-nf-call-iptables=1");
    let (one, first) = host.attach(&web, "one");
    let (two, second) = host.attach(&web, "two");
    let echo = one.echo();
    host.add_chained(&portmap(&web, &[mapping(80, echo.port(), "tcp")]), &one, &first).succeeds();
    let script = format!(
        "add table ip others\nadd chain ip others pre {{ type nat hook prerouting priority -101; }}\n\
         add rule ip others pre ip daddr 10.99.0.1 tcp dport 80 dnat to 10.1.2.2:{}\n",
        echo.port()
    );
    host.write_file("/run/others.nft", script);
    host.run("nft -f /run/others.nft");
    let own = second.addresses()[0].addr();
    assert_eq!(two.query_tcp(("10.99.0.1", 80)), Some(own));
    assert_eq!(two.query_tcp(("10.1.2.1", 80)), Some(first.gateway(0)), "the published port is masqueraded");
}
