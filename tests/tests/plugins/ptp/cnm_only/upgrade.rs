//! Containers of the reference plugin.

use cnm_tests::{Host, Plugins};

use crate::ptp::network;

/// Since CNI 0.4.0, DEL gets the result of ADD, with the name of the link on the host.
#[test]
fn check_and_del_find_the_containers_of_the_reference_plugin() {
    for version in ["0.3.1", "1.0.0"] {
        let host = Host::new();
        let conf = network().version(version);
        host.prepare_network(&conf);
        let (one, two) = (host.sandbox("one"), host.sandbox("two"));
        let attach = |sandbox| host.call("ADD", &conf, sandbox).with_plugins(&Plugins::reference()).run().succeeds();
        let attached = attach(&one);
        let before = host.snapshot();
        let result = attach(&two);
        let conf = if version == "1.0.0" { conf.clone().prev_result(&result) } else { conf.clone() };
        if version == "1.0.0" {
            host.check(&conf, &two).succeeds_silently();
        }
        host.del(&conf, &two).succeeds_silently();
        host.assert_unchanged(&before);
        assert!(one.has_link("eth0") && !attached.is_null());
    }
}
