//! Ports that all hosts of an overlay publish.

use std::collections::BTreeMap;

use model::{AttachmentId, Family, Firewall, Intent, PluginRules, Protocol, Publication, network_group};
use netfilter::{HostFirewall, IngressHost, IngressPorts, PortTargets};

use crate::namespace::{in_namespace, ruleset, run};
use crate::ports::publish;

/// What an endpoint of an overlay with `ingress` needs.
pub(crate) fn overlay(device: &str) -> [Intent; 2] {
    Family::BOTH.map(|family| Intent::Ingress { device: device.into(), family })
}

/// Returns a port with these containers.
fn ports(port: u16, targets: &[&str]) -> IngressPorts {
    let targets = targets.iter().map(|target| target.parse().unwrap()).collect();
    BTreeMap::from([((Protocol::Tcp, port), PortTargets { device: "ov94".into(), targets, ..Default::default() })])
}

/// What `overlay-agent` writes for a port with containers on two hosts.
pub(crate) fn write_as_agent(firewall: &mut HostFirewall) {
    let host = IngressHost {
        group: network_group("web"),
        addresses: "240.32.0.0/12".parse().unwrap(),
        mac: "02:76:c0:00:02:02".parse().unwrap(),
    };
    firewall.set_ingress_hosts(&[host]).unwrap();
    let targets = ["10.94.1.2:80", "240.16.0.1:80", "[fd4f:d378:53ed::f010:1]:80"];
    let mut ports: IngressPorts = [8080, 9000, 9001].into_iter().flat_map(|port| ports(port, &targets)).collect();
    ports.values_mut().for_each(|port| port.retries = true);
    firewall.set_ingress_ports(&IngressPorts::new(), &ports).unwrap();
}

#[test]
fn the_rules_of_a_port_follow_from_its_containers() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&AttachmentId::new("web", "a", "eth0"), &overlay("ov94")).unwrap();
        let before = ruleset();
        // Without ports, the agent creates nothing.
        firewall.set_ingress_ports(&IngressPorts::new(), &IngressPorts::new()).unwrap();
        firewall.set_ingress_hosts(&[]).unwrap();
        assert_eq!(ruleset(), before);

        let one = ports(8080, &["10.94.1.2:80"]);
        firewall.set_ingress_ports(&IngressPorts::new(), &one).unwrap();
        let chain = || run("nft list chain inet cnm ingress-tcp-8080");
        assert!(chain().contains("10.94.1.2 . 80") && !chain().contains("ip6 to"), "{}", chain());
        let two = ports(8080, &["10.94.1.2:80", "240.16.0.1:80"]);
        firewall.set_ingress_ports(&one, &two).unwrap();
        assert!(chain().contains("mod 2") && chain().contains("240.16.0.1 . 80"), "{}", chain());
        let hairpins = || run("nft list set inet cnm hairpins4");
        assert!(hairpins().contains("\"ov94\" . 240.16.0.1 . tcp . 80"), "{}", hairpins());

        let listed = ruleset();
        firewall.set_ingress_ports(&two, &two).unwrap();
        assert_eq!(ruleset(), listed, "nothing has changed");
        run("nft flush chain inet cnm ingress-tcp-8080");
        firewall.set_ingress_ports(&two, &two).unwrap();
        assert!(chain().contains("240.16.0.1 . 80"), "the rules are restored");
        run("nft flush ruleset");
        firewall.set_ingress_ports(&two, &two).unwrap();
        assert!(chain().contains("240.16.0.1 . 80"), "the tables are restored");

        // Without a container on this host, the port of a container in iptables comes first.
        let local_ports = || run("nft list set inet cnm ingress_local_ports");
        assert!(local_ports().contains("tcp . 8080"), "{}", local_ports());
        let remote = ports(8080, &["240.16.0.1:80"]);
        firewall.set_ingress_ports(&two, &remote).unwrap();
        assert!(!local_ports().contains("8080"), "{}", local_ports());

        firewall.set_ingress_ports(&remote, &IngressPorts::new()).unwrap();
        let left = ruleset();
        assert!(!left.contains("ingress-tcp") && !left.contains("240.16.0.1"), "{left}");
    });
}

#[test]
fn many_ports_with_many_containers_are_written() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let targets: Vec<String> =
            (0..800).map(|number| format!("240.16.{}.{}:80", number / 250, number % 250)).collect();
        let targets: Vec<&str> = targets.iter().map(String::as_str).collect();
        let mut all = ports(1, &targets);
        (2..200).for_each(|port| all.extend(ports(port * 2, &targets[..3])));
        firewall.set_ingress_ports(&IngressPorts::new(), &all).unwrap();
        let listed = ruleset();
        assert_eq!(listed.matches("dnat ip to jhash").count(), 199);
        assert!(listed.contains("mod 800") && listed.contains("799 : 240.16.3.49 . 80"));
    });
}

#[test]
fn a_range_of_ports_has_one_chain_and_is_split_when_its_containers_differ() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let range = |numbers: std::ops::Range<u16>| -> IngressPorts {
            let targets = |port| [format!("240.16.0.1:{}", port - 9000), format!("[fd00::2]:{}", port - 9000)];
            numbers.flat_map(|port| ports(port, &targets(port).each_ref().map(String::as_str))).collect()
        };
        let chains = || run("nft list chains inet | grep -o 'ingress-tcp-[0-9-]*' | sort | xargs");

        let mut whole = range(10_000..10_500);
        whole.values_mut().for_each(|port| port.retries = true);
        firewall.set_ingress_ports(&IngressPorts::new(), &whole).unwrap();
        assert_eq!(chains(), "ingress-tcp-10000-10499\n");
        assert!(ruleset().contains("tcp . 10499 : 1499"), "{}", ruleset());
        // Administrators save the rules as text, and load them again.
        run("nft list ruleset >/run/saved && nft flush ruleset && nft -f /run/saved");

        let mut split = range(10_000..10_400);
        split.extend(ports(10_200, &["10.94.1.2:80"]));
        firewall.set_ingress_ports(&whole, &split).unwrap();
        assert_eq!(chains(), "ingress-tcp-10000-10199 ingress-tcp-10200 ingress-tcp-10201-10399\n");

        firewall.set_ingress_ports(&split, &IngressPorts::new()).unwrap();
        let left = ruleset();
        assert!(!left.contains("ingress-tcp") && !left.contains("10399") && !left.contains("240.16.0.1"), "{left}");
    });
}

#[test]
fn containers_of_an_overlay_share_a_port() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let port = |target: &str, device: &str, ingress| {
            let Intent::Publish(publication) = publish(target, device, &["8080/tcp"]) else { unreachable!() };
            [Intent::Publish(Publication { ingress, ..publication })]
        };
        let attachment = |container: &str| AttachmentId::new("web", container, "eth0");
        let error = firewall.install(&attachment("a"), &port("10.94.1.2/16", "ov94", true)).unwrap_err();
        assert!(error.to_string().contains("\"ingress\": true in the entry of vxlan-overlay"), "{error}");

        firewall.install(&attachment("a"), &overlay("ov94")).unwrap();
        for (container, target) in [("a", "10.94.1.2/16"), ("b", "10.94.1.3/16")] {
            firewall.install(&attachment(container), &port(target, "ov94", true)).unwrap();
        }
        let held: Vec<String> = firewall.held_ports().unwrap().iter().map(|port| port.target.to_string()).collect();
        assert_eq!(held, ["10.94.1.2:9080", "10.94.1.3:9080"]);
        for (device, ingress) in [("ov94", false), ("cni0", false)] {
            let error = firewall.install(&attachment("c"), &port("10.94.1.4/16", device, ingress)).unwrap_err();
            assert!(error.to_string().contains("is published by another container"), "{error}");
        }
        // The other one gets the port of the host, until the agent has written its rules.
        firewall.remove(PluginRules::Portmap, &attachment("a"), None).unwrap();
        assert!(run("nft list map inet cnm ports4").contains(": 10.94.1.3 . 9080"));
    });
}
