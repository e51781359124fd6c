//! Links have the GSO and GRO sizes of the uplink.

use cnm_tests::{Conf, Host, Namespace};

use crate::bridge::nat_network;

fn sizes(namespace: &Namespace, link: &str) -> [u64; 2] {
    let link = &namespace.json(&format!("ip -json -details link show {link}"))[0];
    ["gso_max_size", "gro_max_size"].map(|key| link[key].as_u64().expect("a size"))
}

/// Connects a container, and returns the sizes of its bridge and of both ends of its veth pair.
fn attach(host: &Host, conf: &Conf, name: &str) -> [[u64; 2]; 3] {
    let (sandbox, result) = host.attach(conf, name);
    let on_host = |index: usize| result["interfaces"][index]["name"].as_str().expect("a name").to_owned();
    [sizes(host, &on_host(0)), sizes(host, &on_host(1)), sizes(&sandbox, "eth0")]
}

fn set_uplink(host: &Host, [gso, gro]: [u64; 2]) {
    host.run(&format!("ip link set eth0 gso_max_size {gso} gro_max_size {gro}"));
    host.run("ip route replace default via 198.51.100.2");
}

#[test]
fn new_links_and_their_bridge_follow_the_uplink() {
    let host = Host::new();
    let _outside = host.outside();
    for (number, uplink) in [[65536, 65536], [196_608, 131_072], [32768, 65536], [65536, 65536]].into_iter().enumerate()
    {
        set_uplink(&host, uplink);
        assert_eq!(attach(&host, &nat_network(), &format!("c{number}")), [uplink; 3]);
    }
}

#[test]
fn sizes_are_not_raised_on_an_overlay_or_on_the_bridge_of_another_program() {
    let host = Host::new();
    let _outside = host.outside();
    set_uplink(&host, [196_608; 2]);

    host.run("ip link add br-web type bridge");
    assert_eq!(attach(&host, &nat_network(), "one"), [[65536; 2]; 3]);

    let overlay =
        Conf::new("vxlan-overlay", "shop").with("vni", 7).with("peers", ["198.51.100.1", "198.51.100.2"].as_slice());
    assert_eq!(attach(&host, &overlay.host_range("10.94.0.0/16"), "two"), [[65536; 2]; 3]);
}
