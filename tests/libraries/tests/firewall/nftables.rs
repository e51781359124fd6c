//! The contents of cnm's tables.

use model::{AttachmentId, Backend, Firewall, KernelNames, PluginRules};
use netfilter::HostFirewall;

use crate::namespace::{
    all_intents, attachment, create_empty_tables, in_namespace, isolate, masquerade_on, ruleset, run, spoof,
};

#[test]
fn adding_twice_changes_nothing_and_del_leaves_nothing() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        for known in [true, false] {
            let (a, b) = (all_intents(3), all_intents(4));
            firewall.install(&attachment("a"), &a).unwrap();
            let once = ruleset();
            firewall.install(&attachment("a"), &a).unwrap();
            assert_eq!(ruleset(), once);
            firewall.install(&attachment("b"), &b).unwrap();
            assert_eq!(ruleset().matches("veth4").count(), 2);
            firewall.remove(PluginRules::Driver, &attachment("b"), known.then_some(&b)).unwrap();
            assert_eq!(ruleset(), once);
            firewall.remove(PluginRules::Driver, &attachment("a"), known.then_some(&a)).unwrap();
            let shared = ruleset();
            assert!(!shared.contains("veth"), "{shared}");
            assert_eq!(shared.matches("net: web").count(), 3, "{shared}");
            firewall.install(&attachment("b"), &b[..3]).unwrap();
            assert_eq!(ruleset(), shared, "a second endpoint changes nothing");
            firewall.remove(PluginRules::Driver, &attachment("b"), known.then_some(&b[..3])).unwrap();
            assert_eq!(ruleset(), shared);
            firewall.remove_shared("web").unwrap();
            assert_eq!(ruleset(), empty);
            firewall.remove(PluginRules::Driver, &attachment("a"), known.then_some(&a)).unwrap();
            firewall.remove_shared("web").unwrap();
            assert_eq!(ruleset(), empty);
        }
    });
}

#[test]
fn del_and_gc_create_no_tables() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.remove(PluginRules::Driver, &attachment("a"), Some(&all_intents(3))).unwrap();
        firewall.remove(PluginRules::Driver, &attachment("a"), None).unwrap();
        firewall.remove_shared("web").unwrap();
        firewall.remove_invalid(PluginRules::Driver, "web", &[]).unwrap();
        firewall.install(&attachment("a"), &[isolate("cni0", false, false)]).unwrap();
        assert_eq!(ruleset(), "");
    });
}

/// With its real name the port is found twice: by the intents and by the attachment.
#[test]
fn del_deletes_the_source_address_check_of_the_endpoints_own_port() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let me = attachment("a");
        let mac = |last: u8| [spoof(&me.host_link(), &format!("02:00:00:00:00:{last:02x}"))];
        for known in [Some(&mac(1)[..]), Some(&mac(2)), Some(&[]), None] {
            firewall.install(&me, &mac(1)).unwrap();
            firewall.remove(PluginRules::Driver, &me, known).unwrap();
            assert_eq!(ruleset(), empty, "{known:?}");
        }
    });
}

#[test]
fn an_element_of_another_endpoint_is_an_error_that_names_it() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &all_intents(3)).unwrap();
        let before = ruleset();
        let mut intents = all_intents(3);
        intents.push(masquerade_on("cni9", "10.9.9.9/24"));
        let error = firewall.install(&attachment("b"), &intents).unwrap_err().to_string();
        assert!(
            error.starts_with(
                "add element veth3 . 02:00:00:00:00:03 to set macspoofchk_sources of table bridge cnm: File exists"
            ) && error.contains("id: a")
                && error.contains("id: b"),
            "{error}"
        );
        assert_eq!(ruleset(), before, "all or nothing");
        firewall.remove(PluginRules::Driver, &attachment("b"), Some(&intents)).unwrap();
        firewall.remove(PluginRules::Driver, &attachment("b"), None).unwrap();
        firewall.remove_shared("b").unwrap();
        assert_eq!(ruleset(), before);
        // With another MAC address only the element in the set `ports` is the same.
        let error = firewall.install(&attachment("b"), &[spoof("veth3", "02:00:00:00:00:04")]).unwrap_err().to_string();
        assert!(
            error.starts_with("add element veth3 to set macspoofchk_ports of table bridge cnm: File exists"),
            "{error}"
        );
        assert_eq!(ruleset(), before);
    });
}

#[test]
fn check_names_the_owner_and_the_chain_of_other_elements() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall
            .install(&attachment("a"), &[spoof("veth3", "02:00:00:00:00:03"), isolate("cni0", true, false)])
            .unwrap();
        let differences = firewall.compare(&attachment("b"), &[spoof("veth3", "02:00:00:00:00:03")]).unwrap();
        assert_eq!(differences.len(), 2, "{differences:?}");
        assert!(differences.iter().all(|one| one.contains(" belongs to ") && one.contains("id: a")), "{differences:?}");
        let differences = firewall.compare(&attachment("a"), &[isolate("cni0", false, true)]).unwrap();
        let expected =
            "element cni0 of map isolate_from of table inet cnm jumps to isolate-internal-cni0, not isolate-icc-cni0";
        assert!(differences.iter().any(|one| one == expected), "{differences:?}");
    });
}

#[test]
fn check_names_deleted_objects_and_add_creates_them() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &all_intents(3)).unwrap();
        let complete = ruleset();
        run("nft delete element inet cnm ipmasq4 '{ cni0 . 10.1.2.0/24 }'");
        run("nft flush chain inet cnm isolate-internal-cni0");
        run("nft delete element bridge cnm macspoofchk_ports '{ veth3 }'");
        run("nft delete element inet cnm isolate_from '{ cni0 }'");
        run("nft delete element inet cnm chain_users '{ 0xcbead8fe . 0x640f4d4a . 0xce4cd327 . 0xe950a35b }'");
        let differences = firewall.compare(&attachment("a"), &all_intents(3)).unwrap();
        assert_eq!(
            differences,
            [
                "chain isolate-internal-cni0 of table inet cnm has lost rules",
                "element cni0 of map isolate_from of table inet cnm is missing",
                "element 0xcbead8fe . 0x640f4d4a . 0xce4cd327 . 0xe950a35b of map chain_users of table inet cnm is missing",
                "element veth3 of set macspoofchk_ports of table bridge cnm is missing",
                "element cni0 . 10.1.2.0 - cni0 . 10.1.2.255 of map ipmasq4 of table inet cnm is missing",
            ]
        );
        // The next endpoint of the network creates what is missing.
        firewall.install(&attachment("b"), &all_intents(3)[..3]).unwrap();
        firewall.install(&attachment("a"), &all_intents(3)[3..]).unwrap();
        assert_eq!(ruleset(), complete);
        run("nft flush ruleset");
        assert_eq!(firewall.compare(&attachment("a"), &all_intents(3)).unwrap().len(), 21);
        firewall.install(&attachment("a"), &all_intents(3)).unwrap();
        assert_eq!(ruleset(), complete);
    });
}

#[test]
fn add_repairs_a_user_that_jumps_to_another_chain() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [isolate("cni0", true, false)];
        firewall.install(&attachment("a"), &intents).unwrap();
        run("nft add chain inet cnm mine");
        let complete = ruleset();
        run("nft list map inet cnm chain_users | sed 's/goto isolate-internal-cni0/goto mine/' >/run/members.nft && \
             nft flush map inet cnm chain_users && nft -f /run/members.nft");
        let differences = firewall.compare(&attachment("a"), &intents).unwrap();
        assert!(
            differences.len() == 1 && differences[0].ends_with("jumps to mine, not isolate-internal-cni0"),
            "{differences:?}"
        );
        firewall.install(&attachment("a"), &intents).unwrap();
        assert_eq!(ruleset(), complete);
    });
}

/// ADD notices deleted rules by the chain's use count.
#[test]
fn the_next_add_writes_the_rules_of_flushed_chains() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &all_intents(3)).unwrap();
        let complete = ruleset();
        for (table, chain) in [
            ("inet", "ipmasq-postrouting"),
            ("inet", "isolate-forward"),
            ("bridge", "macspoofchk-prerouting"),
            ("inet", "isolate-internal-cni0"),
            ("inet", "ipmasq-cni0-10.1.2.0/24"),
            ("inet", "ipmasq-cni0-fd00_1__/64"),
        ] {
            let list = format!("nft -a list chain {table} cnm {chain}");
            let last = format!("{list} | sed -n 's/.* # handle \\([0-9]*\\)$/\\1/p' | tail -n 1");
            for command in [
                format!("nft flush chain {table} cnm {chain}"),
                format!("nft delete rule {table} cnm {chain} handle $({last})"),
            ] {
                run(&command);
                assert_ne!(ruleset(), complete, "{command}");
                assert_eq!(
                    firewall.compare(&attachment("a"), &all_intents(3)).unwrap(),
                    [format!("chain {chain} of table {table} cnm has lost rules")]
                );
                firewall.install(&attachment("a"), &all_intents(3)).unwrap();
                assert_eq!(ruleset(), complete, "{command}");
            }
        }
        // Complete chains are not written again.
        let handles = run("nft -a list ruleset");
        firewall.install(&attachment("a"), &all_intents(3)).unwrap();
        assert_eq!(run("nft -a list ruleset"), handles);
    });
}

/// ADD does not see how many members other networks have, so the kernel's count of the chain's uses does not help.
#[test]
fn check_notices_a_flushed_chain_that_several_networks_use() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [masquerade_on("cni0", "10.1.2.3/24")];
        for network in ["web", "db", "cache"] {
            firewall.install(&AttachmentId::new(network, "a", "eth0"), &intents).unwrap();
        }
        let complete = ruleset();
        run("nft flush chain inet cnm ipmasq-cni0-10.1.2.0/24");
        assert_eq!(
            firewall.compare(&attachment("a"), &intents).unwrap(),
            ["chain ipmasq-cni0-10.1.2.0/24 of table inet cnm has lost rules"]
        );
        // ADD repairs the chain when no other network uses it.
        firewall.remove_shared("db").unwrap();
        firewall.remove_shared("cache").unwrap();
        firewall.install(&attachment("a"), &intents).unwrap();
        for network in ["db", "cache"] {
            firewall.install(&AttachmentId::new(network, "a", "eth0"), &intents).unwrap();
        }
        assert_eq!(ruleset(), complete);
    });
}

#[test]
fn long_names_and_special_characters_work() {
    in_namespace(|| {
        let empty = create_empty_tables();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let long = AttachmentId::new("a \"quoted\" name; ".repeat(60), "x".repeat(255), "eth0");
        let intents = [
            isolate("br@%\u{e9}", true, true),
            spoof("a-name-15-bytes", "02:00:00:00:00:01"),
            masquerade_on("br@%\u{e9}", "0.0.0.0/0"),
            masquerade_on("br@%\u{e9}", "::/0"),
            masquerade_on("a-name-15-bytes", "10.1.2.3/32"),
            masquerade_on("a-name-15-bytes", "10.1.2.9/29"),
            masquerade_on("a-name-15-bytes", "fd00::1/128"),
            masquerade_on("a-name-15-bytes", "255.255.255.255/31"),
        ];
        firewall.install(&long, &intents).unwrap();
        let listed = ruleset();
        run("nft list ruleset >/run/listed.nft && nft flush ruleset && nft -f /run/listed.nft");
        assert_eq!(ruleset(), listed);
        assert_eq!(firewall.compare(&long, &intents).unwrap(), Vec::<String>::new());
        firewall.remove(PluginRules::Driver, &long, Some(&intents)).unwrap();
        firewall.remove_shared(&long.network).unwrap();
        assert_eq!(ruleset(), empty);
    });
}

#[test]
fn nftables_is_preferred() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        assert_eq!(firewall.preferred(), Backend::Nftables);
        firewall.usable(Backend::Nftables).unwrap();
        firewall.usable(Backend::Iptables).unwrap();
        assert_eq!(ruleset(), "", "the check installs nothing");
    });
}
