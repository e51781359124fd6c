//! Upgrade and downgrade: cnm's plugin and the reference plugin can take over each other's containers.

use cnm_tests::{Host, Lan, Plugins};

use crate::macvlan::dual_stack_network;

#[test]
fn cnm_checks_and_deletes_containers_of_the_reference_plugin() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&dual_stack_network());
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let before = host.snapshot();
    for sandbox in [&one, &two] {
        let result =
            host.call("ADD", &dual_stack_network(), sandbox).with_plugins(&Plugins::reference()).run().succeeds();
        host.check(&dual_stack_network().prev_result(&result), sandbox).succeeds_silently();
    }
    host.del(&dual_stack_network(), &one).succeeds_silently();
    host.gc(&dual_stack_network().version("1.1.0").valid_attachments(&[("two", "eth0")])).succeeds_silently();
    assert!(two.has_link("eth0"));
    host.del(&dual_stack_network(), &two).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn the_reference_plugin_checks_and_deletes_cnms_containers() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&dual_stack_network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    let result = host.add(&dual_stack_network(), &one).succeeds();
    let conf = dual_stack_network().prev_result(&result);
    host.call("CHECK", &conf, &one).with_plugins(&Plugins::reference()).run().succeeds_silently();
    host.call("DEL", &conf, &one).with_plugins(&Plugins::reference()).run().succeeds_silently();
    host.assert_unchanged(&before);
}
