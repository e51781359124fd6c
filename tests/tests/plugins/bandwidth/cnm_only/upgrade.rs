//! Upgrade and downgrade: cnm's plugin and the reference plugin can take over each other's containers.

use cnm_tests::{Host, Plugins};

use crate::bandwidth::{ifb, limits, network};

#[test]
fn each_plugin_checks_and_deletes_the_limits_of_the_other() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    for (first, second) in [(&ours, &reference), (&reference, &ours)] {
        for conf in [limits(8_000_000, 0), limits(0, 8_000_000), limits(8_000_000, 16_000_000)] {
            let (host, one, attached) = Host::with_container(&network());
            let before = host.snapshot();
            let result =
                host.call("ADD", &conf.clone().prev_result(&attached), &one).with_plugins(first).run().result();
            let conf = conf.clone().prev_result(&result);
            host.call("CHECK", &conf, &one).with_plugins(second).run().succeeds_silently();
            host.call("DEL", &conf, &one).with_plugins(second).run().succeeds_silently();
            assert!(!host.has_link(ifb()));
            if *second == ours {
                host.assert_unchanged(&before);
            } else {
                host.try_run(&format!("tc qdisc del dev {} root", attached.host_link()));
            }
        }
    }
}

/// The reference plugin names the ifb device after the container only. So cnm's plugin must use another name for a
/// second interface, and each DEL must delete the right device.
#[test]
fn a_second_interface_does_not_use_the_device_of_the_reference_plugin() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = limits(0, 8_000_000);
    host.call("ADD", &conf.clone().prev_result(&attached), &one).with_plugins(&Plugins::reference()).run().succeeds();
    let second = host.call("ADD", &crate::bandwidth::network(), &one).ifname("eth1").run().result();
    let result = host.call("ADD", &conf.clone().prev_result(&second), &one).ifname("eth1").run().result();
    let other = result.interfaces().last().expect("its device").clone();
    assert_ne!(other, ifb());
    host.call("DEL", &conf, &one).ifname("eth1").run().succeeds_silently();
    assert!(host.has_link(ifb()) && !host.has_link(&other));
    host.del(&conf, &one).succeeds_silently();
    assert!(!host.has_link(ifb()));
}
