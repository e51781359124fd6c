//! Traffic of containers: what they reach, and with which source address.

use cnm_tests::{Host, OUTSIDE, UPLINK};

use crate::bridge::{V4, V6, dual_stack_network, nat_network};

#[test]
fn containers_reach_each_other_and_the_gateway() {
    let host = Host::new();
    let (one, first) = host.attach(&nat_network(), "one");
    let (two, second) = host.attach(&nat_network(), "two");
    for family in 0..2 {
        one.assert_reaches(second.addresses()[family].addr());
        two.assert_reaches(first.addresses()[family].addr());
        one.assert_reaches(first.gateway(family));
        host.assert_reaches(first.addresses()[family].addr());
    }
}

#[test]
fn without_a_gateway_containers_reach_only_each_other() {
    let host = Host::new();
    let _outside = host.outside();
    let (one, _) = host.attach(&dual_stack_network(), "one");
    let (_two, second) = host.attach(&dual_stack_network(), "two");
    for (family, address) in OUTSIDE.into_iter().enumerate() {
        one.assert_reaches(second.addresses()[family].addr());
        one.assert_cannot_reach(address);
    }
    assert_eq!(host.address_texts("br-web"), Vec::<String>::new());
    assert_eq!(host.sysctl("net/ipv4/ip_forward"), "0");
}

#[test]
fn the_outside_sees_the_hosts_address() {
    let host = Host::new();
    let outside = host.outside();
    let echo = outside.echo();
    let (one, _) = host.attach(&nat_network(), "one");
    for (server, uplink) in OUTSIDE.into_iter().zip(UPLINK) {
        let seen = one.source_address_at(server, &echo);
        assert_eq!(seen.to_string(), uplink);
    }
}

#[test]
fn traffic_in_the_subnet_is_not_masqueraded() {
    let host = Host::new();
    let (one, first) = host.attach(&nat_network(), "one");
    let (two, second) = host.attach(&nat_network(), "two");
    let (in_two, on_host) = (two.echo(), host.echo());
    for family in 0..2 {
        let own = first.addresses()[family].addr();
        assert_eq!(one.source_address_at(second.addresses()[family].addr(), &in_two), own);
        assert_eq!(one.source_address_at(first.gateway(family), &on_host), own);
    }
}

#[test]
fn without_ip_masq_the_outside_sees_the_containers_address() {
    let host = Host::new();
    let outside = host.outside();
    let echo = outside.echo();
    let open = dual_stack_network().with("isDefaultGateway", true);
    let (one, result) = host.attach(&open, "one");
    outside.run(&format!("ip route add {V4} via 198.51.100.1"));
    outside.run(&format!("ip route add {V6} via 2001:db8:51::1"));
    for (family, address) in OUTSIDE.into_iter().enumerate() {
        assert_eq!(one.source_address_at(address, &echo), result.addresses()[family].addr());
    }
}

#[test]
fn del_of_one_endpoint_does_not_disturb_another() {
    let host = Host::new();
    let _outside = host.outside();
    let (one, _) = host.attach(&nat_network(), "one");
    let (two, _) = host.attach(&nat_network(), "two");
    for address in OUTSIDE {
        one.assert_reaches(address);
        two.assert_reaches(address);
    }
    host.del(&nat_network(), &two).succeeds_silently();
    for address in OUTSIDE {
        one.assert_reaches(address);
    }
}
