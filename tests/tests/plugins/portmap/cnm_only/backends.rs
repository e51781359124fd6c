//! The backends nftables and iptables.

use cnm_tests::{Conf, Host, Plugins, UPLINK};
use serde_json::json;

use crate::portmap::{mapping, network, portmap, smoke, wait_for_outside};

fn with_iptables(conf: Conf) -> Conf {
    conf.with("backend", "iptables")
}

#[test]
fn with_legacy_iptables_published_ports_are_reachable_from_everywhere() {
    let host = Host::new();
    host.use_legacy_iptables();
    smoke::assert_reachable_from_everywhere(&host, false, &with_iptables);
    assert!(host.run("iptables-legacy-save -t nat").contains("CNI-HOSTPORT-DNAT"));
    assert!(!host.ruleset().objects.keys().any(|key| key.contains("CNI-")), "{:?}", host.ruleset());
}

#[test]
fn snat_can_be_disabled_with_iptables() {
    smoke::assert_without_snat(&with_iptables);
}

/// A machine can send packets to 127.0.0.1 over the network. Without a rule against it, they would be redirected before
/// the kernel drops them.
#[test]
fn ports_on_127_0_0_1_are_not_reachable_from_other_machines() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let outside = host.outside();
        let web = network("web", 2);
        let (one, first) = host.attach(&web, "one");
        let (two, _) = host.attach(&web, "two");
        wait_for_outside(&one);
        let (echo, own) = (one.echo(), host.echo());
        let mut local = mapping(8080, echo.port(), "tcp");
        local["hostIP"] = "127.0.0.1".into();
        let conf = portmap(&web, &[local, mapping(9090, echo.port(), "tcp")]).with("backend", backend);
        host.add_chained(&conf, &one, &first).succeeds();
        assert!(host.query_tcp(("127.0.0.1", 8080)).is_some(), "{backend}");
        assert_eq!(outside.query_tcp((UPLINK[0], 8080)), None, "{backend}");
        for (neighbour, gateway, name) in [(&outside, UPLINK[0], "outside"), (&two, "10.1.2.1", "a container")] {
            neighbour.run("ip addr flush dev lo");
            neighbour.run("ip route flush table local dev lo");
            neighbour.run("sysctl -qw net.ipv4.conf.all.route_localnet=1");
            neighbour.run(&format!("ip route add 127.0.0.0/8 via {gateway} dev eth0"));
            for port in [8080, own.port()] {
                assert_eq!(neighbour.query_tcp(("127.0.0.1", port)), None, "from {name}, {backend}");
            }
        }
        // Another program's redirection comes first.
        host.run(&format!(
            "iptables -t nat -I PREROUTING -p tcp --dport 7070 -j DNAT --to {}:{}",
            first.ip(),
            echo.port()
        ));
        assert_eq!(outside.query_tcp(("127.0.0.1", 7070)), None, "{backend}");
        // Check the test: without cnm's rule the packets arrive.
        match backend {
            "nftables" => host.run(
                "nft flush chain inet cnm publish-loopback-input ; flush chain inet cnm publish-loopback-prerouting",
            ),
            _ => host.run("iptables -t raw -F PREROUTING"),
        };
        assert!(outside.query_tcp(("127.0.0.1", 8080)).is_some(), "{backend}: without the rule");
        assert!(two.query_tcp(("127.0.0.1", own.port())).is_some(), "{backend}: without the rule");
    }
}

/// DEL works with a changed or invalid configuration, and without prevResult, runtimeConfig and namespace.
#[test]
fn del_needs_only_the_container_id_and_the_interface() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let web = network("web", 2);
        let (zero, attached) = host.attach(&web, "zero");
        let first_port = portmap(&web, &[mapping(1, 1, "tcp")]).with("backend", backend);
        host.add_chained(&first_port, &zero, &attached).succeeds();
        host.del(&first_port, &zero).succeeds_silently();
        let (one, first) = host.attach(&web, "one");
        let before = host.snapshot();
        let ports = [mapping(8080, 80, "tcp"), mapping(53, 53, "udp"), mapping(9, 9, "sctp")];
        let conf = portmap(&web, &ports).with("backend", backend);
        host.add_chained(&conf, &one, &first).succeeds();
        assert!(before.compare(&host.snapshot()).is_err(), "{backend}: ADD has created rules");
        // The other backend, and a configuration that ADD would refuse.
        let other = if backend == "nftables" { "iptables" } else { "pf" };
        let bare = portmap(&web, &[mapping(70, 0, "icmp")]).with("backend", other).with("markMasqBit", 99);
        for conf in [bare.clone(), bare.without("runtimeConfig")] {
            host.call_plugin("portmap", "DEL").conf(&conf).container("one").ifname("eth0").run().succeeds_silently();
            host.assert_unchanged(&before);
        }
    }
}

#[test]
fn del_and_gc_remove_rules_of_the_reference_plugin() {
    for command in ["DEL", "GC"] {
        let host = Host::new();
        let web = network("web", 2);
        let (one, first) = host.attach(&web, "one");
        let conf = portmap(&web, &[mapping(8080, 80, "tcp"), mapping(53, 53, "udp")]);
        let with_result = conf.clone().prev_result(&first);
        host.call("ADD", &with_result, &one).with_plugins(&Plugins::reference()).run().succeeds();
        let rules = |host: &Host| host.run("iptables-save -t nat") + &host.run("ip6tables-save -t nat");
        let count = rules(&host).matches("CNI-DN-").count();
        assert!(count > 0);
        host.check(&with_result, &one).succeeds_silently();
        if command == "DEL" {
            host.call_plugin("portmap", "DEL").conf(&conf).container("one").ifname("eth0").run().succeeds_silently();
        } else {
            let gc = |keep: &[(&str, &str)]| {
                host.gc(&conf.clone().version("1.1.0").valid_attachments(keep)).succeeds_silently();
            };
            gc(&[("one", "eth0")]);
            assert_eq!(rules(&host).matches("CNI-DN-").count(), count, "rules of valid attachments are kept");
            gc(&[]);
        }
        assert_eq!(rules(&host).matches("CNI-DN-").count(), 0, "{}", rules(&host));
    }
}

/// Newer reference plugins, which Debian does not have, write these nftables rules.
#[test]
fn del_removes_nftables_rules_of_newer_reference_plugins() {
    let host = Host::new();
    let web = network("web", 2);
    let rules = |id: &str| {
        format!(
            "add rule ip cni_hostport hostports tcp dport 8080 dnat to 10.1.2.2:80 comment \"{id}\"\n\
             add rule ip cni_hostport masquerading ip saddr 10.1.2.2 ip daddr 10.1.2.2 masquerade comment \"{id}\"\n"
        )
    };
    let script = "add table ip cni_hostport { comment \"CNI portmap plugin\"; }\n\
                  add chain ip cni_hostport hostports\n\
                  add chain ip cni_hostport hostip_hostports\n\
                  add chain ip cni_hostport masquerading { type nat hook postrouting priority 100; }\n";
    host.write_file("/run/reference.nft", format!("{script}{}{}", rules("one"), rules("two")));
    host.run("nft -f /run/reference.nft");
    host.call_plugin("portmap", "DEL")
        .conf(&portmap(&web, &[]))
        .container("one")
        .ifname("eth0")
        .run()
        .succeeds_silently();
    let left = host.run("nft list ruleset");
    assert_eq!((left.matches("\"one\"").count(), left.matches("\"two\"").count()), (0, 2), "{left}");
}

/// The syntax of `conditionsV4`, nftables or iptables, decides about the backend.
#[test]
fn conditions_can_be_written_for_nftables_or_iptables() {
    for conditions in [json!(["ip", "saddr", "!=", "198.51.100.0/24"]), json!(["!", "-s", "198.51.100.0/24"])] {
        let host = Host::new();
        let outside = host.outside();
        let web = network("web", 2);
        let (one, first) = host.attach(&web, "one");
        let (two, second) = host.attach(&web, "two");
        wait_for_outside(&one);
        let echo = one.echo();
        let before = host.ruleset().elements();
        let conf = portmap(&web, &[mapping(8080, echo.port(), "tcp")]).with("conditionsV4", conditions.clone());
        host.add_chained(&conf, &one, &first).succeeds();
        host.check(&conf.clone().prev_result(&first), &one).succeeds_silently();
        assert_eq!(outside.query_tcp((UPLINK[0], 8080)), None, "{conditions}");
        assert!(outside.query_tcp((UPLINK[1], 8080)).is_some(), "{conditions}: there is none for IPv6");
        assert!(two.query_tcp(("10.1.2.1", 8080)).is_some(), "{conditions}");
        assert!(one.query_tcp(("10.1.2.1", 8080)).is_some(), "{conditions}");
        let wrong = portmap(&web, &[mapping(8081, 80, "tcp")]).with("conditionsV4", json!([conditions[0], "nonsense"]));
        host.add_chained(&wrong, &two, &second).fails_with(999, &["nonsense"]);
        host.del(&conf, &one).succeeds_silently();
        assert_eq!(two.query_tcp(("10.1.2.1", 8080)), None, "{conditions}");
        assert_eq!(host.ruleset().elements(), before);
        assert!(host.ruleset().mentions("id: one").iter().all(|line| !line.contains("8080")));
    }
}

/// The rules may have been created when `iptables` was the legacy variant.
#[test]
fn del_and_gc_remove_rules_in_legacy_iptables() {
    for command in ["DEL", "GC"] {
        let host = Host::new();
        let web = network("web", 2);
        let (one, first) = host.attach(&web, "one");
        let conf = portmap(&web, &[mapping(8080, 80, "tcp"), mapping(53, 53, "udp")]).with("backend", "iptables");
        host.add_chained(&conf, &one, &first).succeeds();
        for family in ["iptables", "ip6tables"] {
            let saved = host.run(&format!("{family}-save -t nat"));
            host.write_file("/run/saved", saved);
            host.run(&format!("{family}-legacy-restore --noflush /run/saved"));
        }
        let count = |variant: &str| {
            ["iptables", "ip6tables"]
                .map(|family| host.run(&format!("{family}{variant}-save -t nat")).matches("CNI-DN-").count())
        };
        assert!(count("-legacy").iter().all(|count| *count > 0));
        if command == "DEL" {
            host.call_plugin("portmap", "DEL").conf(&conf).container("one").ifname("eth0").run().succeeds_silently();
        } else {
            host.gc(&conf.clone().version("1.1.0").valid_attachments(&[])).succeeds_silently();
        }
        for variant in ["-legacy", "-nft"] {
            assert_eq!(count(variant), [0, 0], "{command}, {variant}");
        }
    }
}
