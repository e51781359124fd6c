//! CHECK, GC, STATUS, and all versions of the CNI specification.

use cnm_tests::Host;

use crate::portmap::{mapping, network, portmap};

#[test]
fn check_names_missing_objects_and_add_restores_them() {
    for (backend, damage, words) in [
        ("nftables", "nft delete element inet cnm ports4 { tcp . 8080 }", "tcp . 8080 of map ports4"),
        ("nftables", "nft delete table inet cnm", "8080/tcp"),
        ("iptables", "iptables -t nat -F CNI-HOSTPORT-DNAT", "--dports 8080"),
        ("iptables", "iptables -t raw -F PREROUTING", "127.0.0.0/8"),
        ("iptables", "ip6tables -t nat -F OUTPUT", "OUTPUT"),
        ("nftables", "sysctl -qw net.ipv4.conf.br-web.route_localnet=0", "route_localnet"),
    ] {
        let host = Host::new();
        let web = network("web", 2).without("ipMasq");
        let (one, first) = host.attach(&web, "one");
        let conf = portmap(&web, &[mapping(8080, 80, "tcp"), mapping(53, 53, "udp")]).with("backend", backend);
        let conf = conf.prev_result(&first);
        host.add(&conf, &one).succeeds();
        host.check(&conf, &one).succeeds_silently();
        // CHECK ignores rules of other programs.
        host.run("iptables -t nat -A PREROUTING -p tcp --dport 9 -j ACCEPT");
        host.check(&conf, &one).succeeds_silently();
        host.run(damage);
        host.check(&conf, &one).fails_with(100, &[words]);
        host.add(&conf, &one).succeeds();
        host.check(&conf, &one).succeeds_silently();
    }
}

#[test]
fn check_finds_missing_rules_in_shared_chains() {
    let host = Host::new();
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    let conf = portmap(&web, &[mapping(8080, 80, "tcp")]).with("backend", "nftables").prev_result(&first);
    host.add(&conf, &one).succeeds();
    host.run("nft flush chain inet cnm publish-output");
    host.check(&conf, &one).fails_with(100, &["publish-output", "lost rules"]);
}

#[test]
fn status_fails_if_the_backend_is_not_available() {
    let host = Host::new();
    let conf = portmap(&network("web", 2), &[]).version("1.1.0");
    for backend in ["nftables", "iptables"] {
        host.status(&conf.clone().with("backend", backend)).succeeds_silently();
    }
    host.status(&conf.clone()).succeeds_silently();
    host.status(&conf.with("backend", "pf")).fails_with(7, &["pf"]);
    assert_eq!(host.run("nft list ruleset"), "", "STATUS creates nothing");
}

#[test]
fn all_versions_are_supported() {
    for version in ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"] {
        let host = Host::new();
        let web = network("web", 2).version(version);
        let (one, first) = host.attach(&web, "one");
        let echo = one.echo();
        let conf = portmap(&web, &[mapping(8080, echo.port(), "tcp")]).version(version);
        assert_eq!(host.add_chained(&conf, &one, &first).result(), first, "{version}");
        assert!(host.query_tcp(("127.0.0.1", 8080)).is_some(), "{version}: by the bridge's route_localnet");
        assert!(one.query_tcp(("10.1.2.1", 8080)).is_some(), "{version}");
        host.del(&conf, &one).succeeds_silently();
        assert!(one.query_tcp(("10.1.2.1", 8080)).is_none(), "{version}");
    }
}
