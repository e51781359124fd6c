//! Published ports with conditions in the language of nft(8).

use model::{Firewall, Intent, PluginRules, Publication};
use netfilter::HostFirewall;

use crate::ingress::{overlay, write_as_agent};
use crate::namespace::{attachment, in_namespace, ruleset, run};
use crate::ports::publish;

fn publish_if(target: &str, ports: &[&str], conditions: &[&str]) -> Intent {
    let Intent::Publish(publication) = publish(target, "cni0", ports) else { unreachable!() };
    let conditions = conditions.iter().map(|&word| word.to_owned()).collect();
    Intent::Publish(Publication { conditions, ..publication })
}

fn intents(last: u8) -> [Intent; 2] {
    [
        publish_if(&format!("10.1.2.{last}/24"), &["80/tcp", "192.0.2.1:53/udp"], &["ip", "saddr", "198.51.100.0/24"]),
        publish_if(&format!("fd00:1::{last}/64"), &["80/tcp"], &["ip6", "saddr", "2001:db8::/32"]),
    ]
}

/// Returns the rules that contain a string, without the name of the attachment's chain.
fn rules(text: &str) -> Vec<String> {
    let listed = ruleset();
    let rules = listed.lines().map(str::trim).filter(|line| line.contains(text) && !line.ends_with('{'));
    rules.map(|rule| rule.split(" published-").next().unwrap().to_owned()).collect()
}

#[test]
fn only_packets_that_meet_the_conditions_reach_the_port() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &intents(3)).unwrap();
        assert_eq!(
            rules(":10"),
            [
                "ip daddr != 127.0.0.2-127.255.255.255 tcp dport 80 dnat ip to 10.1.2.3:1080",
                "ip daddr 192.0.2.1 udp dport 53 dnat ip to 10.1.2.3:1053",
                "ip6 daddr != ::1 tcp dport 80 dnat ip6 to [fd00:1::3]:1080",
            ]
            .map(|rule| format!("{rule} comment \"redirect a port with conditions\""))
        );
        let jumps = ["ip saddr 198.51.100.0/24 jump", "ip6 saddr 2001:db8::/32 jump"];
        assert_eq!(rules("jump published-"), jumps);
        let complete = ruleset();
        firewall.install(&attachment("a"), &intents(3)).unwrap();
        assert_eq!(ruleset(), complete, "a second ADD changes nothing");
        // Another container can have the same ports: the conditions may keep the two apart.
        firewall.install(&attachment("b"), &intents(4)).unwrap();
        assert_eq!(rules("jump published-").len(), 4);
        firewall.remove(PluginRules::Portmap, &attachment("b"), None).unwrap();
        assert_eq!(ruleset(), complete);
        firewall.remove_invalid(PluginRules::Portmap, "web", &[]).unwrap();
        assert_eq!((rules("published-"), rules("10.1.2.3")), (vec![], vec![]));
    });
}

#[test]
fn check_finds_missing_rules_of_conditions_and_add_creates_them() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &intents(3)).unwrap();
        assert_eq!(firewall.compare(&attachment("a"), &intents(3)).unwrap(), Vec::<String>::new());
        let complete = ruleset();
        for (delete, words) in [
            ("jump published-", "that jumps to published-"),
            ("dnat ip to 10.1.2.3:1053", "of table inet cnm has lost rules"),
        ] {
            run(&format!(
                "nft -a list table inet cnm | awk '/^\\tchain/ {{ chain = $2 }} /{delete}/ {{ print chain, \"handle\", $NF }}' | \
                 head -n1 | xargs nft delete rule inet cnm"
            ));
            let differences = firewall.compare(&attachment("a"), &intents(3)).unwrap();
            assert!(differences.len() == 1 && differences[0].contains(words), "{differences:?}");
            firewall.install(&attachment("a"), &intents(3)).unwrap();
            assert_eq!(ruleset(), complete);
        }
    });
}

/// The look-up of the ingress ports matches all clients, so it would hide a later port with conditions.
#[test]
fn ports_with_conditions_precede_the_ingress_ports() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &overlay("ov94")).unwrap();
        write_as_agent(&mut firewall);
        firewall.install(&attachment("a"), &intents(3)).unwrap();
        let chain = run("nft list chain inet cnm publish-conditional");
        assert!(chain.rfind("jump published-").unwrap() < chain.find("@ingress_ports").unwrap(), "{chain}");
    });
}

#[test]
fn an_error_of_nft_names_the_options() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let nonsense = [publish_if("10.1.2.3/24", &["80/tcp"], &["ip", "nonsense"])];
        let error = firewall.install(&attachment("a"), &nonsense).unwrap_err().to_string();
        assert!(error.starts_with("publish ports with conditions: "), "{error}");
        assert!(error.contains("conditionsV4") && error.contains("syntax error"), "{error}");
    });
}
