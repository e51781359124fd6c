//! Published ports in nftables.

use std::net::IpAddr;

use model::{
    AttachmentId, Backend, Firewall, Hairpin, Intent, PluginRules, Protocol, Publication, PublishedPort, SetMark,
};
use netfilter::HostFirewall;

use crate::namespace::{attachment, in_namespace, ruleset, run};

/// Parses a host port like `8080/tcp` or `10.0.0.1:53/udp`. The container's port is higher by 1000.
pub(crate) fn port(text: &str) -> PublishedPort {
    let (rest, protocol) = text.rsplit_once('/').unwrap();
    let (host, port) = rest.rsplit_once(':').map_or((None, rest), |(host, port)| (Some(host), port));
    let host = host.map(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().unwrap());
    let port: u16 = port.parse().unwrap();
    let protocol = match protocol {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        other => panic!("{other}"),
    };
    PublishedPort { protocol, host, port, target_port: port.wrapping_add(1000) }
}

pub(crate) fn publish(target: &str, device: &str, ports: &[&str]) -> Intent {
    Intent::Publish(Publication {
        target: target.parse().unwrap(),
        device: Some(device.into()),
        has_default_route: true,
        ports: ports.iter().map(|text| port(text)).collect(),
        masquerade: Hairpin::SameNetwork,
        backend: Backend::Nftables,
        conditions: Vec::new(),
        mark: SetMark::Bit(13),
        ingress: false,
        may_wait: false,
        has_forwarder: false,
        gives_way: false,
        confined_ports: Vec::new(),
    })
}

/// Returns the ruleset without published ports.
fn empty() -> String {
    let mut firewall = HostFirewall::new(linux::is_own_address);
    firewall.install(&attachment("first"), &[publish("10.1.2.200/24", "cni0", &["1/tcp"])]).unwrap();
    firewall.remove(PluginRules::Portmap, &attachment("first"), None).unwrap();
    ruleset()
}

#[test]
fn after_nft_has_loaded_its_own_listing_nothing_differs() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [
            publish("10.1.2.3/24", "cni0", &["8080/tcp", "192.0.2.1:53/udp", "9/sctp"]),
            publish("fd00:1::3/64", "cni0", &["8080/tcp", "192.0.2.1:53/udp"]),
        ];
        firewall.install(&attachment("c0ffee"), &intents).unwrap();
        let second = [publish("10.9.9.3/24", "cni9", &["8080/tcp"])];
        let elsewhere = AttachmentId::new("db", "c0ffee", "eth1");
        firewall.install(&elsewhere, &second).unwrap();
        let listed = ruleset();
        run("nft list ruleset >/run/listed.nft && nft flush ruleset && nft -f /run/listed.nft");
        assert_eq!(ruleset(), listed);
        // CHECK finds no difference, ADD changes nothing, and DEL deletes everything.
        assert_eq!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        assert_eq!(firewall.compare(&elsewhere, &second).unwrap(), Vec::<String>::new());
        firewall.install(&attachment("c0ffee"), &intents).unwrap();
        firewall.install(&elsewhere, &second).unwrap();
        assert_eq!(ruleset(), listed, "a second ADD changes nothing");
        firewall.remove(PluginRules::Portmap, &attachment("c0ffee"), None).unwrap();
        firewall.remove(PluginRules::Portmap, &elsewhere, None).unwrap();
        let left = ruleset();
        assert_eq!(left, empty());
        assert!(!left.contains("elements"), "{left}");
    });
}

/// Returns the elements of a set or map, without comments.
fn elements(set: &str) -> Vec<String> {
    let kind = if set.starts_with("hairpins") || set.starts_with("masqueraded") { "set" } else { "map" };
    let listed = run(&format!("nft list {kind} inet cnm {set}"));
    let Some((_, rest)) = listed.split_once("elements = { ") else { return Vec::new() };
    let (list, _) = rest.split_once(" }").unwrap();
    let strip = |element: &str| match element.split_once(" comment \"") {
        Some((key, rest)) => format!("{key}{}", rest.split_once('"').unwrap().1),
        None => element.to_owned(),
    };
    let mut elements: Vec<String> = list.split(",\n").map(|element| strip(element.trim())).collect();
    elements.sort();
    elements
}

/// podman publishes the ports of a container for each of its networks.
#[test]
fn another_attachment_of_the_container_gets_the_port() {
    in_namespace(|| {
        let empty = empty();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let networks = [("web", "10.1.2.3/24", "cni0"), ("db", "10.9.9.3/24", "cni9"), ("log", "10.8.8.3/24", "cni8")];
        let ports = ["8080/tcp", "192.0.2.1:8080/tcp"];
        for (network, target, device) in networks {
            firewall.install(&AttachmentId::new(network, "a", device), &[publish(target, device, &ports)]).unwrap();
        }
        assert_eq!(elements("ports4"), ["tcp . 8080 : 10.1.2.3 . 9080"]);
        assert_eq!(elements("host_ports4"), ["192.0.2.1 . tcp . 8080 : 10.1.2.3 . 9080"]);
        let near = ["\"cni8\" . tcp . 8080 : 10.8.8.3 . 9080", "\"cni9\" . tcp . 8080 : 10.9.9.3 . 9080"];
        assert_eq!(elements("interface_ports4"), near);
        assert_eq!(elements("hairpins4").len(), 3);
        firewall.remove(PluginRules::Portmap, &AttachmentId::new("web", "a", "cni0"), None).unwrap();
        assert_eq!(elements("ports4"), ["tcp . 8080 : 10.9.9.3 . 9080"]);
        assert_eq!(elements("host_ports4"), ["192.0.2.1 . tcp . 8080 : 10.9.9.3 . 9080"]);
        assert_eq!(elements("interface_ports4"), near[..1]);
        firewall.remove(PluginRules::Portmap, &AttachmentId::new("log", "a", "cni8"), None).unwrap();
        assert_eq!(elements("ports4"), ["tcp . 8080 : 10.9.9.3 . 9080"]);
        assert_eq!(elements("interface_ports4"), [""; 0]);
        firewall.remove(PluginRules::Portmap, &AttachmentId::new("db", "a", "cni9"), None).unwrap();
        assert_eq!(ruleset(), empty);
    });
}

#[test]
fn a_port_of_another_container_is_an_error_that_names_it() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall
            .install(&attachment("a"), &[publish("10.1.2.3/24", "cni0", &["8080/tcp", "192.0.2.1:53/udp"])])
            .unwrap();
        let before = ruleset();
        for (ports, refused) in [
            (&["7/tcp", "8080/tcp"][..], "8080/tcp"),
            (&["192.0.2.7:8080/tcp"], "192.0.2.7:8080/tcp"),
            (&["192.0.2.1:53/udp"], "192.0.2.1:53/udp"),
            (&["53/udp"], "53/udp"),
        ] {
            let error =
                firewall.install(&attachment("b"), &[publish("10.1.2.4/24", "cni0", ports)]).unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("publish port {refused} of the host: Address already in use")),
                "{error}"
            );
            assert!(error.contains("net: web, if: eth0, id: a"), "{error}");
            assert_eq!(ruleset(), before, "all or nothing");
        }
        // Another protocol, family or address of the host is free.
        let others = [
            publish("10.1.2.4/24", "cni0", &["8080/udp", "8080/sctp", "192.0.2.2:53/udp", "53/tcp"]),
            publish("fd00:1::4/64", "cni0", &["8080/tcp"]),
        ];
        firewall.install(&attachment("b"), &others).unwrap();
        firewall.remove(PluginRules::Portmap, &attachment("b"), None).unwrap();
        assert_eq!(ruleset(), before);
        firewall.remove(PluginRules::Portmap, &attachment("a"), None).unwrap();
        firewall.install(&attachment("b"), &[publish("10.1.2.4/24", "cni0", &["8080/tcp"])]).unwrap();
        assert_eq!(elements("ports4"), ["tcp . 8080 : 10.1.2.4 . 9080"]);
    });
}

/// After a crash, the runtime may call ADD again with other ports and another address.
#[test]
fn add_replaces_ports_that_were_not_deleted() {
    in_namespace(|| {
        let empty = empty();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &[publish("10.1.2.3/24", "cni0", &["80/tcp", "81/tcp"])]).unwrap();
        firewall.install(&attachment("a"), &[publish("10.1.2.9/24", "cni0", &["81/tcp", "82/tcp"])]).unwrap();
        assert_eq!(elements("ports4"), ["tcp . 81 : 10.1.2.9 . 1081", "tcp . 82 : 10.1.2.9 . 1082"]);
        assert_eq!(elements("published4").len(), 2);
        assert_eq!(elements("hairpins4").len(), 2);
        firewall.remove(PluginRules::Portmap, &attachment("a"), None).unwrap();
        assert_eq!(ruleset(), empty);
    });
}

/// The ports need several transactions. They are consecutive or have gaps, and each pair leads to one port of the
/// endpoint.
#[test]
fn a_thousand_ports_are_published_and_deleted() {
    for step in [1, 2] {
        in_namespace(move || {
            let empty = empty();
            let mut firewall = HostFirewall::new(linux::is_own_address);
            let intents = [many(step)];
            firewall.install(&attachment("a"), &intents).unwrap();
            assert_eq!((elements("ports4").len(), elements("hairpins4").len()), (1000, 500));
            assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap(), Vec::<String>::new());
            let once = ruleset();
            firewall.install(&attachment("a"), &intents).unwrap();
            assert_eq!(ruleset(), once);
            firewall.remove(PluginRules::Portmap, &attachment("a"), None).unwrap();
            assert_eq!(ruleset(), empty);
        });
    }
}

/// 1,000 host ports at a distance of `step`. Two of them lead to one port of the endpoint.
fn many(step: u16) -> Intent {
    let Intent::Publish(mut publication) = publish("10.1.2.3/24", "cni0", &[]) else { unreachable!() };
    let port = |number| PublishedPort {
        protocol: Protocol::Tcp,
        host: None,
        port: 1000 + number * step,
        target_port: 1000 + number / 2,
    };
    publication.ports = (0..1000).map(port).collect();
    Intent::Publish(publication)
}

/// A runtime may call DEL again while the first DEL still runs.
#[test]
fn two_dels_of_the_same_ports_at_once_leave_nothing() {
    in_namespace(|| {
        let empty = empty();
        HostFirewall::new(linux::is_own_address).install(&attachment("a"), &[many(1)]).unwrap();
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    HostFirewall::new(linux::is_own_address)
                        .remove(PluginRules::Portmap, &attachment("a"), None)
                        .unwrap()
                });
            }
        });
        assert_eq!(ruleset(), empty);
    });
}

#[test]
fn check_names_missing_elements_and_add_creates_them() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [publish("10.1.2.3/24", "cni0", &["8080/tcp", "53/udp"])];
        firewall.install(&attachment("a"), &intents).unwrap();
        let complete = ruleset();
        run("nft delete element inet cnm ports4 '{ tcp . 8080 }'");
        run("nft delete element inet cnm hairpins4 '{ cni0 . 10.1.2.3 . udp . 1053 }'");
        run("nft delete element inet cnm published4 '{ udp . 53 . 0x0 }'");
        assert_eq!(
            firewall.compare(&attachment("a"), &intents).unwrap(),
            [
                "port 53/udp of the host is not published to 10.1.2.3 port 1053",
                "element tcp . 8080 of map ports4 of table inet cnm is missing",
            ]
        );
        firewall.install(&attachment("a"), &intents).unwrap();
        assert_eq!(ruleset(), complete);
        run("nft flush map inet cnm publishers");
        assert_eq!(
            firewall.compare(&attachment("a"), &intents).unwrap(),
            [
                "published port 8080/tcp of the host is missing in the nftables map publishers of table inet cnm",
                "published port 53/udp of the host is missing in the nftables map publishers of table inet cnm"
            ]
        );
        firewall.install(&attachment("a"), &intents).unwrap();
        run("nft flush chain inet cnm publish-output");
        assert_eq!(
            firewall.compare(&attachment("a"), &intents).unwrap(),
            ["chain publish-output of table inet cnm has lost rules"]
        );
        firewall.install(&attachment("a"), &intents).unwrap();
        assert_eq!(ruleset(), complete, "ADD writes the rules again");
        for chain in ["publish", "publish-prerouting", "publish-postrouting", "publish-loopback-input"] {
            let last = format!("nft -a list chain inet cnm {chain} | sed -n 's/.* # handle //p' | tail -n 1");
            for command in [
                format!("nft flush chain inet cnm {chain}"),
                format!("nft delete rule inet cnm {chain} handle $({last})"),
            ] {
                run(&command);
                firewall.install(&attachment("a"), &intents).unwrap();
                assert_eq!(ruleset(), complete, "{command}");
            }
        }
        run("nft delete chain inet cnm publish-loopback-input");
        firewall.install(&attachment("a"), &intents).unwrap();
        assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap(), Vec::<String>::new());
        run("nft flush ruleset");
        assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap().len(), 12);
        firewall.install(&attachment("a"), &intents).unwrap();
        assert_eq!(ruleset(), complete);
        // DEL succeeds after another program has deleted some elements.
        run("nft flush map inet cnm ports4");
        firewall.remove(PluginRules::Portmap, &attachment("a"), None).unwrap();
        assert!(!ruleset().contains("elements"), "{}", ruleset());
    });
}

#[test]
fn check_names_a_port_that_leads_elsewhere() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [publish("10.1.2.3/24", "cni0", &["80/tcp"])];
        firewall.install(&attachment("a"), &intents).unwrap();
        run(
            "nft 'delete element inet cnm ports4 { tcp . 80 }; add element inet cnm ports4 { tcp . 80 : 10.1.2.9 . 80 }'",
        );
        let expected = ["element tcp . 80 of map ports4 of table inet cnm is 10.1.2.9 . 80, not 10.1.2.3 . 1080"];
        assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap(), expected);
        firewall.install(&attachment("a"), &intents).unwrap();
        assert_eq!(elements("ports4"), ["tcp . 80 : 10.1.2.3 . 1080"]);
    });
}

#[test]
fn gc_keeps_the_ports_of_valid_attachments_and_other_networks() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        for (network, container, at) in [("web", "a", 3), ("web", "b", 4), ("db", "a", 5)] {
            let port = format!("80{at}/tcp");
            let intents = [publish(&format!("10.1.2.{at}/24"), "cni0", &[&port])];
            firewall.install(&AttachmentId::new(network, container, "eth0"), &intents).unwrap();
        }
        firewall.remove_invalid(PluginRules::Portmap, "web", &[attachment("b")]).unwrap();
        assert_eq!(elements("ports4"), ["tcp . 804 : 10.1.2.4 . 1804", "tcp . 805 : 10.1.2.5 . 1805"]);
        firewall.remove_invalid(PluginRules::Portmap, "web", &[]).unwrap();
        firewall.remove_invalid(PluginRules::Firewall, "db", &[]).unwrap();
        assert_eq!(elements("ports4"), ["tcp . 805 : 10.1.2.5 . 1805"]);
    });
}

/// Neither does ADD without ports.
#[test]
fn del_and_gc_create_no_tables() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.remove(PluginRules::Portmap, &attachment("a"), None).unwrap();
        firewall.remove_invalid(PluginRules::Portmap, "web", &[]).unwrap();
        firewall.install(&attachment("a"), &[publish("10.1.2.3/24", "cni0", &["[::]:80/tcp"])]).unwrap();
        assert_eq!(ruleset(), "");
    });
}

/// Each thread has a socket of its own, as processes do.
#[test]
fn concurrent_adds_and_dels_leave_nothing() {
    in_namespace(|| {
        let empty = empty();
        std::thread::scope(|scope| {
            for number in 0..8u16 {
                scope.spawn(move || {
                    for round in 0..12 {
                        let mut firewall = HostFirewall::new(linux::is_own_address);
                        let me = AttachmentId::new(
                            format!("net{}", number % 3),
                            format!("c{}", number / 2),
                            format!("eth{number}"),
                        );
                        // Two threads each are attachments of one container with the same ports.
                        let ports = [format!("{}/tcp", 100 + number / 2), format!("{}/udp", 100 + number / 2)];
                        let ports: Vec<&str> = ports.iter().map(String::as_str).collect();
                        let intents = [publish(&format!("10.1.{number}.3/24"), &format!("cni{number}"), &ports)];
                        firewall.install(&me, &intents).unwrap();
                        assert_eq!(
                            firewall.compare(&me, &intents).unwrap(),
                            Vec::<String>::new(),
                            "{number} in round {round}"
                        );
                        firewall.remove(PluginRules::Portmap, &me, None).unwrap();
                    }
                });
            }
        });
        assert_eq!(ruleset(), empty);
    });
}
