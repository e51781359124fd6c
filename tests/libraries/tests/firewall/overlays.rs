//! Packets are not forwarded between two overlays.

use model::{AttachmentId, Firewall, Intent};
use netfilter::HostFirewall;

use crate::namespace::{cannot_ping, in_namespace, pings, ruleset, run, topology};

fn first_endpoint(network: &str) -> AttachmentId {
    AttachmentId::new(network, "c1", "eth0")
}

fn separate(device: &str) -> [Intent; 1] {
    [Intent::SeparateOverlays { device: device.into() }]
}

#[test]
fn the_rules_of_an_overlay_are_created_once_and_deleted() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&first_endpoint("web"), &separate("cni0")).unwrap();
        let one = ruleset();
        firewall.install(&first_endpoint("web"), &separate("cni0")).unwrap();
        assert_eq!(ruleset(), one);
        firewall.install(&first_endpoint("db"), &separate("cni1")).unwrap();
        assert_eq!(firewall.compare(&first_endpoint("web"), &separate("cni0")).unwrap(), Vec::<String>::new());
        run("nft delete element inet cnm overlays '{ \"cni0\" }'");
        let differences = firewall.compare(&first_endpoint("web"), &separate("cni0")).unwrap();
        assert_eq!(differences, ["element cni0 of set overlays of table inet cnm is missing"]);
        firewall.remove_shared("db").unwrap();
        firewall.install(&first_endpoint("web"), &separate("cni0")).unwrap();
        assert_eq!(ruleset(), one);
        firewall.remove_shared("web").unwrap();
        let left = ruleset();
        assert!(!left.contains("elements") && !left.contains("cni0"), "{left}");
    });
}

#[test]
fn packets_between_overlays_are_dropped() {
    in_namespace(|| {
        let name = topology();
        // A second bridge with a container.
        run(&format!(
            "ip link add cni1 type bridge && ip link set cni1 up && ip addr add 10.1.9.1/24 dev cni1 && \
             ip netns add {name}far && ip link add far type veth peer name eth0 netns {name}far && \
             ip link set far master cni1 up && ip -n {name}far link set eth0 up && \
             ip -n {name}far addr add 10.1.9.3/24 dev eth0 && ip -n {name}far route add default via 10.1.9.1"
        ));
        let (left, far, outside) = (format!("{name}left"), format!("{name}far"), format!("{name}outside"));
        run(&format!("ip -n {outside} route add 10.1.0.0/16 via 192.0.2.1"));
        assert!(pings(&left, "10.1.9.3") && pings(&far, "10.1.2.3"));
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&first_endpoint("web"), &separate("cni0")).unwrap();
        assert!(pings(&left, "10.1.9.3"), "there is no other overlay");
        firewall.install(&first_endpoint("db"), &separate("cni1")).unwrap();
        assert!(cannot_ping(&left, "10.1.9.3") && cannot_ping(&far, "10.1.2.3"));
        assert!(pings(&left, "10.1.2.4") && pings(&left, "192.0.2.2") && pings(&outside, "10.1.9.3"));
        firewall.remove_shared("db").unwrap();
        assert!(pings(&left, "10.1.9.3"));
    });
}
