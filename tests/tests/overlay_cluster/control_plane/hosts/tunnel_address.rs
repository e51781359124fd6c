//! Hosts with a public and a private interface.

use cnm_tests::{Lan, Watcher, eventually};

use crate::control_plane::members::{Member, add_private_link, two_members, wait_until_reached};

/// Returns the tunnel address of a host's only VXLAN device.
pub(super) fn tunnel_address(host: &Member) -> String {
    let device = host.json("ip -j -d link show type vxlan");
    device[0]["linkinfo"]["info_data"]["local"].as_str().unwrap_or_default().to_owned()
}

/// Creates two hosts whose agents use the private link.
fn private_members() -> (Member, Member, Lan) {
    let mut first = Member::new(1);
    let lan = Lan::new(&first);
    let mut second = Member::in_lan(&lan, 2);
    add_private_link(&first, &second);
    first.cnm("cluster init --address 172.30.0.1");
    first.start_agent();
    second.join(&first);
    (first, second, lan)
}

#[test]
fn tunnels_use_the_address_of_the_agent_also_while_it_is_stopped() {
    let (first, mut second, _lan) = private_members();
    first.cnm("network create -d overlay --disable-dns shop");
    let ((web, _), (_db, db)) = (first.connect("shop", "web"), second.connect("shop", "db"));
    wait_until_reached(&web, db, "at first");
    assert_eq!([&first, &second].map(tunnel_address), ["172.30.0.1", "172.30.0.2"]);

    second.kill_agent();
    second.cnm("disconnect shop db");
    second.cnm("connect shop db");
    assert_eq!(tunnel_address(&second), "172.30.0.2");
}

#[test]
fn a_cluster_uses_the_stable_addresses_of_hosts_that_prefer_temporary_ones() {
    let mut first = Member::new(1);
    let lan = Lan::new(&first);
    let mut second = Member::in_lan(&lan, 2);
    for (host, address) in [(&first, "2001:db8:7::1"), (&second, "2001:db8:7::2")] {
        host.run("ip address flush dev eth0 scope global");
        host.set_sysctl("net/ipv6/conf/eth0/accept_dad", "0");
        host.set_sysctl("net/ipv6/conf/eth0/use_tempaddr", "2");
        host.run(&format!("ip address add {address}/64 dev eth0 nodad mngtmpaddr"));
        host.run("ip -6 route replace default via 2001:db8:7::99");
        eventually("the temporary address is preferred", || {
            let route = host.run("ip route get 2001:db8:7::99");
            if route.contains(&format!("src {address} ")) { Err(route) } else { Ok(()) }
        });
    }
    first.cnm("cluster init");
    first.start_agent();
    second.join(&first);

    first.cnm("network create -d overlay --disable-dns shop");
    let ((web, _), (_db, db)) = (first.connect("shop", "web"), second.connect("shop", "db"));
    wait_until_reached(&web, db, "over IPv6");
    let local =
        |host: &Member| host.json("ip -j -d link show type vxlan")[0]["linkinfo"]["info_data"]["local6"].clone();
    assert_eq!([&first, &second].map(local), ["2001:db8:7::1", "2001:db8:7::2"]);
}

#[test]
fn a_network_with_containers_keeps_its_address_and_status_says_so() {
    let (mut first, mut second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns shop");
    let (web, _) = first.connect("shop", "web");
    add_private_link(&first, &second);
    for host in [&mut first, &mut second] {
        host.kill_agent();
        host.run("sed -i /^seeds/cseeds=\"172.30.0.1\" /etc/overlay-agent.toml");
        host.start_agent();
    }
    second.wait_for("h1", "address", "172.30.0.1:4794");

    // Hosts that join the network later must also use their public address for its tunnels.
    let (_db, db) = second.connect("shop", "db");
    let _second_web = first.connect("shop", "web2");
    assert_eq!([&first, &second].map(tunnel_address), ["10.1.2.10", "10.1.2.11"]);
    wait_until_reached(&web, db, "by the public interface");
    first.wait_for_problem(
        "status",
        &["its tunnels use 10.1.2.10 as this host's address, but overlay-agent uses 172.30.0.1"],
    );
}

#[test]
fn a_tunnel_does_not_move_to_the_uplink_while_its_private_address_is_lost() {
    for option in ["", "-o underlay=private0", "-o underlay=172.30.0.N"] {
        let (first, second, _lan) = private_members();
        for (host, last) in [(&first, "1"), (&second, "2")] {
            host.cnm(&format!("network create -d overlay --disable-dns {} shop", option.replace('N', last)));
        }
        let ((web, _), (_db, db)) = (first.connect("shop", "web"), second.connect("shop", "db"));
        wait_until_reached(&web, db, option);
        eventually("the underlay is saved", || {
            second.read_file("/var/lib/cni/overlay-agent/underlay.json").ok_or_else(String::new)
        });

        second.run("ip address flush dev private0");
        second.wait_for("h1", "down", true);
        second.wait_for_problem("status", &["has lost its address 172.30.0.2", "bring private0 up"]);
        let status = second.cnm_fails("status");
        assert!(status.contains("h1 is down") && !status.contains("cnm cluster rm"), "{status}");
        assert!(second.cnm_fails("cluster rm h1").contains("has lost its address"));
        let _new = second.connect("shop", "new");
        assert_eq!(tunnel_address(&second), "172.30.0.2", "{option}");

        second.run("ip address add 172.30.0.2/24 dev private0");
        wait_until_reached(&web, db, option);
    }
}

#[test]
fn only_the_private_subnets_of_the_main_table_are_kept_off_the_uplink() {
    let (first, _second, _lan) = private_members();
    first.run("ip route add 172.30.0.0/16 via 172.30.0.2 table 101");
    first.run("ip route add blackhole 203.0.113.0/24");
    first.cnm("network create -d overlay --disable-dns shop");
    let _web = first.connect("shop", "web");

    let routes = first.run("ip route show type unreachable");
    assert!(routes.contains("172.30.0.0/24") && !routes.contains("172.30.0.0/16"), "{routes}");
}

#[test]
fn an_underlay_with_an_alternative_name_works_again_after_it_was_deleted() {
    const NAME: &str = "the-private-network-card";
    let (first, second, _lan) = two_members();
    let add_link = || {
        add_private_link(&first, &second);
        for host in [&first, &second] {
            host.run(&format!("ip link property add dev private0 altname {NAME} altname uplink"));
        }
    };
    add_link();

    let mut containers = Vec::new();
    let kinds = [
        (NAME, r#""controlPlane":"overlay-agent""#),
        ("uplink", r#""group":"239.1.1.1""#),
        (NAME, r#""peers":["172.30.0.1","172.30.0.2"]"#),
    ];
    for ((underlay, hosts), vni) in kinds.into_iter().zip(94..) {
        containers.push([(&first, 1), (&second, 2)].map(|(host, last)| {
            let conf = format!(
                r#"{{"cniVersion":"1.0.0","name":"n{vni}","type":"vxlan-overlay","vni":{vni},"underlay":"{underlay}",{hosts},
                "ipam":{{"type":"static","addresses":[{{"address":"10.{vni}.0.{last}/24"}}]}}}}"#
            );
            host.write_file(&format!("/etc/cni/net.d/n{vni}.conf"), conf);
            host.connect(&format!("n{vni}"), &format!("c{vni}"))
        }));
    }
    let assert_connected =
        |when| containers.iter().for_each(|[(from, _), (_, to)]| wait_until_reached(from, *to, when));
    assert_connected("at first");

    let watchers = [&first, &second].map(|host| Watcher::start(host, "/etc/cni/net.d"));
    first.run("ip link delete private0");
    watchers.iter().for_each(|watcher| drop(watcher.wait_for("cannot repair")));
    add_link();
    assert_connected("after the underlay was created again");
}
