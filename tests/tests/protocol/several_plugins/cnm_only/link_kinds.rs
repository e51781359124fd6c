//! STATUS for the kinds of links that a kernel may lack.

use cnm_tests::{Conf, Feature, Host, Lan};

/// Returns a network for each kind of link, with the kernel feature that some machines lack.
fn networks() -> Vec<(Conf, Option<Feature>)> {
    let network = |kind| Conf::new(kind, "lan").version("1.1.0").subnet("10.7.0.0/24");
    vec![
        (network("ipvlan").with("master", "eth0"), Some(Feature::Ipvlan)),
        (network("vlan").with("master", "eth0").with("vlanId", 10), Some(Feature::VlanDevices)),
        (network("macvlan").with("master", "eth0.10"), Some(Feature::VlanDevices)),
        (network("macvlan").with("internal", true), Some(Feature::Dummy)),
        (network("dummy"), Some(Feature::Dummy)),
        (network("vrf").with("vrfname", "blue"), Some(Feature::Vrf)),
        (network("macvlan").with("master", "eth0"), None),
        (network("bridge"), None),
        (network("ptp"), None),
        (network("tap"), None),
        (network("bandwidth").with("egressRate", 1_000_000).with("egressBurst", 100_000), None),
    ]
}

#[test]
fn status_fails_only_for_a_kind_that_the_kernel_can_never_have() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let has_modules = host.read_file("/proc/modules").is_some();
    let links = host.links().len();
    for (conf, feature) in networks() {
        match feature.filter(|feature| !feature.is_available()) {
            None => host.status(&conf).succeeds_silently(),
            Some(feature) if !has_modules => drop(host.status(&conf).fails_with(50, &[feature.option()])),
            // The result depends on whether this machine has a list of its modules.
            Some(_) => {}
        }
    }
    assert_eq!(host.links().len(), links);

    if !has_modules && !Feature::WireGuard.is_available() {
        let overlay = Conf::new("vxlan-overlay", "lan").version("1.1.0").with("vni", 7).with("encrypted", true);
        host.status(&overlay).fails_with(50, &["the kernel lacks wireguard"]);
    }
}

#[test]
fn status_succeeds_if_it_cannot_find_out_whether_the_kernel_loads_modules() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.run("mount -t tmpfs none /proc/sys/kernel");
    host.try_run("mount -t tmpfs none /lib/modules");
    for (conf, _) in networks() {
        host.status(&conf).succeeds_silently();
    }
}
