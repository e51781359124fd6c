//! Containers whose networks have the same subnet.

use cnm_tests::{Conf, Feature, Host, KillTest, eventually, require_features};

fn network(name: &str) -> Conf {
    let conf = Conf::bridge(name).version("1.1.0").subnet("10.1.2.0/24").subnet("fd00:1:2::/64");
    conf.with("isGateway", true).routes(&["0.0.0.0/0", "::/0"])
}

fn vrf(name: &str) -> Conf {
    Conf::new("vrf", name).version("1.1.0").with("vrfname", format!("vrf-{name}"))
}

#[test]
fn the_interface_keeps_its_addresses_and_routes_in_the_vrf() {
    require_features(&[Feature::Vrf]);
    let host = Host::new();
    let one = host.sandbox("one");
    let result = host.add(&network("red"), &one).succeeds();
    assert_eq!(host.add(&vrf("red").prev_result(&result), &one).succeeds(), result);
    assert_eq!(one.json("ip -j link show eth0")[0]["master"], "vrf-red");
    assert_eq!(one.address_texts("eth0"), ["10.1.2.2/24", "fd00:1:2::2/64"]);
    for (family, gateway) in [("-4", "10.1.2.1"), ("-6", "fd00:1:2::1")] {
        let routes = one.run(&format!("ip {family} route show vrf vrf-red"));
        assert!(routes.contains(&format!("default via {gateway} dev eth0")), "{routes}");
        one.run(&format!("ip vrf exec vrf-red ping {family} -c 1 -W 5 {gateway}"));
    }
    for conf in [network("red"), vrf("red")] {
        host.check(&conf.prev_result(&result), &one).succeeds_silently();
    }
    host.del(&vrf("red").prev_result(&result), &one).succeeds_silently();
    assert!(!one.has_link("vrf-red") && one.has_link("eth0"));
}

#[test]
fn check_repair_and_errors() {
    require_features(&[Feature::Vrf]);
    let host = Host::new();
    let one = host.sandbox("one");
    let result = host.add(&network("red"), &one).succeeds();
    let conf = vrf("red").with("table", 7).prev_result(&result);
    host.add(&conf, &one).succeeds();
    host.assert_check_fails_after(
        "ip -n one link set eth0 nomaster",
        &conf,
        &one,
        &["failed to find eth0 associated to vrf vrf-red"],
    );
    host.call("REPAIR", &conf, &one).run().succeeds_silently();
    host.check(&conf, &one).succeeds_silently();
    // Without another link in it, the VRF would get the new table.
    one.run("ip link add other type veth peer name peer");
    one.run("ip link set other master vrf-red");
    host.add(&vrf("red").with("table", 8).prev_result(&result), &one)
        .fails_with(7, &["already exist with different routing table 7"]);
    host.add(&vrf("red").without("vrfname").prev_result(&result), &one).fails_with(7, &["valid vrf name"]);
}

#[test]
fn a_killed_add_leaves_nothing_after_another_add_and_del() {
    require_features(&[Feature::Vrf]);
    let host = Host::new();
    let (sandbox, attached) = host.attach(&network("red"), "one");
    KillTest::chained(host, vrf("red"), sandbox, &attached).kill_add_before_each_change(KillTest::add_and_del);
}

#[test]
fn routes_keep_their_preferred_source_and_leave_the_main_table() {
    require_features(&[Feature::Vrf]);
    let host = Host::new();
    let (one, _) = host.attach(&network("red"), "one");
    let second = Conf::new("ptp", "blue").version("1.1.0").subnet("10.7.0.0/24").subnet("fd00:7::/64");
    let second = second.routes(&["0.0.0.0/0", "::/0"]);
    let args = "IgnoreUnknown=1;K8S_POD_UID=7f3a";
    let result = host.call("ADD", &second, &one).ifname("net1").args(args).run().succeeds();
    // The kernel checks this address for duplicates again when the link joins the VRF.
    one.run("ip addr add fd00:8::2/64 dev net1 noprefixroute");
    eventually("the address is usable", || {
        let output = one.try_run("ip route add fd00:8::/48 via fd00:7::1 dev net1 src fd00:8::2");
        if one.has_route("fd00:8::/48", "") { Ok(()) } else { Err(output.text()) }
    });
    host.call("ADD", &vrf("blue").with("table", 7).prev_result(&result), &one).ifname("net1").run().succeeds();

    let routes = one.routes_of("7");
    for (subnet, source) in [("10.7.0.0/24", "10.7.0.2"), ("fd00:7::/64", "fd00:7::2")] {
        assert!(routes.iter().any(|route| route.to == subnet && route.json["prefsrc"] == source), "{routes:?}");
    }
    assert!(routes.iter().any(|route| route.to == "fd00:8::/48"), "{routes:?}");
    for family in ["-4", "-6"] {
        let main = one.run(&format!("ip {family} route show"));
        assert!(main.contains("default") && !main.contains("net1"), "{main}");
    }
}
