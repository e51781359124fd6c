//! Alternative names of links that need a kernel with all features.

use cnm_tests::{Conf, Feature, Host, Lan, require_features};

use super::{LONG, NAMES, add_names, assert_intact, call_all_commands, network};

#[test]
fn ipvlan_and_vlan_find_their_parent() {
    require_features(&[Feature::Ipvlan, Feature::VlanDevices]);
    let host = Host::new();
    let _lan = Lan::new(&host);
    add_names(&host, "eth0");
    for name in NAMES {
        call_all_commands(&host, &network("ipvlan", "master", name), || ());
        call_all_commands(&host, &network("vlan", "master", name).with("vlanId", 10), || ());
    }
}

#[test]
fn bridge_and_vrf_find_their_vrf() {
    require_features(&[Feature::Vrf]);
    let host = Host::new();
    let (two, attached) = host.attach(&Conf::bridge("web").subnet("10.8.0.0/24"), "two");
    for namespace in [&*host, &*two] {
        namespace.run("ip link add blue up type vrf table 7");
        add_names(namespace, "blue");
    }
    let conf = Conf::new("vrf", "web").with("vrfname", LONG);
    let result = host.add_chained(&conf, &two, &attached).succeeds();
    assert_eq!(two.ports("blue"), ["eth0"]);
    assert_intact(&host, &conf, &two, &result);

    for name in NAMES {
        call_all_commands(&host, &network("bridge", "vrf", name), || assert_eq!(host.ports("blue"), ["cni0"]));
    }
}
