//! Containers' packets are forwarded although the host drops others.

use cnm_tests::{Host, OUTSIDE, UPLINK};

use crate::firewall::{IP6TABLES_DROPS, IPTABLES_DROPS, Network, addresses};

#[test]
fn containers_reach_the_outside_although_iptables_drops_forwarded_packets() {
    for backend in ["", "iptables"] {
        let host = Host::new();
        let outside = host.outside();
        host.run(IPTABLES_DROPS);
        host.run(IP6TABLES_DROPS);
        let network = Network::new("web", 11).with("backend", backend);
        let one = host.sandbox("one");
        let result = host.add(&network.bridge, &one).succeeds();
        one.assert_cannot_reach(OUTSIDE[0]);
        host.add(&network.firewall.clone().prev_result(&result), &one).succeeds();
        for to in OUTSIDE {
            one.assert_reaches(to);
        }
        // Connections from outside are still dropped.
        for (family, address) in ["-4", "-6"].iter().zip(addresses(&result)) {
            let via = if *family == "-4" { UPLINK[0] } else { UPLINK[1] };
            outside.run(&format!("ip {family} route add {address} via {via}"));
            outside.assert_cannot_reach(address);
        }
        network.del(&host, &one, &result);
        assert_eq!(host.ruleset().mentions(&addresses(&result)[0]), Vec::<String>::new(), "{backend}");
    }
}

#[test]
fn containers_of_two_networks_reach_each_other() {
    let host = Host::new();
    host.run(IPTABLES_DROPS);
    host.run(IP6TABLES_DROPS);
    let (web, db) = (Network::new("web", 11), Network::new("db", 12));
    let (one, first) = web.attach(&host, "one");
    let (two, second) = db.attach(&host, "two");
    one.assert_reaches(&addresses(&second)[0]);
    two.assert_reaches(&addresses(&first)[1]);
    web.del(&host, &one, &first);
    two.assert_reaches("10.11.0.1");
    db.del(&host, &two, &second);
}

#[test]
fn the_administrators_chain_precedes_cnms_rules() {
    for (key, chain) in [(None, "CNI-ADMIN"), (Some("iptablesAdminChainName"), "MINE")] {
        let host = Host::new();
        let _outside = host.outside();
        host.run(IPTABLES_DROPS);
        let network = Network::new("web", 11).with("backend", "iptables");
        let network = key.into_iter().fold(network, |network, key| network.with(key, chain));
        let (one, result) = network.attach(&host, "one");
        one.assert_reaches(OUTSIDE[0]);
        host.run(&format!("iptables -A {chain} -d {} -j DROP", OUTSIDE[0]));
        one.assert_cannot_reach(OUTSIDE[0]);
        let (two, other) = network.attach(&host, "two");
        two.assert_cannot_reach(OUTSIDE[0]);
        network.del(&host, &two, &other);
        network.del(&host, &one, &result);
        let left = host.ruleset().iptables;
        assert!(left.iter().any(|line| line.contains(chain) && line.contains(OUTSIDE[0])), "{left:?}");
    }
}
