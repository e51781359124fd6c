//! Traffic with another host of the overlay and with other machines.

use super::{HERE, HERE6, Site, THERE, blue, nat_overlay};

#[test]
fn containers_reach_each_other_on_all_hosts() {
    let site = Site::new();
    site.join_overlay(42, &["10.1.2.99/24", "fd00:1:2::99/64"]);
    let (one, first) = site.attach(&nat_overlay(), "one");
    let (two, second) = site.attach(&nat_overlay(), "two");
    let echo = site.far.echo();
    for (family, address) in ["10.1.2.99", "fd00:1:2::99"].into_iter().enumerate() {
        one.assert_reaches(address);
        site.far.assert_reaches(first.addresses()[family].addr());
        two.assert_reaches(first.addresses()[family].addr());
        // Inside the overlay nothing is masqueraded.
        assert_eq!(two.source_address_at(address, &echo), second.addresses()[family].addr());
        assert_eq!(two.query_udp((address, echo.port())), Some(second.addresses()[family].addr()));
    }
}

#[test]
fn connections_to_the_outside_are_masqueraded() {
    for backend in ["nftables", "iptables"] {
        let site = Site::new();
        let (one, _) = site.attach(&nat_overlay().with("ipMasqBackend", backend), "one");
        let echo = site.far.echo();
        for (server, seen) in [(THERE, HERE), ("2001:db8::2", HERE6)] {
            assert_eq!(one.source_address_at(server, &echo), seen.parse::<std::net::IpAddr>().unwrap());
        }
    }
}

#[test]
fn add_announces_a_reused_address_to_other_hosts() {
    let site = Site::new();
    site.join_overlay(42, &["10.1.2.99/24"]);
    let (one, first) = site.attach(&blue(), "one");
    site.far.assert_reaches(first.ip());
    site.del(&blue(), &one).succeeds_silently();
    let fixed = blue().without("ipam").range_set(serde_json::json!([
        { "subnet": "10.1.2.0/24", "rangeStart": first.ip().to_string(), "rangeEnd": first.ip().to_string() }
    ]));
    let (_two, second) = site.attach(&fixed, "two");
    assert_eq!(second.ip(), first.ip());
    cnm_tests::eventually("the other host knows the new MAC address", || {
        let known = site.far.neighbour(&first.ip().to_string());
        if known == second.mac("eth0") { Ok(()) } else { Err(format!("{known:?}")) }
    });
    site.far.assert_reaches(first.ip());
}

/// A capture needs a larger socket buffer than a user namespace may have.
mod real_root {
    use super::*;

    /// All hosts have the same gateway address and MAC. Only the container's own host may answer, or switches would see
    /// the MAC behind several ports.
    #[test]
    fn only_the_containers_own_host_answers_for_the_gateway() {
        let site = Site::new();
        site.join_overlay(42, &["10.1.2.99/24"]);
        site.far.run("ip link set vx42 address 02:76:78:00:00:2a");
        site.far.run("ip addr add 10.1.2.1/24 dev vx42");
        let (one, first) = site.attach(&nat_overlay(), "one");
        let mut capture = one.capture();
        one.assert_reaches("10.1.2.1");
        site.far.assert_cannot_reach(first.ip());
        let gateway = "02:76:78:00:00:2a";
        let is_arp_reply =
            |bytes: &[u8]| bytes.get(12..14) == Some(&[0x08, 0x06]) && bytes.get(20..22) == Some(&[0, 2]);
        let frames = capture.frames();
        let count = frames.iter().filter(|frame| frame.source_mac() == gateway && is_arp_reply(&frame.bytes)).count();
        assert_eq!(count, 1, "one ARP reply");
        assert_eq!(one.neighbour("10.1.2.1").as_deref(), Some(gateway));
    }
}

#[test]
fn the_largest_packets_fit_into_the_underlay() {
    let site = Site::new();
    site.join_overlay(42, &["10.1.2.99/24"]);
    let (one, _) = site.attach(&blue(), "one");
    one.assert_reaches("10.1.2.99");
    assert!(one.try_run("ping -n -c 1 -W 1 -M do -s 1422 10.1.2.99").status.success());
    assert!(!one.try_run("ping -n -c 1 -W 1 -M do -s 1423 10.1.2.99").status.success());
}
