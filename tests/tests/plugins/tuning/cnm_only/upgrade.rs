//! Upgrade and downgrade: cnm's plugin and the reference plugin can take over each other's containers.

use cnm_tests::{Host, Plugins};

use crate::tuning::{DIRECTORY, network, tuning};

#[test]
fn each_plugin_checks_and_restores_the_changes_of_the_other() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    for (first, second) in [(&ours, &reference), (&reference, &ours)] {
        let (host, one, attached) = Host::with_container(&network());
        let original = one.link("eth0");
        let conf = tuning()
            .with("mac", "02:00:00:00:00:77")
            .with("mtu", 1400)
            .with("promisc", true)
            .with("allmulti", true)
            .with("sysctl", serde_json::json!({ "net.core.somaxconn": "517" }));
        let result = host.call("ADD", &conf.clone().prev_result(&attached), &one).with_plugins(first).run().result();
        assert_eq!(host.list_directory(DIRECTORY), ["one_eth0.json"]);
        let conf = conf.prev_result(&result);
        host.call("CHECK", &conf, &one).with_plugins(second).run().succeeds_silently();
        host.call("DEL", &conf, &one).with_plugins(second).run().succeeds_silently();
        let link = one.link("eth0");
        assert_eq!((link.mac, link.mtu, link.promiscuous), (original.mac, 1500, false));
        assert_eq!(host.list_directory(DIRECTORY), Vec::<String>::new());
    }
}

#[test]
fn add_keeps_the_original_values_that_the_reference_plugin_has_saved() {
    let (host, one, attached) = Host::with_container(&network());
    let original = one.link("eth0");
    let first = tuning().with("mac", "02:00:00:00:00:77").prev_result(&attached);
    host.call("ADD", &first, &one).with_plugins(&Plugins::reference()).run().succeeds();
    host.add(&tuning().with("mac", "02:00:00:00:00:78").with("mtu", 1400).prev_result(&attached), &one).succeeds();
    host.del(&tuning(), &one).succeeds_silently();
    assert_eq!((one.link("eth0").mac, one.link("eth0").mtu), (original.mac, 1500));
}
