use model::{AttachmentId, KernelNames};

use super::*;

const HOST_PORT: HostPort = HostPort { family: Family::V4, protocol: Protocol::Tcp, port: 8080 };

fn entry(network: &str, container: &str, host: Option<&str>) -> Entry {
    Entry {
        host_port: HOST_PORT,
        host: host.map(|host| host.parse().unwrap()),
        target: if network == "web" { [10, 1, 2, 3] } else { [10, 9, 9, 3] }.into(),
        target_port: 80,
        device: format!("{network}0"),
        masquerade: Hairpin::SameNetwork,
        conditional: false,
        has_default_route: true,
        ingress: false,
        is_confined: false,
        comment: AttachmentId::new(network, container, "eth0").container_comment(),
    }
}

fn shown(entries: &[Entry]) -> Vec<String> {
    let show = |element: &Element| format!("{} {element} : {}", element.set.name, element.set.show_data(&element.data));
    elements(entries).iter().map(show).collect()
}

#[test]
fn the_first_attachment_gets_all_packets_and_others_those_of_their_network() {
    let (web, db) = (entry("web", "a", None), entry("db", "a", None));
    assert_eq!(
        shown(&[web.clone(), db.clone()]),
        [
            "published4 tcp . 8080 . 0x00000000 : 0.0.0.0 . 10.1.2.3 . 80 . web0 . 0x00000001",
            "ports4 tcp . 8080 : 10.1.2.3 . 80",
            "hairpins4 web0 . 10.1.2.3 . tcp . 80 : ",
            "published4 tcp . 8080 . 0x00000001 : 0.0.0.0 . 10.9.9.3 . 80 . db0 . 0x00000001",
            "interface_ports4 db0 . tcp . 8080 : 10.9.9.3 . 80",
            "hairpins4 db0 . 10.9.9.3 . tcp . 80 : ",
        ]
    );
    // Packets from outside go to a network with a default route, whichever was connected first.
    let internal = Entry { has_default_route: false, ..web.clone() };
    let shown_rules = shown(&[internal, db.clone()]);
    assert!(shown_rules.contains(&"ports4 tcp . 8080 : 10.9.9.3 . 80".into()), "{shown_rules:?}");
    assert!(shown_rules.contains(&"interface_ports4 web0 . tcp . 8080 : 10.1.2.3 . 80".into()), "{shown_rules:?}");
    // The second attachment gets all packets after the first is deleted.
    assert_eq!(shown(std::slice::from_ref(&db))[1], "ports4 tcp . 8080 : 10.9.9.3 . 80");
    assert!(!web.conflicts(&db));
}

#[test]
fn without_a_known_interface_an_attachment_gets_no_packets_of_its_network() {
    let unknown = Entry { device: String::new(), ..entry("db", "a", None) };
    let shown = shown(&[entry("web", "a", None), unknown]);
    assert!(shown.len() == 4 && shown[3].starts_with("published4"), "{shown:?}");
}

#[test]
fn a_port_can_lead_elsewhere_at_one_address_of_the_host() {
    let (any, one) = (entry("web", "a", None), entry("web", "a", Some("192.0.2.1")));
    let shown = shown(&[any, one]);
    assert_eq!(shown[1], "ports4 tcp . 8080 : 10.1.2.3 . 80");
    assert_eq!(shown[4], "host_ports4 192.0.2.1 . tcp . 8080 : 10.1.2.3 . 80");
    assert_eq!(shown.len(), 5, "the endpoint is masqueraded once: {shown:?}");
}

#[test]
fn containers_conflict_if_their_host_addresses_overlap() {
    let any = entry("web", "a", None);
    let at = |host| entry("web", "b", Some(host));
    assert!(
        any.conflicts(&entry("web", "b", None)) && any.conflicts(&at("192.0.2.1")) && at("192.0.2.1").conflicts(&any)
    );
    let one = entry("web", "a", Some("192.0.2.1"));
    assert!(one.conflicts(&at("192.0.2.1")) && !one.conflicts(&at("192.0.2.2")));
    let udp = Entry { host_port: HostPort { protocol: Protocol::Udp, ..HOST_PORT }, ..entry("web", "b", None) };
    assert!(!any.conflicts(&udp));
}

#[test]
fn entries_can_be_parsed() {
    let hairpins = [Hairpin::Off, Hairpin::SameNetwork, Hairpin::All];
    for (host, masquerade) in [None, Some("192.0.2.1")].into_iter().flat_map(|host| hairpins.map(|one| (host, one))) {
        let entry = Entry { masquerade, ..entry("web", "a", host) };
        assert_eq!(Entry::read(&entry.element(7)), Some(entry));
    }
}

#[test]
fn consecutive_ports_are_one_range() {
    let port = |family, protocol, port| HostPort { family, protocol, port };
    let ports = [
        port(Family::V4, Protocol::Tcp, 80),
        port(Family::V4, Protocol::Tcp, 8080),
        port(Family::V4, Protocol::Tcp, 8081),
        port(Family::V4, Protocol::Tcp, 8082),
        port(Family::V4, Protocol::Udp, 8083),
        port(Family::V4, Protocol::Udp, u16::MAX),
        port(Family::V6, Protocol::Udp, 0),
    ];
    let ranges = PortRange::cover(ports.into_iter());
    assert_eq!(ranges.iter().map(|range| range.ports().count()).collect::<Vec<_>>(), [1, 3, 1, 1, 1]);
    assert_eq!(ranges.iter().flat_map(PortRange::ports).collect::<Vec<_>>(), ports);
    let tag = AttachmentId::new("web", "a", "eth0").tag();
    for range in ranges
        .into_iter()
        .chain(PortRange::cover((0..=u16::MAX).map(|number| port(Family::V6, Protocol::Sctp, number))))
    {
        let element = range.element(&tag, 3);
        assert_eq!((PortRange::read(&element), publisher(&element)), (Some(range), Some(tag.clone())));
    }
}
