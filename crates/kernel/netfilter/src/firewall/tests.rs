//! What a second ADD of the same endpoint sends, and error messages.

use model::{AttachmentId, ControlPlane, Hairpin, Protocol, Publication, PublishedPort, SetMark, VxlanSenders};

use super::*;
use crate::testing::run_in_new_netns;

fn all_intents() -> Vec<Intent> {
    let device = || "cni0".to_owned();
    let address: ipnet::IpNet = "10.1.2.3/24".parse().unwrap();
    vec![
        Intent::Masquerade { device: device(), address, outbound: None, backend: Backend::Nftables },
        Intent::Isolate { device: device(), internal: true, isolated: false },
        Intent::SeparateOverlays { device: device() },
        Intent::DropRouterAdvertisements,
        Intent::SpoofCheck { port: "veth0".into(), mac: "02:00:00:00:00:01".parse().unwrap() },
        Intent::Publish(Publication {
            target: address,
            device: Some(device()),
            has_default_route: true,
            ports: vec![PublishedPort { protocol: Protocol::Tcp, host: None, port: 80, target_port: 80 }],
            masquerade: Hairpin::SameNetwork,
            backend: Backend::Nftables,
            conditions: Vec::new(),
            mark: SetMark::Bit(13),
            ingress: false,
            may_wait: false,
            has_forwarder: false,
            gives_way: false,
            confined_ports: Vec::new(),
        }),
        Intent::Vxlan {
            port: 4789,
            vni: 42,
            from: VxlanSenders::Hosts { hosts: vec!["192.0.2.2".parse().unwrap()], device: Some("eth1".into()) },
        },
    ]
}

/// A transaction without effect would still cost milliseconds, and make the plans of concurrent calls outdated.
#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_second_add_changes_nothing_in_nf_tables() {
    run_in_new_netns(|| {
        let mut firewall = HostFirewall::new(|_| Ok(false));
        let attachment = AttachmentId::new("web", "c0ffee", "eth0");
        let mut before = firewall.required_nft().unwrap().generation().unwrap();
        for intent in all_intents() {
            let mut add = || {
                firewall.install(&attachment, std::slice::from_ref(&intent)).unwrap();
                firewall.required_nft().unwrap().generation().unwrap()
            };
            let first = add();
            assert_ne!(first, before, "{intent:?}");
            assert_eq!(add(), first, "{intent:?}");
            before = first;
        }
    });
}

/// `overlay-agent` sets the hosts again and again.
#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_the_same_hosts_of_an_overlay_change_nothing_in_nf_tables() {
    run_in_new_netns(|| {
        let mut firewall = HostFirewall::new(|_| Ok(false));
        let dynamic = Intent::Vxlan {
            port: 4789,
            vni: 42,
            from: VxlanSenders::Dynamic { control_plane: ControlPlane::OverlayAgent, devices: Vec::new() },
        };
        firewall.install(&AttachmentId::new("web", "c0ffee", "eth0"), &[dynamic]).unwrap();
        let mut set = |host: &str| {
            firewall.set_vxlan_hosts("web", 4789, 42, &[host.parse().unwrap()]).unwrap();
            firewall.required_nft().unwrap().generation().unwrap()
        };
        let first = set("192.0.2.2");
        assert_eq!(set("192.0.2.2"), first);
        assert_ne!(set("192.0.2.3"), first);
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_only_an_unsupported_operation_is_explained_by_missing_labels() {
    run_in_new_netns(|| {
        let mut firewall = HostFirewall::new(|_| Ok(false));
        let nft = firewall.required_nft().unwrap();
        let mut explained =
            |errno| host::explain_missing_feature(KernelError::new("add a rule", errno, "refused"), nft);
        // This kernel has all modules.
        for errno in [1, 2] {
            assert_eq!(explained(errno), KernelError::new("add a rule", errno, "refused"));
        }
        let error = explained(95);
        assert_eq!((error.what.as_str(), error.errno), ("add a rule", 95));
        assert!(error.message.contains("CONFIG_NF_CONNTRACK_LABELS"), "{error}");
    });
}

/// A transaction must fit into the socket's buffer, whose size the host decides.
#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_many_ports_are_published_and_deleted_by_several_transactions() {
    run_in_new_netns(|| {
        let mut firewall = HostFirewall::new(|_| Ok(false));
        let attachment = AttachmentId::new("web", "c0ffee", "eth0");
        let port = |port| PublishedPort { protocol: Protocol::Tcp, host: None, port, target_port: port };
        let mut intents = all_intents();
        intents.retain_mut(|intent| {
            let Intent::Publish(publication) = intent else { return false };
            publication.ports = (1..=200).map(port).collect();
            true
        });
        let generation = |firewall: &mut HostFirewall| firewall.required_nft().unwrap().generation().unwrap();
        let before = generation(&mut firewall);
        firewall.install(&attachment, &intents).unwrap();
        let published = generation(&mut firewall);
        assert_eq!(published - before, 4, "at most 64 ports in each");
        firewall.remove(PluginRules::Portmap, &attachment, None).unwrap();
        assert_eq!(generation(&mut firewall) - published, 4);
    });
}
