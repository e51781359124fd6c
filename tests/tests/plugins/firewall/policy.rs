//! `ingressPolicy`.

use cnm_tests::{Host, OUTSIDE};

use crate::firewall::{Network, addresses};

#[test]
fn same_bridge_separates_networks() {
    for backend in ["", "iptables"] {
        let host = Host::new();
        let _outside = host.outside();
        let separated =
            |name, number| Network::new(name, number).with("backend", backend).with("ingressPolicy", "same-bridge");
        let (web, db, free) =
            (separated("web", 11), separated("db", 12), Network::new("free", 13).with("backend", backend));
        let (one, first) = web.attach(&host, "one");
        let (near, neighbour) = web.attach(&host, "near");
        let (two, second) = db.attach(&host, "two");
        let (other, third) = free.attach(&host, "other");
        let of = addresses;
        one.assert_cannot_reach(&of(&second)[0]);
        two.assert_cannot_reach(&of(&first)[1]);
        // Reachable are the same bridge, the host, the outside and a network without a policy.
        for to in [&of(&neighbour)[0], &of(&neighbour)[1], "10.11.0.1", OUTSIDE[0], OUTSIDE[1], &of(&third)[0]] {
            one.assert_reaches(to);
        }
        other.assert_reaches(&of(&first)[0]);
        for (network, sandbox, result) in
            [(&web, &one, &first), (&web, &near, &neighbour), (&db, &two, &second), (&free, &other, &third)]
        {
            network.del(&host, sandbox, result);
        }
    }
}
