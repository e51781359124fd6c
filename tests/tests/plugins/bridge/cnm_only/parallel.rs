//! Parallel ADD and DEL.

use cnm_tests::Host;

use super::assert_no_firewall_rules;
use crate::bridge::nat_network;

#[test]
fn parallel_adds_and_dels_leave_nothing() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let conf = nat_network().with("ipMasqBackend", backend).with("macspoofchk", true);
        host.prepare_network(&conf);
        let sandboxes = host.sandboxes(16);
        let before = host.snapshot();
        for _ in 0..2 {
            host.run_in_parallel("ADD", &conf, &sandboxes);
            host.run_in_parallel("DEL", &conf, &sandboxes);
        }
        assert_no_firewall_rules(&host);
        host.assert_unchanged(&before);
    }
}

/// DEL of the last endpoint deletes the network's firewall rules. A parallel ADD must still get its rules.
#[test]
fn del_of_the_last_endpoint_does_not_break_a_parallel_add() {
    let host = Host::new();
    let _outside = host.outside();
    let conf = nat_network().with("icc", false);
    host.prepare_network(&conf);
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let before = host.snapshot();
    host.add(&conf, &one).succeeds();
    for _ in 0..12 {
        let pair = [host.call("DEL", &conf, &one).start(), host.call("ADD", &conf, &two).start()];
        for call in pair {
            call.finish().succeeds();
        }
        two.assert_reaches("198.51.100.2");
        let pair = [host.call("DEL", &conf, &two).start(), host.call("ADD", &conf, &one).start()];
        for call in pair {
            call.finish().succeeds();
        }
        one.assert_reaches("2001:db8:51::2");
    }
    host.del(&conf, &one).succeeds_silently();
    assert_no_firewall_rules(&host);
    host.assert_unchanged(&before);
}

#[test]
fn parallel_add_and_del_of_one_endpoint_leave_nothing_after_another_del() {
    let host = Host::new();
    let conf = nat_network();
    host.prepare_network(&conf);
    let one = host.sandbox("one");
    let before = host.snapshot();
    for _ in 0..10 {
        let add = host.call("ADD", &conf, &one).start();
        let del = host.call("DEL", &conf, &one).start();
        let _ = add.finish();
        del.finish().succeeds_silently();
        host.del(&conf, &one).succeeds_silently();
        host.assert_unchanged(&before);
    }
}
