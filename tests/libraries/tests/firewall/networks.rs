//! Networks with the same bridge or subnet.

use model::{AttachmentId, Firewall, Intent, PluginRules};
use netfilter::HostFirewall;

use crate::namespace::{
    all_intents, attachment, attempt, create_empty_tables, in_namespace, isolate, masquerade_on, ruleset, run,
};

fn first_endpoint(network: &str) -> AttachmentId {
    AttachmentId::new(network, "c1", "eth0")
}

fn assert_complete(firewall: &mut HostFirewall, network: &str, intents: &[Intent]) {
    assert_eq!(firewall.compare(&first_endpoint(network), intents).unwrap(), Vec::<String>::new(), "{}", ruleset());
}

#[test]
fn two_networks_with_the_same_bridge_and_subnet_share_the_rules() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let shared = &all_intents(3)[..3];
        for (first, second) in [("web", "db"), ("db", "web")] {
            firewall.install(&first_endpoint("web"), shared).unwrap();
            let one = ruleset();
            firewall.install(&first_endpoint("db"), shared).unwrap();
            let both = ruleset();
            assert_eq!(both.lines().count(), one.lines().count() + 3, "a member for each chain, nothing else:\n{both}");
            firewall.remove_shared("absent").unwrap();
            assert_eq!(ruleset(), both);
            firewall.remove_shared(first).unwrap();
            let other = if first == "web" { "db" } else { "web" };
            assert_complete(&mut firewall, other, shared);
            assert!(!ruleset().contains(&format!("net: {first}")));
            firewall.remove_shared(second).unwrap();
            assert_eq!(ruleset(), empty);
        }
    });
}

#[test]
fn two_subnets_on_one_device_and_one_on_two_devices() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let web = [masquerade_on("cni0", "10.1.2.3/24"), masquerade_on("cni0", "10.1.3.3/24")];
        let db = [masquerade_on("cni0", "10.1.3.9/24"), masquerade_on("cni0", "fd00::9/64")];
        let far = [masquerade_on("cni1", "10.1.2.3/24"), masquerade_on("cni1", "10.0.0.3/8")];
        firewall.install(&first_endpoint("web"), &web).unwrap();
        firewall.install(&first_endpoint("db"), &db).unwrap();
        firewall.install(&first_endpoint("far"), &far[..1]).unwrap();
        for (network, intents) in [("web", &web[..]), ("db", &db), ("far", &far[..1])] {
            assert_complete(&mut firewall, network, intents);
        }
        assert_eq!(ruleset().matches("chain ipmasq-cni").count(), 4);
        firewall.remove_shared("web").unwrap();
        let left = ruleset();
        assert!(!left.contains("ipmasq-cni0-10.1.2.0/24") && left.contains("ipmasq-cni1-10.1.2.0/24"), "{left}");
        assert_complete(&mut firewall, "db", &db);
        assert_complete(&mut firewall, "far", &far[..1]);
        firewall.remove_shared("far").unwrap();
        assert_complete(&mut firewall, "db", &db);
        firewall.remove_shared("db").unwrap();
        assert_eq!(ruleset(), empty);
    });
}

#[test]
fn overlapping_subnets_on_one_device_are_an_error_that_names_both() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        // The kernel refuses the first and the third, too, but not the second.
        let cases = [
            ("10.1.0.0/24", "10.1.0.0/16"),
            ("10.1.2.0/24", "10.1.0.0/16"),
            ("10.1.255.0/24", "10.1.0.0/16"),
            ("10.1.0.0/16", "10.1.0.0/24"),
            ("10.1.0.0/16", "10.1.2.0/24"),
            ("10.1.0.0/16", "10.1.255.0/24"),
            ("10.1.2.3/32", "0.0.0.0/0"),
            ("0.0.0.0/0", "10.1.2.3/32"),
            ("fd00:1:2::/64", "fd00:1::/32"),
            ("fd00:1::/32", "fd00:1:2::/64"),
        ];
        for (first, second) in cases {
            firewall.install(&first_endpoint("web"), &[masquerade_on("cni0", first)]).unwrap();
            let before = ruleset();
            for network in ["db", "web"] {
                let error = firewall
                    .install(&first_endpoint(network), &[masquerade_on("cni0", second)])
                    .unwrap_err()
                    .to_string();
                let name = |subnet: &str| format!("ipmasq-cni0-{}", subnet.replace(':', "_"));
                assert!(
                    error.starts_with(&format!("masquerade by chain {}: File exists", name(second)))
                        && error.contains(&format!("of web (chain {})", name(first)))
                        && error.contains("bridge or a subnet of its own"),
                    "{error}"
                );
                assert_eq!(ruleset(), before);
            }
            let on_other_bridge = [masquerade_on("cni1", second)];
            firewall.install(&first_endpoint("db"), &on_other_bridge).unwrap();
            assert_complete(&mut firewall, "db", &on_other_bridge);
            firewall.remove_shared("db").unwrap();
            firewall.remove_shared("web").unwrap();
            let both = [masquerade_on("cni0", first), masquerade_on("cni0", second)];
            let error = firewall.install(&first_endpoint("web"), &both).unwrap_err().to_string();
            assert!(error.contains("a subnet of an unknown network"), "{error}");
            assert_eq!(ruleset(), empty);
            firewall.install(&first_endpoint("web"), &both[1..]).unwrap();
            firewall.remove_shared("web").unwrap();
        }
    });
}

#[test]
fn subnets_of_different_families_do_not_overlap() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        for subnets in [["0.0.0.0/0", "::/0"], ["::/0", "0.0.0.0/0"]] {
            let both = subnets.map(|subnet| masquerade_on("cni0", subnet));
            firewall.install(&first_endpoint("web"), &both).unwrap();
            assert_complete(&mut firewall, "web", &both);
            firewall.remove_shared("web").unwrap();
            assert_eq!(ruleset(), empty);
        }
    });
}

#[test]
fn different_isolation_on_one_bridge_is_an_error_that_names_both() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&first_endpoint("web"), &[isolate("cni0", true, false)]).unwrap();
        let before = ruleset();
        let other = [isolate("cni0", false, true), masquerade_on("cni0", "10.1.2.3/24")];
        for network in ["db", "web"] {
            let error = firewall.install(&first_endpoint(network), &other).unwrap_err().to_string();
            assert!(
                error.starts_with("isolate cni0 by chain isolate-icc-cni0: File exists")
                    && error.contains("chain isolate-internal-cni0 (used by web) has other isolation settings"),
                "{error}"
            );
            firewall.remove(PluginRules::Driver, &first_endpoint(network), Some(&other)).unwrap();
            assert_eq!(ruleset(), before);
        }
        firewall.install(&first_endpoint("db"), &other[1..]).unwrap();
        firewall.remove_shared("web").unwrap();
        assert!(!ruleset().contains("isolate-internal-cni0"), "{}", ruleset());
        firewall.install(&first_endpoint("db"), &other).unwrap();
        assert_complete(&mut firewall, "db", &other);
        firewall.remove_shared("db").unwrap();
        assert_eq!(ruleset(), empty);
    });
}

#[test]
fn gc_keeps_valid_endpoints_and_other_networks() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        for last in 3..=200 {
            firewall.install(&attachment(&format!("c{last}")), &all_intents(last)).unwrap();
        }
        firewall.install(&first_endpoint("other"), &all_intents(201)).unwrap();
        firewall.remove_invalid(PluginRules::Driver, "web", &[attachment("c5")]).unwrap();
        let listed = ruleset();
        assert_eq!(listed.matches("net: web, if:").count(), 2, "{listed}");
        assert_eq!(listed.matches("net: web\"").count(), 3, "shared rules stay: {listed}");
        assert_complete(&mut firewall, "other", &all_intents(201));
        assert_eq!(firewall.compare(&attachment("c5"), &all_intents(5)).unwrap(), Vec::<String>::new());
        firewall.remove_invalid(PluginRules::Driver, "web", &[]).unwrap();
        firewall.remove_shared("web").unwrap();
        assert_complete(&mut firewall, "other", &all_intents(201));
        firewall.remove_invalid(PluginRules::Driver, "other", &[]).unwrap();
        firewall.remove_shared("other").unwrap();
        assert_eq!(ruleset(), empty);
        // A chain of another program in cnm's table stays.
        run("nft 'add chain inet cnm mine'");
        firewall.remove_invalid(PluginRules::Driver, "web", &[]).unwrap();
        assert!(ruleset().contains("chain mine"));
    });
}

#[test]
fn a_network_with_more_subnets_than_one_transaction_takes_is_deleted() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let subnets = |third| (0..150).map(move |last| masquerade_on("cni0", &format!("10.1.{third}.{last}/32")));
        for third in 0..2 {
            firewall.install(&first_endpoint("web"), &subnets(third).collect::<Vec<_>>()).unwrap();
        }
        let kept: Vec<Intent> = subnets(1).collect();
        firewall.install(&first_endpoint("db"), &kept).unwrap();
        firewall.remove_shared("web").unwrap();
        assert_eq!(ruleset().matches("chain ipmasq-cni").count(), 150);
        assert_complete(&mut firewall, "db", &kept);
        // Another program deletes all members, so the chains are unused.
        run("nft flush map inet cnm chain_users");
        firewall.remove_invalid(PluginRules::Driver, "other", &[]).unwrap();
        assert_eq!(ruleset(), empty);
    });
}

/// The kernel's count of a chain's uses includes rules. It does not decide whether the chain is deleted.
#[test]
fn an_edited_chain_is_deleted_with_the_last_network() {
    let command = [
        "nft flush chain inet cnm ipmasq-cni0-10.1.2.0/24",
        "nft add rule inet cnm ipmasq-cni0-10.1.2.0/24 counter",
        "nft flush map inet cnm ipmasq4",
        "nft delete element inet cnm ipmasq4 '{ cni0 . 10.1.2.0/24 }'; nft add element inet cnm ipmasq4 '{ cni0 . 10.1.2.0/24 : drop }'",
    ];
    for (at, command) in command.into_iter().enumerate() {
        in_namespace(move || {
            let empty = create_empty_tables();
            let mut firewall = HostFirewall::new(linux::is_own_address);
            let intents = [masquerade_on("cni0", "10.1.2.3/24")];
            for network in ["web", "db"] {
                firewall.install(&first_endpoint(network), &intents).unwrap();
            }
            run(command);
            firewall.remove_shared("web").unwrap();
            let left = ruleset();
            assert!(left.contains("net: db") && left.contains("chain ipmasq-cni0-10.1.2.0/24"), "{left}");
            firewall.remove_shared("db").unwrap();
            // An element of another program stays.
            let expected = if at == 3 {
                ruleset().replace("\t\telements = { \"cni0\" . 10.1.2.0/24 : drop }\n", "")
            } else {
                ruleset()
            };
            assert_eq!(expected, empty, "{command}");
        });
    }
}

#[test]
fn a_chain_to_which_other_rules_jump_cannot_be_deleted() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [masquerade_on("cni0", "10.1.2.3/24")];
        firewall.install(&first_endpoint("web"), &intents).unwrap();
        run("nft 'add chain inet cnm mine; add rule inet cnm mine jump ipmasq-cni0-10.1.2.0/24'");
        let before = ruleset();
        let error = firewall.remove_shared("web").unwrap_err().to_string();
        assert!(error.starts_with("delete chain ipmasq-cni0-10.1.2.0/24 of table inet cnm"), "{error}");
        assert_eq!(ruleset(), before);
        run("nft delete chain inet cnm mine");
        firewall.remove_shared("web").unwrap();
        assert_eq!(ruleset(), empty);
        let error = attempt("nft list chain inet cnm mine").unwrap_err();
        assert!(error.contains("No such file or directory"), "{error}");
    });
}
