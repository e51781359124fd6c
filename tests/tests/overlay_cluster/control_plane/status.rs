//! `cnm status`.

use cnm_tests::{Lan, eventually};

use super::members::{Member, two_members, wait_until_reached};

#[test]
fn status_names_what_cuts_containers_off_now() {
    let (first, mut second, lan) = two_members();
    first.cnm("network create -d overlay --disable-dns --subnet 10.94.0.0/16 shop");
    let ((web, _), (_db, db)) = (first.connect("shop", "web"), second.connect("shop", "db"));
    wait_until_reached(&web, db, "at first");
    first.wait_for_no_problems();
    eventually("the other host is measured", || {
        let host = first.cnm_json("status")["hosts"][0].clone();
        let is_measured = host["ports"][0]["pathMtu"] == 1500 && host["roundTripSeconds"].is_f64();
        if is_measured && host["version"] == env!("CARGO_PKG_VERSION") { Ok(()) } else { Err(host.to_string()) }
    });

    second.run("nft add table inet closed ; add chain inet closed in { type filter hook input priority 0 ; }");
    second.run("nft add rule inet closed in udp dport 4789 drop");
    for command in ["status", "status shop"] {
        let text = first.cnm_fails(command);
        assert!(text.contains("h2") && text.contains("UDP port 4789"), "{text}");
    }
    assert_eq!(first.cnm_json("status")["problems"][0]["network"], "shop");
    assert!(first.cnm("graph --svg").contains("<path class=\"broken\""));
    second.run("nft delete table inet closed");

    // A switch drops large packets without a message.
    lan.switch.run("ip link set port4 mtu 1400");
    first.wait_for_problem("status", &["packets to h2 are limited to 14", "up to 1500"]);
    lan.switch.run("ip link set port4 mtu 1500");

    web.run("ip link set eth0 down");
    assert!(first.cnm_fails("status shop").contains("cnm repair shop"));
    first.cnm("repair");

    second.kill_agent();
    first.wait_for_problem("status shop", &["h2"]);
    second.run("sed -i /^key/ckey=\"\" /etc/overlay-agent.toml");
    for command in ["status", "overlay"] {
        let text = second.cnm_fails(command);
        assert!(text.contains("/etc/overlay-agent.toml is not valid: no key"), "{text}");
    }
}

#[test]
fn a_host_that_is_switched_off_is_a_problem_only_where_it_had_containers() {
    let (mut first, second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns -o ingress --subnet 10.94.0.0/16 idle");
    first.cnm("network create -d overlay --disable-dns --subnet 10.95.0.0/16 used");
    let _own = second.connect("idle", "own");
    let ((_db, db), (web, _)) = (first.connect("used", "db"), second.connect("used", "web"));
    wait_until_reached(&web, db, "at first");
    eventually("the first host is known to be idle", || match second.cnm_json("overlay")["hosts"][0].clone() {
        host if host["idleNetworks"].as_array().is_some_and(|networks| networks.len() == 1) => Ok(()),
        host => Err(host.to_string()),
    });

    first.kill_agent();
    first.run("ip link set eth0 down");
    second.wait_for("h1", "down", true);
    second.wait_for_problem("status used", &["problem: h1 is down"]);
    let status = second.cnm_json("status idle");
    assert!(status["ready"] == true && status["warnings"].to_string().contains("h1 is down"), "{status}");
    assert!(second.cnm("status idle").contains("warning: h1 is down"));
}

#[test]
fn a_subnet_that_contains_a_host_is_refused_and_a_subnet_of_two_networks_is_reported() {
    let (first, second, lan) = two_members();
    // A host at another site, which the others reach by their default route.
    let mut far = Member::new(3);
    lan.router.run(&format!("ip link add far type veth peer name eth0 netns {}", far.net_path()));
    lan.router.ip_batch(&["address add 10.77.0.1/24 dev far", "link set far up"]);
    lan.router.set_sysctl("net/ipv4/ip_forward", "1");
    far.ip_batch(&["address add 10.77.0.2/24 dev eth0", "link set eth0 up", "route add default via 10.77.0.1"]);
    far.join(&first);
    assert!(
        first
            .cnm_fails("network create -d overlay --subnet 10.77.0.0/16 site")
            .contains("10.77.0.2, the address of h3")
    );

    let _containers = [(&first, "front_shop"), (&second, "back_shop")].map(|(host, name)| {
        host.cnm(&format!("network create -d overlay --disable-dns --subnet 10.94.0.0/16 {name}"));
        host.connect(name, "web")
    });
    second.wait_for_problem("status back_shop", &["h1 has the same subnet in the network front_shop", "`name:`"]);
}

#[test]
fn status_names_who_has_the_vxlan_port() {
    let host = Member::new(1);
    let _lan = Lan::new(&host);
    host.write_file(
        "/etc/cni/net.d/shop.conf",
        r#"{"cniVersion":"1.1.0","name":"shop","type":"vxlan-overlay","vni":94,"peers":["10.1.2.10"]}"#,
    );
    for (device, conflict) in [("external", Some("does not share")), ("id 94", Some("also has VNI 94")), ("id 1", None)]
    {
        host.ip_batch(&[format!("link add other type vxlan dstport 4789 {device}"), "link set other up".into()]);
        match conflict {
            Some(conflict) => host.wait_for_problem("status shop", &["VXLAN device other", conflict, "-o port="]),
            None => assert!(host.cnm("status shop").starts_with("shop is ready\n")),
        }
        host.run("ip link delete other");
    }

    let _server = eventually("the port is free", || {
        host.enter(|| std::net::UdpSocket::bind("0.0.0.0:4789")).map_err(|error| error.to_string())
    });
    assert!(host.cnm_fails("status shop").contains("in use by another program"));
}

#[test]
fn the_advice_gives_the_built_in_bridge_another_subnet() {
    let host = Member::new(1);
    let _lan = Lan::new(&host);
    host.run("ip address add 10.90.7.5/16 dev eth0");
    let _web = host.sandbox("web");
    let advice = ["status bridge", "connect bridge web"].map(|command| {
        let text = host.cnm_fails(command);
        text.rsplit_once(": cnm ").unwrap_or_else(|| panic!("{text}")).1.to_owned()
    });
    assert_eq!(advice[0], advice[1]);

    host.cnm(&advice[0]);
    assert!(host.cnm("connect bridge web").contains("172.29.0.2"));
    host.cnm("network rm --force bridge");
    assert!(host.cnm("network ls").contains("10.90.0.0/16"));
}

#[test]
fn both_hosts_warn_of_a_closed_vxlan_port_that_no_container_uses_yet() {
    let (first, second, lan) = two_members();
    first.cnm("network create -d overlay --disable-dns --subnet 10.94.0.0/16 shop");
    let _web = first.connect("shop", "web");
    lan.switch.run("nft add table bridge lan ; add chain bridge lan gate { type filter hook forward priority 0 ; }");
    lan.switch.run("nft add rule bridge lan gate udp dport 4789 drop");

    for (host, command, other) in [(&first, "status", "h2"), (&first, "status shop", "h2"), (&second, "status", "h1")] {
        let warning = format!("warning: VXLAN packets do not pass between this host and {other}\n  open UDP port 4789");
        eventually(&warning, || match host.cnm(command) {
            text if text.contains(&warning) && !text.contains("no problems") => Ok(()),
            text => Err(text),
        });
    }
}

#[test]
fn a_run_of_status_makes_one_temporary_link() {
    let (first, _second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns --subnet 10.94.0.0/16 shop");
    let _web = first.connect("shop", "web");
    // The kernel numbers the links of a network namespace in the order of their creation.
    let next_index = || {
        first.run("ip link add counter type bridge");
        let index = first.json("ip -j link show counter")[0]["ifindex"].as_u64().expect("an index");
        first.run("ip link delete counter");
        index
    };

    for command in ["status", "status shop"] {
        let before = next_index();
        let report = first.cnm_json(command);
        assert_eq!(report["probes"]["outbound"][0]["state"], "open", "{report}");
        assert!(report["examined"].to_string().contains("this host's ports for other hosts"), "{report}");
        assert_eq!(next_index() - before - 1, 1, "{command}");
    }
}
