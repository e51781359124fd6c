//! Plans for published ports, applied to a simple iptables.

use model::{AttachmentId, Backend, Hairpin, Protocol, PublishedPort, SetMark};

use super::chains::NO_DEFAULT_ROUTE;
use super::*;

/// The rules that Debian's reference plugin creates for the same configuration.
const REFERENCE: &str = r#"*nat
:PREROUTING ACCEPT [0:0]
:CNI-DN-6fa081a84f4feb16e3c81 - [0:0]
:CNI-HOSTPORT-DNAT - [0:0]
:CNI-HOSTPORT-MASQ - [0:0]
:CNI-HOSTPORT-SETMARK - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT
-A OUTPUT -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT
-A POSTROUTING -m comment --comment "CNI portfwd requiring masquerade" -j CNI-HOSTPORT-MASQ
-A CNI-DN-6fa081a84f4feb16e3c81 -s 10.1.2.0/24 -p tcp -m tcp --dport 8080 -j CNI-HOSTPORT-SETMARK
-A CNI-DN-6fa081a84f4feb16e3c81 -s 127.0.0.1/32 -p tcp -m tcp --dport 8080 -j CNI-HOSTPORT-SETMARK
-A CNI-DN-6fa081a84f4feb16e3c81 -p tcp -m tcp --dport 8080 -j DNAT --to-destination 10.1.2.2:80
-A CNI-DN-6fa081a84f4feb16e3c81 -s 10.1.2.0/24 -d 192.0.2.1/32 -p udp -m udp --dport 53 -j CNI-HOSTPORT-SETMARK
-A CNI-DN-6fa081a84f4feb16e3c81 -s 127.0.0.1/32 -d 192.0.2.1/32 -p udp -m udp --dport 53 -j CNI-HOSTPORT-SETMARK
-A CNI-DN-6fa081a84f4feb16e3c81 -d 192.0.2.1/32 -p udp -m udp --dport 53 -j DNAT --to-destination 10.1.2.2:53
-A CNI-HOSTPORT-DNAT -p sctp -m comment --comment "dnat name: \"web\" id: \"c0ffee\"" -m multiport --dports 9 -j CNI-DN-6fa081a84f4feb16e3c81
-A CNI-HOSTPORT-DNAT -p tcp -m comment --comment "dnat name: \"web\" id: \"c0ffee\"" -m multiport --dports 8080 -j CNI-DN-6fa081a84f4feb16e3c81
-A CNI-HOSTPORT-DNAT -p udp -m comment --comment "dnat name: \"web\" id: \"c0ffee\"" -m multiport --dports 53 -j CNI-DN-6fa081a84f4feb16e3c81
-A CNI-HOSTPORT-MASQ -m mark --mark 0x2000/0x2000 -j MASQUERADE
-A CNI-HOSTPORT-SETMARK -m comment --comment "CNI portfwd masquerade mark" -j MARK --set-xmark 0x2000/0x2000
COMMIT
"#;

fn port(protocol: Protocol, host: Option<&str>, port: u16, target_port: u16) -> PublishedPort {
    PublishedPort { protocol, host: host.map(|host| host.parse().unwrap()), port, target_port }
}

fn publication(target: &str) -> Publication {
    Publication {
        target: target.parse().unwrap(),
        device: Some("cni0".into()),
        has_default_route: true,
        ports: vec![
            port(Protocol::Tcp, None, 8080, 80),
            port(Protocol::Udp, Some("192.0.2.1"), 53, 53),
            port(Protocol::Sctp, Some("::"), 9, 9),
        ],
        masquerade: Hairpin::SameNetwork,
        backend: Backend::Iptables,
        conditions: Vec::new(),
        mark: SetMark::Bit(13),
        ingress: false,
        may_wait: false,
        has_forwarder: false,
        gives_way: false,
        confined_ports: Vec::new(),
    }
}

/// Publishes ports. Fails if another container has one of them.
fn publish(tables: &mut Tables<'_>, attachment: &AttachmentId, publication: &Publication) -> Result<(), KernelError> {
    let mut interfaces = Interfaces::new(&attachment.network, || Ok(Vec::new()));
    let (changes, _) = Planner::new(attachment, publication).install(tables, &mut interfaces, Occasion::Add)?;
    tables.apply(changes);
    Ok(())
}

/// Returns all rules of a table in the form of `iptables-save`, sorted.
fn listing(tables: &mut Tables<'_>, table: &'static str) -> Vec<String> {
    let rules = tables.all_rules(table, &|_| true).unwrap();
    let mut texts: Vec<String> = rules.iter().map(|listed| format!("-A {}{}", listed.chain, listed.rule)).collect();
    texts.sort();
    texts
}

#[test]
fn rules_are_those_of_the_reference() {
    let (attachment, publication) = (AttachmentId::new("web", "c0ffee", "eth0"), publication("10.1.2.2/24"));
    let planner = Planner::new(&attachment, &publication);
    let (mut theirs, mut ours) = (Tables::parse(REFERENCE), Tables::parse(""));
    publish(&mut ours, &attachment, &publication).unwrap();
    let (added, same): (Vec<_>, Vec<_>) = listing(&mut ours, NAT).into_iter().partition(|rule| rule.contains("RETURN"));
    assert_eq!(same, listing(&mut theirs, NAT));
    assert_eq!(added.len(), 1, "{added:?}");
    assert_eq!(listing(&mut ours, RAW).len(), 2);
    let missing = planner.missing(&mut theirs).unwrap();
    assert!(missing.len() == 2 && missing.iter().all(|one| one.table == RAW), "{missing:?}");
    assert_eq!(planner.missing(&mut ours).unwrap(), []);
    let before = listing(&mut ours, NAT);
    publish(&mut ours, &attachment, &publication).unwrap();
    assert_eq!(listing(&mut ours, NAT), before);
    assert_eq!(list_containers(&mut theirs, "web").unwrap(), HashSet::from([AttachmentId::new("web", "c0ffee", "")]));
    assert_eq!(list_containers(&mut theirs, "db").unwrap(), HashSet::new());
}

#[test]
fn ports_are_deleted_by_names_alone() {
    let mut tables = Tables::parse(REFERENCE);
    let mut deleted = Vec::new();
    assert_eq!(
        plan_deletion(&mut tables, &AttachmentId::new("web", "other", "eth0"), &Selection::ALL, &mut deleted).unwrap(),
        []
    );
    let changes =
        plan_deletion(&mut tables, &AttachmentId::new("web", "c0ffee", "eth7"), &Selection::ALL, &mut deleted).unwrap();
    tables.apply(changes);
    assert_eq!(tables.texts(NAT, HOSTPORT_DNAT), Vec::<String>::new());
    assert!(!tables.has_chain(NAT, "CNI-DN-6fa081a84f4feb16e3c81").unwrap());
    let targets: Vec<_> = deleted.iter().map(|one| (one.port, one.target.port())).collect();
    assert_eq!(targets, [(8080, 80), (53, 53)]);
}

/// Reference plugins before 0.7 created a second chain for each container.
#[test]
fn the_chains_of_old_reference_plugins_are_deleted() {
    let old = "*nat\n:CNI-SN-6fa081a84f4feb16e3c81 - [0:0]\n:CNI-HOSTPORT-SNAT - [0:0]\n\
               -A CNI-HOSTPORT-SNAT -s 127.0.0.1/32 -d 10.1.2.2/32 -j CNI-SN-6fa081a84f4feb16e3c81\n\
               -A CNI-SN-6fa081a84f4feb16e3c81 -p tcp -m tcp --dport 80 -j MASQUERADE\nCOMMIT\n";
    let mut tables = Tables::parse(old);
    let changes =
        plan_deletion(&mut tables, &AttachmentId::new("web", "c0ffee", "eth0"), &Selection::ALL, &mut Vec::new())
            .unwrap();
    tables.apply(changes);
    assert_eq!(listing(&mut tables, NAT), Vec::<String>::new());
    assert!(!tables.has_chain(NAT, "CNI-SN-6fa081a84f4feb16e3c81").unwrap());
}

#[test]
fn a_port_of_another_container_is_refused() {
    let mut tables = Tables::parse(REFERENCE);
    let publication = publication("10.9.9.2/24");
    let other = AttachmentId::new("db", "other", "eth0");
    let error = publish(&mut tables, &other, &publication).unwrap_err().to_string();
    assert!(error.contains("port 8080/tcp") && error.contains(r#"name: "web" id: "c0ffee""#), "{error}");
    // A port that is published at all addresses conflicts with the same port at one address.
    for ports in [port(Protocol::Tcp, Some("192.0.2.7"), 8080, 80), port(Protocol::Udp, None, 53, 53)] {
        let error =
            publish(&mut tables, &other, &Publication { ports: vec![ports], ..publication.clone() }).unwrap_err();
        assert!(error.to_string().contains("is published by another container"), "{error}");
    }
    // At another address of the host, the port is free.
    let elsewhere = Publication { ports: vec![port(Protocol::Udp, Some("192.0.2.2"), 53, 53)], ..publication.clone() };
    publish(&mut tables, &other, &elsewhere).unwrap();
    // Conditions may keep the two containers apart.
    let conditional = Publication { conditions: ["!", "-s", "10.0.0.0/8"].map(str::to_owned).to_vec(), ..publication };
    publish(&mut tables, &other, &conditional).unwrap();
    let jumps = tables.texts(NAT, HOSTPORT_DNAT);
    assert!(jumps.iter().any(|rule| rule.contains("--dports 8080 ! -s 10.0.0.0/8 -j CNI-DN-")), "{jumps:?}");
}

#[test]
fn a_port_is_free_if_the_other_container_has_it_only_under_conditions() {
    for condition in ["-i eth7", "-m limit --limit 5/sec"] {
        let mut tables = Tables::parse("");
        publish(&mut tables, &AttachmentId::new("web", "c0ffee", "eth0"), &publication("10.1.2.2/24")).unwrap();
        let saved = listing(&mut tables, NAT).join("\n").replace("-m multiport", &format!("{condition} -m multiport"));
        let mut tables = Tables::parse(Box::leak(format!("*nat\n{saved}\nCOMMIT\n").into_boxed_str()));
        publish(&mut tables, &AttachmentId::new("db", "other", "eth0"), &publication("10.9.9.2/24")).unwrap();
    }
}

/// iptables prints conditions in its own form, so CHECK compares only the ports.
#[test]
fn check_finds_missing_jumps_of_ports_with_conditions() {
    let attachment = AttachmentId::new("web", "c0ffee", "eth0");
    let conditional =
        Publication { conditions: vec!["--source".into(), "10.0.0.0/8".into()], ..publication("10.1.2.2/24") };
    let planner = Planner::new(&attachment, &conditional);
    let mut tables = Tables::parse("");
    publish(&mut tables, &attachment, &conditional).unwrap();
    let jumps = tables.jumps(NAT, HOSTPORT_DNAT, &dnat_chain(&attachment)).unwrap();
    tables.apply(jumps.iter().map(|jump| Change::Delete(NAT, jump.clone())).collect());
    let printed = jumps[1..].iter().map(|jump| Rule::parse(&jump.rule.to_string().replace("--source", "-s")));
    tables.apply(printed.map(|rule| Change::Append(NAT, HOSTPORT_DNAT.into(), rule)).collect());
    let missing: Vec<String> = planner.missing(&mut tables).unwrap().iter().map(RequiredRule::to_string).collect();
    assert_eq!(missing.len(), 1, "{missing:?}");
    assert!(missing[0].starts_with("iptables rule -A CNI-HOSTPORT-DNAT -p sctp"), "{missing:?}");
    assert!(missing[0].ends_with("of table nat is missing"), "{missing:?}");
}

#[test]
fn packets_from_a_second_network_go_to_the_address_there() {
    let mut tables = Tables::parse(REFERENCE);
    publish(&mut tables, &AttachmentId::new("db", "c0ffee", "eth1"), &publication("10.9.9.2/24")).unwrap();
    let jumps = tables.texts(NAT, HOSTPORT_DNAT);
    assert!(jumps[..3].iter().all(|rule| rule.starts_with("-i cni0 -p ")) && jumps.len() == 9, "{jumps:?}");
}

/// The result must not depend on which network is connected first.
#[test]
fn packets_from_outside_go_to_the_first_network_with_a_default_route() {
    let networks = |order: [(&str, bool); 3]| {
        let mut tables = Tables::parse("");
        for (network, has_default_route) in order {
            let (attachment, device) = (AttachmentId::new(network, "c0ffee", "eth0"), Some(format!("{network}0")));
            let publication = Publication { device, has_default_route, ..publication("10.9.9.2/24") };
            publish(&mut tables, &attachment, &publication).unwrap();
        }
        let jumps = tables.texts(NAT, HOSTPORT_DNAT);
        let jump = jumps.iter().find(|rule| rule.starts_with("-p tcp")).expect("a jump for all interfaces");
        let found = jump.split("name: \\\"").nth(1).and_then(|rest| rest.split('\\').next()).unwrap().to_owned();
        let last = jumps.iter().rposition(|rule| rule.starts_with("-i ")).unwrap();
        assert!(jumps[..=last].iter().all(|rule| rule.starts_with("-i ")), "{jumps:?}");
        (found, last + 1)
    };
    assert_eq!(networks([("back", false), ("front", true), ("side", true)]), ("front".into(), 9));
    assert_eq!(networks([("front", true), ("back", false), ("side", true)]), ("front".into(), 6));
    assert_eq!(networks([("back", false), ("inner", false), ("front", true)]), ("front".into(), 9));
}

/// ADD of the container's next network reads this comment, so it must exist even if all ports have a hostIP.
#[test]
fn the_chain_of_a_network_without_a_default_route_is_marked() {
    for host in [None, Some("192.0.2.1")] {
        for has_default_route in [false, true] {
            let ports = vec![port(Protocol::Tcp, host, 8080, 80)];
            let rules = rules_of(&Publication { ports, has_default_route, ..publication("10.1.2.2/24") });
            assert_eq!(rules.contains(NO_DEFAULT_ROUTE), !has_default_route, "{host:?}: {rules}");
        }
    }
}

/// A port whose hostIP is a loopback address must still be published at that address.
#[test]
fn other_loopback_addresses_belong_to_programs_of_the_host() {
    let ports = vec![port(Protocol::Udp, Some("127.0.0.53"), 53, 53), port(Protocol::Udp, None, 54, 53)];
    let rules = rules_of(&Publication { ports, masquerade: Hairpin::Off, ..publication("10.1.2.2/24") });
    let own: Vec<&str> = rules.lines().filter(|rule| rule.contains("DNAT --to") || rule.contains("RETURN")).collect();
    assert_eq!(own.len(), 3, "{rules}");
    let rules = rules_of(&publication("fd00:1::2/64"));
    assert!(rules.contains("-d ::1/128 -m comment"), "{rules}");
}

/// Returns the rules of one publication on a host without others.
fn rules_of(publication: &Publication) -> String {
    let mut tables = Tables::parse("*nat\n:KUBE-MARK-MASQ - [0:0]\nCOMMIT\n");
    publish(&mut tables, &AttachmentId::new("web", "c0ffee", "eth0"), publication).unwrap();
    [listing(&mut tables, RAW), listing(&mut tables, NAT)].concat().join("\n")
}

#[test]
fn packets_are_marked_as_configured() {
    let all = Publication { masquerade: Hairpin::All, mark: SetMark::Bit(31), ..publication("10.1.2.2/24") };
    let rules = rules_of(&all);
    assert!(rules.contains("-p tcp -m tcp --dport 8080 -j CNI-HOSTPORT-SETMARK"), "{rules}");
    assert!(rules.contains("0x80000000/0x80000000") && !rules.contains("127.0.0.1"), "{rules}");
    let rules = rules_of(&Publication { masquerade: Hairpin::Off, ..publication("10.1.2.2/24") });
    assert!(!rules.contains("MASQ") && !rules.contains("MARK") && !rules.contains("127.0.0.1"), "{rules}");
    let external = Publication { mark: SetMark::Chain("KUBE-MARK-MASQ".into()), ..publication("10.1.2.2/24") };
    let error = publish(&mut Tables::parse(""), &AttachmentId::new("web", "c0ffee", "eth0"), &external).unwrap_err();
    assert!(error.to_string().contains("KUBE-MARK-MASQ") && error.message.contains("externalSetMarkChain"), "{error}");
    let rules = rules_of(&external);
    assert!(rules.contains("--dport 8080 -j KUBE-MARK-MASQ") && !rules.contains("CNI-HOSTPORT-MASQ"), "{rules}");
}

#[test]
fn many_ports_need_several_jumps() {
    let many = Publication {
        ports: (1..=31).map(|number| port(Protocol::Tcp, None, number, 80)).collect(),
        ..publication("fd00:1::2/64")
    };
    let rules = rules_of(&many);
    assert_eq!(rules.matches("-m multiport").count(), 3, "{rules}");
    assert!(rules.contains("-j DNAT --to-destination [fd00:1::2]:80") && !rules.contains("127.0.0"), "{rules}");
}
