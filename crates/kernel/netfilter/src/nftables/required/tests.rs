use model::{AttachmentId, Mac};

use super::*;

fn names(required: &RequiredObjects) -> Vec<String> {
    required.chains.iter().map(SharedChain::name).collect()
}

#[test]
fn endpoints_in_a_subnet_share_a_chain_and_iptables_needs_none() {
    let masquerade = |address: &str, backend| Intent::Masquerade {
        device: "cni0".into(),
        address: address.parse().unwrap(),
        outbound: None,
        backend,
    };
    let attachment = AttachmentId::new("web", "c0ffee", "eth0");
    let intents = [
        masquerade("10.1.2.3/24", Backend::Nftables),
        masquerade("10.1.2.4/24", Backend::Nftables),
        masquerade("10.1.3.4/24", Backend::Iptables),
        Intent::Isolate { device: "cni0".into(), internal: false, isolated: false },
    ];
    let required = RequiredObjects::for_intents(&attachment, &intents);
    assert_eq!(names(&required), ["ipmasq-cni0-10.1.2.0/24"]);
    assert_eq!(required.elements, [required.chains[0].network_owner_element("web")]);
    assert_eq!(required.bases.len(), 2);
    assert_eq!(endpoint_elements(&attachment, &intents), []);
    let spoof = [Intent::SpoofCheck { port: "veth1".into(), mac: Mac([2, 0, 0, 0, 0, 1]) }];
    assert_eq!(RequiredObjects::for_intents(&attachment, &spoof).elements, endpoint_elements(&attachment, &spoof));
    assert_eq!(endpoint_elements(&attachment, &spoof).len(), 2);
}

#[test]
fn the_key_of_an_owner_begins_with_the_tag_of_its_network() {
    let subnet = "10.1.2.0/24".parse().unwrap();
    let chain_owner = |device| SharedChain::of_subnet(&masquerade::SUBNET, device, subnet).network_owner_element("web");
    assert!(chain_owner("cni0").to_string().starts_with("0xcbead8fe . 0x640f4d4a . "), "{}", chain_owner("cni0"));
    assert_eq!(chain_owner("cni0").comment, "cbead8fe640f4d4a-0000000000000000, net: web");
    assert_ne!(chain_owner("cni0").key, chain_owner("cni1").key);
}

#[test]
fn names_of_shared_chains_can_be_parsed() {
    let subnet = |kind, device, subnet: &str| SharedChain::of_subnet(kind, device, subnet.parse().unwrap());
    let chains = [
        (subnet(&masquerade::SUBNET, "cni0", "10.1.2.0/24"), "ipmasq-cni0-10.1.2.0/24"),
        (subnet(&masquerade::SUBNET, "a-b@", "fd00:1::/64"), "ipmasq-a-b/40-fd00_1__/64"),
        (subnet(&masquerade::SUBNET, "cni0", "::/0"), "ipmasq-cni0-__/0"),
        (SharedChain::of_device(&isolation::INTERNAL, "cni0"), "isolate-internal-cni0"),
        (SharedChain::of_device(&isolation::WITHOUT_ICC, "a-b.1_c"), "isolate-icc-a-b.1_c"),
        (SharedChain::of_device(&isolation::INTERNAL_WITHOUT_ICC, "br@%é"), "isolate-all-br/40/25/c3/a9"),
        (SharedChain::of_device(&ingress_policy::SAME_BRIDGE, "a-b"), "ingress-same-bridge-a-b"),
        (SharedChain::of_device(&ingress_policy::ISOLATED, "cni0"), "ingress-isolated-cni0"),
        (subnet(&marker_chains::ACCEPT, "br-a", "10.1.2.0/24"), "accept-br-a-10.1.2.0/24"),
        (subnet(&marker_chains::ACCEPT, "", "fd00::3/128"), "accept--fd00__3/128"),
    ];
    for (chain, name) in chains {
        assert_eq!(chain.name(), name);
        let parsed = SharedChain::parse(name, &KINDS).unwrap();
        assert_eq!((parsed.kind.prefix, parsed.device, parsed.subnet), (chain.kind.prefix, chain.device, chain.subnet));
    }
    assert_eq!(subnet(&masquerade::SUBNET, "cni0", "10.1.2.3/24").name(), "ipmasq-cni0-10.1.2.0/24");
}

#[test]
fn other_names_are_refused() {
    for name in [
        "",
        "postrouting",
        "ipmasq-",
        "ipmasq-x",
        "ipmasq-cni0",
        "ipmasq-cni0-x",
        "ipmasq--10.1.2.0/24",
        "open-cni0",
        "isolate-internal-",
        "ingress-cni0",
        "ingress-isolated-",
        "accept-cni0",
        "accept-cni0-",
        "isolate-internal-a/zz",
        "isolate-internal-a/4",
    ] {
        assert!(SharedChain::parse(name, &KINDS).is_none(), "{name}");
    }
}

/// Some kernels have no nftables for bridges.
#[test]
fn only_the_rule_for_router_advertisements_can_be_omitted() {
    let attachment = AttachmentId::new("web", "c0ffee", "eth0");
    let isolate = Intent::Isolate { device: "cni0".into(), internal: true, isolated: false };
    let mut required = RequiredObjects::for_intents(&attachment, &[Intent::DropRouterAdvertisements, isolate.clone()]);
    let rest = RequiredObjects::for_intents(&attachment, std::slice::from_ref(&isolate));
    assert!(required.remove_router_advertisements());
    assert!(required.bases.len() == 1 && std::ptr::eq(required.bases[0], rest.bases[0]));
    assert_eq!(required.elements, rest.elements);
    assert!(!required.remove_router_advertisements());
}
