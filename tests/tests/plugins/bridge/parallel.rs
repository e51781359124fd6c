//! Parallel calls for one network.

use std::collections::BTreeSet;

use cnm_tests::{Host, Sandbox};

use crate::bridge::nat_network;

const ENDPOINTS: usize = 16;

#[test]
fn sixteen_parallel_adds_create_the_network_once() {
    let host = Host::new();
    let sandboxes = host.sandboxes(ENDPOINTS);
    let outcomes = host.run_in_parallel("ADD", &nat_network(), &sandboxes);
    let addresses: BTreeSet<_> = outcomes.iter().flat_map(|outcome| outcome.result().addresses()).collect();
    assert_eq!(addresses.len(), 2 * ENDPOINTS, "each endpoint has two addresses of its own: {addresses:?}");
    assert_eq!(host.ports("br-web").len(), ENDPOINTS);
    assert_eq!(host.address_texts("br-web").len(), 2);
}

#[test]
fn parallel_adds_and_dels_do_not_disturb_each_other() {
    let host = Host::new();
    let _outside = host.outside();
    host.prepare_network(&nat_network());
    let sandboxes = host.sandboxes(ENDPOINTS);
    let before = host.snapshot();
    let (even, odd): (Vec<_>, Vec<_>) = sandboxes.iter().enumerate().partition(|(n, _)| n % 2 == 0);
    let even: Vec<&Sandbox> = even.into_iter().map(|(_, sandbox)| sandbox).collect();
    let odd: Vec<&Sandbox> = odd.into_iter().map(|(_, sandbox)| sandbox).collect();
    for sandbox in &even {
        host.add(&nat_network(), sandbox).succeeds();
    }
    // In each round, DEL for one half and ADD for the other half run at the same time.
    for (leaving, coming) in [(&even, &odd), (&odd, &even), (&even, &odd)] {
        let starts = leaving.iter().zip(coming).flat_map(|(goes, comes)| {
            [host.call("DEL", &nat_network(), goes).start(), host.call("ADD", &nat_network(), comes).start()]
        });
        let running: Vec<_> = starts.collect();
        for call in running {
            call.finish().succeeds();
        }
        for sandbox in coming {
            sandbox.assert_reaches("198.51.100.2");
        }
        for sandbox in leaving {
            assert!(!sandbox.has_link("eth0"));
        }
    }
    let running: Vec<_> = odd.iter().map(|sandbox| host.call("DEL", &nat_network(), sandbox).start()).collect();
    for call in running {
        call.finish().succeeds_silently();
    }
    host.assert_unchanged(&before);
}

#[test]
fn parallel_adds_to_several_networks() {
    let host = Host::new();
    let confs: Vec<_> = (0..4)
        .map(|n| cnm_tests::Conf::bridge(&format!("n{n}")).with_nat().subnet(&format!("10.{n}.0.0/24")))
        .collect();
    let sandboxes = host.sandboxes(8);
    let calls: Vec<_> =
        sandboxes.iter().enumerate().map(|(n, sandbox)| host.call("ADD", &confs[n % 4], sandbox).start()).collect();
    for (n, call) in calls.into_iter().enumerate() {
        let address = call.finish().result().ip().to_string();
        assert!(address.starts_with(&format!("10.{}.0.", n % 4)), "{address}");
    }
    for n in 0..4 {
        assert_eq!(host.ports(&format!("br-n{n}")).len(), 2);
    }
}
