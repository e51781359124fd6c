//! Masquerading to a certain address of the host.

use model::{AttachmentId, Backend, Firewall, Intent, PluginRules};
use netfilter::HostFirewall;

use crate::namespace::{in_namespace, our_tables, ruleset, run};

fn masquerade(outbound: [&str; 2], backend: Backend) -> Vec<Intent> {
    let intents =
        ["10.1.2.3/24", "fd00:1::3/64"].into_iter().zip(outbound).map(|(address, outbound)| Intent::Masquerade {
            device: "cni0".into(),
            address: address.parse().unwrap(),
            outbound: outbound.parse().ok(),
            backend,
        });
    intents.collect()
}

fn attachment(network: &str) -> AttachmentId {
    AttachmentId::new(network, "c0ffee", "eth0")
}

#[test]
fn packets_get_the_outbound_address() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = masquerade(["192.0.2.7", "2001:db8::7"], Backend::Nftables);
        firewall.install(&attachment("mail"), &intents).unwrap();
        let listed = our_tables();
        for rule in ["snat ip to 192.0.2.7", "snat ip6 to 2001:db8::7", "chain snat-cni0-10.1.2.0/24//192.0.2.7 {"] {
            assert!(listed.contains(rule), "{rule}: {listed}");
        }
        assert_eq!(firewall.compare(&attachment("mail"), &intents).unwrap(), Vec::<String>::new());
        run("nft flush chain inet cnm 'snat-cni0-fd00_1__/64//2001_db8__7'");
        let differences = firewall.compare(&attachment("mail"), &intents).unwrap();
        assert!(
            differences[0].contains("snat-cni0-fd00_1__/64//2001_db8__7") && differences.len() == 1,
            "{differences:?}"
        );
        let other = masquerade(["192.0.2.8", ""], Backend::Nftables);
        let error = firewall.install(&attachment("web"), &other).unwrap_err().to_string();
        assert!(error.contains("of mail (chain snat-cni0-10.1.2.0/24//192.0.2.7)"), "{error}");
        firewall.remove_shared("mail").unwrap();
        let left = ruleset();
        assert!(!left.contains("cni0") && !left.contains("net: mail"), "{left}");
    });
}

#[test]
fn iptables_changes_the_source_too() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = masquerade(["192.0.2.7", "2001:db8::7"], Backend::Iptables);
        firewall.install(&attachment("mail"), &intents).unwrap();
        assert_eq!(firewall.compare(&attachment("mail"), &intents).unwrap(), Vec::<String>::new());
        let saved = run("iptables-save -t nat; ip6tables-save -t nat");
        assert!(
            saved.contains("-j SNAT --to-source 192.0.2.7") && saved.contains("-j SNAT --to-source 2001:db8::7"),
            "{saved}"
        );
        firewall.remove(PluginRules::Driver, &attachment("mail"), Some(&intents)).unwrap();
        assert!(!run("iptables-save -t nat; ip6tables-save -t nat").contains("SNAT"));
    });
}
