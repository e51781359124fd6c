//! Docker's gateway modes: which connections from outside a network accepts.

use model::{AttachmentId, Firewall, Inbound, Intent};
use netfilter::HostFirewall;

use crate::namespace::{allow_accept_rules, in_namespace, our_tables, ruleset, run};

fn first_endpoint(network: &str) -> AttachmentId {
    AttachmentId::new(network, "c1", "eth0")
}

fn inbound(mode: Inbound) -> [Intent; 3] {
    inbound_with(mode, &[])
}

fn inbound_with(mode: Inbound, trusted: &[&str]) -> [Intent; 3] {
    let to = |address: &str| Intent::Inbound {
        device: "cni0".into(),
        address: address.parse().unwrap(),
        mode,
        trusted: trusted.iter().map(|name| (*name).to_owned()).collect(),
    };
    [to("10.1.2.3/24"), to("fd00:1::3/64"), Intent::DropRouterAdvertisements]
}

#[test]
fn each_gateway_mode_has_its_rules() {
    // No chain limits connections with the last mode. It only marks who needs the accept rules in the chains of other
    // programs.
    for (mode, trusted, chain) in [
        (Inbound::HostPorts, &[][..], "chain gateway-mode4-nat-cni0 {"),
        (Inbound::HostPorts, &["eth1", "wg-0"], "chain gateway-mode4-trusted-cni0//eth1//wg-0 {"),
        (Inbound::PublishedPorts, &["eth1"], "chain gateway-mode6-routed-cni0 {"),
        (Inbound::Everything, &[], "chain acceptall-cni0-10.1.2.0/24 {"),
    ] {
        in_namespace(move || {
            let mut firewall = HostFirewall::new(linux::is_own_address);
            let intents = inbound_with(mode, trusted);
            firewall.install(&first_endpoint("web"), &intents).unwrap();
            let listed = our_tables();
            assert!(listed.contains(chain), "{listed}");
            // nft(8) cannot load the tables of iptables.
            run("for table in 'inet cnm' 'bridge cnm'; do nft list table $table; nft delete table $table; done \
                 >/run/listed.nft && nft -f /run/listed.nft");
            assert_eq!(our_tables(), listed);
            assert_eq!(firewall.compare(&first_endpoint("web"), &intents).unwrap(), Vec::<String>::new());
            firewall.install(&first_endpoint("web"), &intents).unwrap();
            assert_eq!(our_tables(), listed, "a second endpoint changes nothing");
            firewall.remove_shared("web").unwrap();
            let left = ruleset();
            assert!(!left.contains("cni0") && !left.contains("net: web"), "{left}");
        });
    }
}

#[test]
fn two_modes_on_one_bridge_are_an_error_that_names_both() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&first_endpoint("web"), &inbound(Inbound::HostPorts)).unwrap();
        let before = ruleset();
        let error = firewall.install(&first_endpoint("db"), &inbound(Inbound::PublishedPorts)).unwrap_err().to_string();
        assert!(error.contains("gateway-mode4-nat-cni0 (used by web)") && error.contains("gatewayModeIPv4"), "{error}");
        assert_eq!(ruleset().matches("net: db").count(), 0, "{before}");
    });
}

/// The gateway mode decides whether the rules in the chains of other programs accept new connections.
#[test]
fn other_programs_chains_accept_new_connections_unless_the_mode_is_nat() {
    for (mode, only_answers) in [(Inbound::HostPorts, 2), (Inbound::PublishedPorts, 0), (Inbound::Everything, 0)] {
        in_namespace(move || {
            allow_accept_rules(&["inet mine"]);
            run("nft 'table inet mine { chain forward { type filter hook forward priority 0; policy drop; }; }'");
            HostFirewall::new(linux::is_own_address).install(&first_endpoint("web"), &inbound(mode)).unwrap();
            let listed = run("nft list table inet mine");
            assert_eq!(listed.matches(" accept comment ").count(), 6, "{listed}");
            assert_eq!(listed.matches("ct state established,related accept").count(), only_answers, "{listed}");
        });
    }
}
