//! Upgrade in place: cnm's DEL deletes the rules that the reference plugins have created.

use model::{
    AttachmentId, Backend, Firewall, ForwardingBackend, Ingress, Intent, KernelNames, PluginRules, Publication,
};
use netfilter::HostFirewall;

use crate::foreign::firewalld;
use crate::foreign::forwarding::forward;
use crate::namespace::{attachment, in_namespace, masquerade, ruleset, run, spoof};
use crate::ports::publish;

const BRIDGE: &str = "/usr/lib/cni/bridge";

/// Runs ADD of the reference plugin for a new namespace, with every option that creates rules.
fn attach(container: &str, last: u8) {
    let conf = format!(
        r#"{{"cniVersion":"1.0.0","name":"web","type":"bridge","bridge":"cni0","isGateway":true,"ipMasq":true,
            "macspoofchk":true,"ipam":{{"type":"static","addresses":[
            {{"address":"10.1.2.{last}/24"}},{{"address":"fd00:1::{last:x}/64"}}]}}}}"#
    );
    std::fs::write("/run/conf", conf).unwrap();
    run(&format!(
        "ip netns add {container} && CNI_COMMAND=ADD CNI_CONTAINERID={container} CNI_NETNS=/run/netns/{container} \
         CNI_IFNAME=eth0 CNI_PATH=/usr/lib/cni {BRIDGE} </run/conf"
    ));
}

fn rules_of(container: &str) -> Vec<String> {
    let chain = attachment(container).masquerade_chain();
    let all = ruleset() + &run("iptables-save -t nat; ip6tables-save -t nat");
    let own = all.lines().filter(|line| line.contains(container) || line.contains(&chain));
    // The counters change.
    own.map(|line| line.split_once(" counter ").map_or(line, |(rule, _)| rule).to_owned()).collect()
}

#[test]
fn del_deletes_the_rules_of_the_reference_plugin() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let known = [
            masquerade("10.1.2.3/24", Backend::Nftables),
            masquerade("fd00:1::3/64", Backend::Nftables),
            spoof("veth0", "02:00:00:00:00:01"),
        ];
        attach("keep", 9);
        let kept = rules_of("keep");
        assert_eq!(kept.len(), 18, "{kept:?}");
        for known in [Some(&known[..]), None] {
            attach("c0ffee", 3);
            assert_eq!(rules_of("c0ffee").len(), kept.len());
            firewall.remove(PluginRules::Driver, &attachment("c0ffee"), known).unwrap();
            assert_eq!(rules_of("c0ffee"), Vec::<String>::new());
            assert_eq!(rules_of("keep"), kept);
            run("ip netns del c0ffee");
        }
        firewall.remove_invalid(PluginRules::Driver, "web", &[]).unwrap();
        assert!(!run("iptables-save -t nat").contains("CNI-"), "{}", run("iptables-save -t nat"));
    });
}

#[test]
fn our_iptables_rules_are_those_of_the_reference_plugin() {
    in_namespace(|| {
        let rules = || {
            let text = run("iptables-save -t nat; ip6tables-save -t nat");
            text.lines().filter(|line| line.contains("CNI-")).map(str::to_owned).collect::<Vec<String>>()
        };
        attach("c0ffee", 3);
        let theirs = rules();
        let intents = [masquerade("10.1.2.3/24", Backend::Iptables), masquerade("fd00:1::3/64", Backend::Iptables)];
        let mut firewall = HostFirewall::new(linux::is_own_address);
        assert_eq!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        firewall.remove(PluginRules::Driver, &attachment("c0ffee"), Some(&intents)).unwrap();
        assert_eq!(rules(), Vec::<String>::new());
        firewall.install(&attachment("c0ffee"), &intents).unwrap();
        assert_eq!(rules(), theirs);
        // After a downgrade, DEL of the reference plugin deletes cnm's rules.
        run("CNI_COMMAND=DEL CNI_CONTAINERID=c0ffee CNI_NETNS=/run/netns/c0ffee CNI_IFNAME=eth0 \
             CNI_PATH=/usr/lib/cni /usr/lib/cni/bridge </run/conf");
        assert_eq!(rules(), Vec::<String>::new());
    });
}

/// Debian's version of the reference plugin does not create this table, so the test writes it as version 1.5 does.
#[test]
fn del_deletes_the_nftables_rules_of_the_reference_plugin() {
    in_namespace(|| {
        run("nft 'add table inet cni_plugins_masquerade; add chain inet cni_plugins_masquerade masq_checks'");
        let attachments = [("c0ffee", 3), ("keep", 9)].map(|(container, last)| (attachment(container), last));
        let add = |attachment: &AttachmentId, last: u8| {
            for (family, address, net) in
                [("ip", format!("10.1.2.{last}"), "10.1.2.0/24"), ("ip6", format!("fd00:1::{last}"), "fd00:1::/64")]
            {
                run(&format!(
                    "nft 'add rule inet cni_plugins_masquerade masq_checks {family} saddr == {address} {family} daddr != \
                     {net} masquerade comment \"{}\"'",
                    attachment.comment()
                ));
            }
        };
        let mut firewall = HostFirewall::new(linux::is_own_address);
        add(&attachments[1].0, attachments[1].1);
        let kept = ruleset();
        add(&attachments[0].0, attachments[0].1);
        let intents = [masquerade("10.1.2.3/24", Backend::Nftables)];
        assert_eq!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        firewall.remove(PluginRules::Driver, &attachment("c0ffee"), Some(&intents)).unwrap();
        assert_eq!(ruleset(), kept);
        firewall.remove_invalid(PluginRules::Driver, "other", &[]).unwrap();
        assert_eq!(ruleset(), kept);
        firewall.remove_invalid(PluginRules::Driver, "web", &[attachment("c0ffee")]).unwrap();
        assert!(!ruleset().contains("keep"), "{}", ruleset());
    });
}

/// Debian's version of the reference plugin has no nftables for `portmap`, so the test writes the rules as version 1.6
/// does.
#[test]
fn del_deletes_the_ports_that_the_reference_plugin_has_published_by_nftables() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [publish("10.1.2.3/24", "cni0", &["8080/tcp"])];
        assert_ne!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        let add = |container: &str, port: u16| {
            run(&format!(
                "nft 'add rule ip cni_hostport hostports tcp dport {port} dnat to 10.1.2.3:80 comment \"{container}\"
                      add rule ip cni_hostport hostip_hostports ip daddr 192.0.2.1 tcp dport {port} dnat to 10.1.2.3:80 \
                          comment \"{container}\"
                      add rule ip cni_hostport masquerading ip saddr 10.1.2.3 ip daddr 10.1.2.3 masquerade \
                          comment \"{container}\"'"
            ));
        };
        run("nft 'table ip cni_hostport { chain hostports { }; chain hostip_hostports { }; \
             chain masquerading { type nat hook postrouting priority 100; }; }'");
        add("keep", 8081);
        let kept = ruleset();
        assert_ne!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        add("c0ffee", 8080);
        assert_eq!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        firewall.remove(PluginRules::Portmap, &attachment("c0ffee"), None).unwrap();
        assert_eq!(ruleset(), kept);
    });
}

/// The backend of `portmap` may be another one after an upgrade.
#[test]
fn check_accepts_ports_that_are_published_by_iptables() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [publish("10.1.2.3/24", "cni0", &["8080/tcp"])];
        let Intent::Publish(publication) = &intents[0] else { unreachable!() };
        let before = [Intent::Publish(Publication { backend: Backend::Iptables, ..publication.clone() })];
        firewall.install(&attachment("c0ffee"), &before).unwrap();
        assert_eq!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        assert_ne!(firewall.compare(&attachment("other"), &intents).unwrap(), Vec::<String>::new());
        firewall.remove_invalid(PluginRules::Portmap, "web", &[attachment("c0ffee")]).unwrap();
        assert_eq!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        firewall.remove_invalid(PluginRules::Portmap, "web", &[]).unwrap();
        assert_ne!(firewall.compare(&attachment("c0ffee"), &intents).unwrap(), Vec::<String>::new());
        assert_ne!(firewall.compare(&attachment("c0ffee"), &before).unwrap(), Vec::<String>::new());
    });
}

/// The reference plugin deletes the two chains of a source address check one after the other.
#[test]
fn del_deletes_what_an_interrupted_del_of_the_reference_plugin_has_left() {
    for chain in ["cni-br-iface-c0ffee-eth0", "cni-br-iface-c0ffee-eth0-mac"] {
        in_namespace(move || {
            run(&format!("nft 'table bridge nat {{ chain PREROUTING {{ }}; chain {chain} {{ }}; }}'"));
            HostFirewall::new(linux::is_own_address).remove(PluginRules::Driver, &attachment("c0ffee"), None).unwrap();
            assert!(!ruleset().contains(chain), "{}", ruleset());
        });
    }
}

/// The reference plugin's rules name no owner, so DEL finds them by the addresses in prevResult.
#[test]
fn del_deletes_the_forwarding_rules_of_the_reference_plugin() {
    in_namespace(|| {
        let accepted = || run("{ iptables-save; ip6tables-save; } | grep '^-A CNI-FORWARD.*ACCEPT' || true");
        let mut firewall = HostFirewall::new(linux::is_own_address);
        run("ip netns add space");
        for last in [9, 3] {
            let conf = format!(
                r#"{{"cniVersion":"1.0.0","name":"web","type":"firewall","backend":"iptables","prevResult":{{
                    "cniVersion":"1.0.0","interfaces":[{{"name":"eth0","sandbox":"/run/netns/space"}}],
                    "ips":[{{"address":"10.1.2.{last}/24","interface":0}},{{"address":"fd00:1::{last}/64","interface":0}}]}}}}"#
            );
            std::fs::write("/run/conf", conf).unwrap();
            run(
                "CNI_COMMAND=ADD CNI_CONTAINERID=c0ffee CNI_NETNS=/run/netns/space CNI_IFNAME=eth0 CNI_PATH=/usr/lib/cni \
                 /usr/lib/cni/firewall </run/conf",
            );
        }
        assert_eq!(accepted().lines().count(), 8);
        let assert_only_its_rules_are_accepted = |firewall: &mut HostFirewall| {
            for backend in [ForwardingBackend::Nftables, ForwardingBackend::Iptables] {
                let known = [forward(3, backend, Ingress::Open, false)];
                assert_eq!(
                    firewall.compare(&attachment("c0ffee"), &known).unwrap(),
                    Vec::<String>::new(),
                    "{backend:?}"
                );
                let missing = [forward(4, backend, Ingress::Open, false)];
                assert_ne!(
                    firewall.compare(&attachment("c0ffee"), &missing).unwrap(),
                    Vec::<String>::new(),
                    "{backend:?}"
                );
            }
        };
        assert_only_its_rules_are_accepted(&mut firewall);
        // With `backend: iptables`, the addresses are in no zone.
        firewalld::start(true);
        assert_only_its_rules_are_accepted(&mut HostFirewall::new(linux::is_own_address));
        firewall.remove(PluginRules::Firewall, &attachment("c0ffee"), None).unwrap();
        assert_eq!(accepted().lines().count(), 8, "the addresses are unknown");
        let known = [forward(3, ForwardingBackend::Nftables, Ingress::Open, false)];
        firewall.remove(PluginRules::Firewall, &attachment("c0ffee"), Some(&known)).unwrap();
        let left = accepted();
        assert!(left.lines().count() == 4 && !left.contains("10.1.2.3/") && !left.contains("fd00:1::3/"), "{left}");
    });
}
