//! The layout of cnm's tables as a whole: its version, and the replacement of an unknown one.

use std::collections::BTreeSet;
use std::path::PathBuf;

use model::{
    AttachmentId, Backend, ControlPlane, Firewall, Forwarding, ForwardingBackend, Hairpin, Inbound, Ingress, Intent,
    PluginRules, Publication, VxlanSenders,
};
use netfilter::HostFirewall;

use crate::foreign::forwarding::forward;
use crate::ingress;
use crate::namespace::{in_namespace, isolate, masquerade_on, our_tables, our_tables_by, run, spoof};
use crate::ports::publish;

/// Returns an endpoint of each kind of network. Together, they need every rule that there is.
fn all_endpoints() -> Vec<(AttachmentId, Vec<Intent>)> {
    let inbound_with = |device: &str, mode, trusted: &[&str]| {
        ["10.4.0.3/24", "fd00:4::3/64"].map(|address| Intent::Inbound {
            device: device.into(),
            address: address.parse().unwrap(),
            mode,
            trusted: trusted.iter().map(|name| (*name).to_owned()).collect(),
        })
    };
    let inbound = |device: &str, mode| inbound_with(device, mode, &[]);
    let mail = [("10.6.0.3/24", "192.0.2.7"), ("fd00:6::3/64", "2001:db8::7")].map(|(address, outbound)| {
        let (address, outbound) = (address.parse().unwrap(), outbound.parse().ok());
        Intent::Masquerade { device: "cni7".into(), address, outbound, backend: Backend::Nftables }
    });
    let overlay = |vni, from| {
        let device = format!("ov{vni}");
        vec![Intent::SeparateOverlays { device }, Intent::Vxlan { port: 4789, vni, from }]
    };
    let hosts = ["192.0.2.2", "2001:db8::2"].map(|host| host.parse().unwrap()).to_vec();
    let Intent::Publish(publication) = publish("fd00:9::3/64", "cni9", &["8080/tcp"]) else { unreachable!() };
    let web = vec![
        masquerade_on("cni0", "10.1.2.3/24"),
        masquerade_on("cni0", "fd00:1::3/64"),
        Intent::DropRouterAdvertisements,
        spoof("veth3", "02:00:00:00:00:03"),
        forward(3, ForwardingBackend::Nftables, Ingress::SameBridge, true),
        publish("10.1.2.3/24", "cni0", &["8080/tcp", "192.0.2.1:53/udp", "9/sctp"]),
        publish("fd00:1::3/64", "cni0", &["8080/tcp"]),
    ];
    let db = vec![
        publish("10.9.9.3/24", "cni9", &["8080/tcp", "192.0.2.1:53/udp"]),
        Intent::Publish(Publication { masquerade: Hairpin::All, ..publication }),
    ];
    let Intent::Forward(forwarding) = forward(9, ForwardingBackend::Nftables, Ingress::Isolated, false) else {
        unreachable!()
    };
    let sealed =
        vec![Intent::Forward(Forwarding { device: Some("cni1".into()), ..forwarding }), isolate("cni1", true, true)];
    let networks = [
        ("web", web),
        ("db", db),
        ("sealed", sealed),
        ("internal", vec![isolate("cni2", true, false)]),
        ("quiet", vec![isolate("cni3", false, true)]),
        ("nat", inbound("cni4", Inbound::HostPorts).to_vec()),
        ("routed", inbound("cni5", Inbound::PublishedPorts).to_vec()),
        ("open", inbound("cni6", Inbound::Everything).to_vec()),
        ("trusted", inbound_with("cni10", Inbound::HostPorts, &["eth1"]).to_vec()),
        ("mail", mail.to_vec()),
        ("blue", overlay(42, VxlanSenders::Hosts { hosts, device: Some("eth1".into()) })),
        ("red", overlay(43, VxlanSenders::Device("eth1".into()))),
        (
            "green",
            overlay(44, VxlanSenders::Dynamic { control_plane: ControlPlane::Evpn, devices: vec!["eth2".into()] }),
        ),
    ];
    let endpoint = |(network, intents)| (AttachmentId::new(network, "c0ffee", "eth0"), intents);
    networks.into_iter().map(endpoint).collect()
}

fn connect_all(firewall: &mut HostFirewall) {
    for (attachment, intents) in all_endpoints() {
        firewall.install(&attachment, &intents).unwrap();
    }
    firewall.install(&AttachmentId::new("everywhere", "c0ffee", "eth0"), &ingress::overlay("ov45")).unwrap();
}

/// Removes the rules that an upgrade recognises by their form, and not by the layout: those that mark responses, which
/// also depend on the state of iptables, and the jumps to the chains of overlays.
fn only_layout(tables: &str) -> String {
    let lines =
        tables.lines().filter(|line| !line.contains("comment \"cnm accept") && !line.contains("comment \"vni "));
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn listed_layout() -> String {
    only_layout(&our_tables())
}

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/firewall").join(name)
}

mod smoke {
    use super::*;

    /// A user namespace may not add the rules for ingress.
    mod real_root {
        use super::*;

        /// `UPDATE_GOLDEN=1` writes the file of a new layout. The earlier files stand for saved rulesets.
        #[test]
        fn a_change_of_a_rule_needs_a_new_version_of_the_layout() {
            in_namespace(|| {
                connect_all(&mut HostFirewall::new(linux::is_own_address));
                let listed = listed_layout();
                let version = listed.rsplit_once("chain layout-").unwrap().1.split(' ').next().unwrap();
                let golden = file(&format!("layout-{version}.nft"));
                if std::env::var_os("UPDATE_GOLDEN").is_some() && !golden.exists() {
                    std::fs::write(&golden, &listed).unwrap();
                }
                let expected = only_layout(&std::fs::read_to_string(&golden).unwrap());
                assert!(
                    listed == expected,
                    "the rules are not those of {}: change VERSION in nftables/definition.rs, because hosts with running containers keep \
             the old rules otherwise\n{listed}",
                    golden.display()
                );
            });
        }
    }
}

fn assert_check_accepts_all() {
    let before = our_tables();
    let mut firewall = HostFirewall::new(linux::is_own_address);
    for (attachment, intents) in all_endpoints() {
        assert_eq!(firewall.compare(&attachment, &intents).unwrap(), Vec::<String>::new(), "{attachment:?}");
    }
    assert_eq!(our_tables(), before, "CHECK changes nothing");
}

/// Loads the rules that an earlier layout has for [`all_endpoints`], with rules of the administrator.
fn load_layout(layout: u8) {
    run(&format!("nft -f '{}'", file(&format!("layout-{layout}.nft")).display()));
    run("nft 'add set inet cnm banned { type ipv4_addr; elements = { 192.0.2.66 }; }; add chain inet cnm mine; \
         add rule inet cnm mine ip saddr @banned drop; add rule inet cnm admin jump mine; \
         add chain inet cnm own { type filter hook forward priority -5; }'");
}

#[test]
fn add_replaces_an_unknown_layout_and_keeps_the_administrators_rules() {
    for layout in 1..=4 {
        in_namespace(move || {
            load_layout(layout);
            let mut firewall = linux::host_firewall();
            let (attachment, intents) = all_endpoints().remove(0);
            assert!(firewall.compare(&attachment, &intents).unwrap()[0].contains("unknown layout"));

            connect_all(&mut firewall);
            assert_check_accepts_all();
            assert!(run("nft list chain inet cnm admin").contains("jump mine"));
            assert!(run("nft list chain inet cnm mine").contains("@banned drop"));
            run(
                "nft 'flush chain inet cnm admin; delete chain inet cnm mine; delete chain inet cnm own; delete set inet cnm banned'",
            );
            let sorted = |tables: &str| BTreeSet::from_iter(tables.lines().map(str::to_owned));
            let golden = sorted(&only_layout(&std::fs::read_to_string(file("layout-5.nft")).unwrap()));
            let listed = sorted(&listed_layout());
            assert_eq!(Vec::from_iter(listed.symmetric_difference(&golden)), [""; 0], "layout {layout}");
        });
    }
}

#[test]
fn del_and_gc_succeed_with_an_unknown_layout() {
    for layout in 1..=4 {
        in_namespace(move || {
            load_layout(layout);
            for (attachment, intents) in all_endpoints() {
                let mut firewall = linux::host_firewall();
                for plugin in [PluginRules::Portmap, PluginRules::Firewall, PluginRules::Driver] {
                    firewall.remove(plugin, &attachment, Some(&intents)).unwrap();
                    firewall.remove_invalid(plugin, &attachment.network, &[]).unwrap();
                }
                firewall.remove_shared(&attachment.network).unwrap();
            }
            assert!(run("nft list chain inet cnm admin").contains("jump mine"));
        });
    }
}

/// The plugin `firewall` needs only two rules of the chain, but other networks need the rest.
#[test]
fn the_repair_of_one_network_keeps_all_rules_of_the_forward_filter() {
    in_namespace(|| {
        connect_all(&mut HostFirewall::new(linux::is_own_address));
        let complete = our_tables();
        let handle = "$(nft -a list chain inet cnm firewall-forward | sed -n 's/.*jump admin.* # handle //p')";
        run(&format!("nft delete rule inet cnm firewall-forward handle {handle}"));

        let (attachment, intents) = all_endpoints().into_iter().find(|(id, _)| id.network == "sealed").unwrap();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let differences = firewall.compare(&attachment, &intents).unwrap();
        assert_eq!(differences, ["chain firewall-forward of table inet cnm has lost rules"]);
        firewall.install(&attachment, &intents).unwrap();
        assert_eq!(our_tables(), complete);
    });
}

/// Needs `scripts/debian-nft`.
mod deb {
    use super::*;

    /// Administrators save the rules of the host with `nft list ruleset >/etc/nftables.conf`. If nft cannot load one
    /// name or type in this file, the host boots without any rules.
    ///
    /// The version of bullseye cannot load maps whose data has several parts. But it must list them: it aborts if it
    /// does not know the length of a key.
    #[test]
    fn every_version_of_nft_loads_its_own_listing() {
        for release in ["bullseye", "bookworm", "trixie", "sid"] {
            let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
            let target = target.unwrap_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../target"));
            let root = target.join("nft").join(release);
            assert!(root.exists(), "nft of Debian {release} is missing; run: scripts/debian-nft");
            in_namespace(move || {
                let nft = format!("chroot '{}' /usr/sbin/nft", root.display());
                run(&format!("mount -t tmpfs none '{}/tmp'", root.display()));
                let mut firewall = HostFirewall::new(linux::is_own_address);
                connect_all(&mut firewall);
                ingress::write_as_agent(&mut firewall);
                let listed = our_tables_by(&nft);
                assert!(listed.contains("10752") || listed.contains("0x2a00"), "the vni 42 in {listed}");
                if release == "bullseye" {
                    return;
                }
                run(&format!("{nft} list ruleset >'{}/tmp/saved.nft'", root.display()));
                run("nft flush ruleset");
                run(&format!("{nft} -f /tmp/saved.nft"));
                assert_eq!(our_tables_by(&nft), listed, "{release}");
                assert_check_accepts_all();
            });
        }
    }
}
