//! DEL and CHECK of the queueing disciplines on the veth, which the reference plugin ignores.

use cnm_tests::Host;

use crate::bandwidth::{ifb, limits, network};

#[test]
fn del_restores_the_state_before_add() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    for conf in [limits(8_000_000, 0), limits(0, 8_000_000), limits(8_000_000, 8_000_000)] {
        for call in [
            host.call("DEL", &conf.clone().prev_result(&attached), &one),
            host.call("DEL", &crate::bandwidth::bandwidth(), &one),
            host.call("DEL", &conf, &one).netns(""),
        ] {
            host.add_chained(&conf, &one, &attached).succeeds();
            call.run().succeeds_silently();
            host.assert_unchanged(&before);
        }
    }
}

#[test]
fn no_program_is_started() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = limits(8_000_000, 8_000_000).prev_result(&attached);
    for verb in ["ADD", "CHECK", "DEL"] {
        let (mut calls, outcome) = cnm_tests::SystemCalls::count(host.call(verb, &conf, &one));
        outcome.succeeds();
        if verb == "DEL" {
            // Ignore the plugin's one child, which executes no program and only deletes the ifb device.
            calls.0.retain(|name, count| !(["fork", "clone"].contains(&name.as_str()) && *count == 1));
        }
        calls.assert_starts_no_program();
    }
}

#[test]
fn check_finds_each_missing_object() {
    for (damage, words) in [
        ("tc qdisc del dev PORT root", "PORT on the host is missing"),
        ("tc qdisc del dev DEVICE root", "DEVICE on the host is missing"),
        ("tc qdisc del dev PORT ingress", "PORT on the host does not redirect"),
        ("ip link set DEVICE down", "DEVICE on the host is down"),
        ("ip link del DEVICE", "DEVICE on the host is missing"),
    ] {
        let (host, one, attached) = Host::with_container(&network());
        let resolve = |text: &str| text.replace("PORT", &attached.host_link()).replace("DEVICE", ifb());
        let conf = limits(8_000_000, 16_000_000);
        let result = host.add_chained(&conf, &one, &attached).result();
        let conf = conf.prev_result(&result);
        host.check(&conf, &one).succeeds_silently();
        host.run(&resolve(damage));
        host.check(&conf, &one).fails_with(100, &[&resolve(words)]);
    }
}
