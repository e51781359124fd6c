//! Containers that start before their overlay's underlay is there.

use cnm_tests::{Lan, eventually};

use super::tunnel_address::tunnel_address;
use crate::control_plane::members::{Member, add_private_link, two_members, wait_until_reached};

/// Connects two hosts by a private link whose MTU is lower than the LAN's, like a VPN's.
fn add_narrow_link(first: &Member, second: &Member) {
    first.run(&format!(
        "ip link add private0 mtu 1280 type veth peer name private0 mtu 1280 netns {}",
        second.net_path()
    ));
    for (host, last) in [(first, 1), (second, 2)] {
        host.ip_batch(&[format!("address add 172.30.0.{last}/24 dev private0"), "link set private0 up".into()]);
    }
}

#[test]
fn containers_that_start_before_the_private_link_get_its_address_and_mtu() {
    for option in ["", "-o underlay=private0", "-o underlay=172.30.0.N"] {
        let mut first = Member::new(1);
        let lan = Lan::new(&first);
        let mut second = Member::in_lan(&lan, 2);
        add_narrow_link(&first, &second);
        // The LAN leads to the seed, too, so only the agent's restraint keeps the packets off it.
        second.run("ip route replace default via 10.1.2.10");
        first.cnm("cluster init --address 172.30.0.1");
        first.start_agent();
        second.join(&first);
        for (host, last) in [(&first, "1"), (&second, "2")] {
            host.cnm(&format!("network create -d overlay --disable-dns {} shop", option.replace('N', last)));
        }
        let (web, _) = first.connect("shop", "web");
        let (db, address) = second.connect("shop", "db");
        wait_until_reached(&web, address, option);
        eventually("the underlay is saved", || {
            second
                .read_file("/var/lib/cni/overlay-agent/underlay.json")
                .filter(|text| text.contains("private0"))
                .ok_or_else(String::new)
        });

        second.cnm("disconnect shop db");
        second.kill_agent();
        second.run("ip link set private0 down");
        second.run("ip link set private0 name gone");
        second.run("ip address flush dev gone");
        second.cnm("connect shop db");
        second.start_agent();
        let worker = second.sandbox("worker");
        second.cnm("connect shop worker");

        assert_eq!((tunnel_address(&second).as_str(), db.link("eth0").mtu), ("172.30.0.2", 1230), "{option}");
        second.wait_for_problem("status", &["private0, which is down or has no address"]);
        second.ip_batch(&[
            "link set gone name private0",
            "address add 172.30.0.2/24 dev private0",
            "link set private0 up",
        ]);

        let (_late, late_address) = second.connect("shop", "late");
        wait_until_reached(&web, late_address, option);
        db.assert_transfers_to(&web, web.addresses("eth0")[0].address.addr(), 300_000);
        worker.assert_reaches(web.addresses("eth0")[0].address.addr());
        second.wait_for_no_problems();
    }
}

#[test]
fn a_container_that_starts_before_the_lease_follows_a_new_address() {
    for option in ["", "-o underlay=eth0"] {
        let (first, mut second, _lan) = two_members();
        first.cnm(&format!("network create -d overlay --disable-dns {option} shop"));
        let (_web, address) = first.connect("shop", "web");
        let (db, _) = second.connect("shop", "db");
        second.cnm("disconnect shop db");
        second.kill_agent();
        second.run("ip -4 address flush dev eth0");

        second.start_agent();
        second.cnm("connect shop db");
        second.ip_batch(&["address add 10.1.2.50/24 dev eth0", "route add default via 10.1.2.1"]);

        wait_until_reached(&db, address, option);
        assert_eq!(tunnel_address(&second), "10.1.2.50", "{option}");
    }
}

/// The agent has no underlay to wait for, because it has never reached the cluster.
#[test]
fn a_tunnel_leaves_the_address_that_it_got_before_the_first_contact() {
    let mut first = Member::new(1);
    let lan = Lan::new(&first);
    let mut second = Member::in_lan(&lan, 2);
    add_private_link(&first, &second);
    second.run("ip address flush dev private0");
    first.cnm("cluster init --address 172.30.0.1");
    first.start_agent();
    second.cnm(&format!("cluster join {}", first.cnm("cluster token")));
    second.start_agent();
    for host in [&first, &second] {
        host.cnm("network create -d overlay --disable-dns shop");
    }
    let (_web, address) = first.connect("shop", "web");
    let (db, _) = second.connect("shop", "db");
    assert_eq!(tunnel_address(&second), "10.1.2.11");

    second.run("ip address add 172.30.0.2/24 dev private0");

    wait_until_reached(&db, address, "by the private link");
    assert_eq!(tunnel_address(&second), "172.30.0.2");
}
