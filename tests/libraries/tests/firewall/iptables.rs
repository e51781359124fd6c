//! Masquerading by iptables.

use model::{AttachmentId, Backend, Firewall, Intent, PluginRules};
use netfilter::HostFirewall;

use crate::namespace::{attachment, in_namespace, masquerade, run, use_variant};

const CHAIN: &str = "CNI-6fa081a84f4feb16e3c81d3f";

/// cnm's chains and all rules of both tables `nat`, without counters.
fn saved() -> String {
    let save = |program: &str| {
        let text = run(&format!("{program} -t nat"));
        let lines = text.lines().filter(|line| line.starts_with("-A") || line.starts_with(":CNI"));
        lines.map(|line| format!("{line}\n")).collect::<String>()
    };
    save("iptables-save") + &save("ip6tables-save")
}

/// Covers netlink, the binaries of the legacy variant, and scripts that wrap `iptables-nft`.
fn in_each_variant(test: fn()) {
    for variant in ["nft", "legacy", "wrapped"] {
        in_namespace(move || {
            use_variant(variant);
            test();
        });
    }
}

fn intents(last: u8) -> Vec<Intent> {
    vec![
        masquerade(&format!("10.1.2.{last}/24"), Backend::Iptables),
        masquerade(&format!("10.9.0.{last}/16"), Backend::Iptables),
        masquerade(&format!("fd00:1::{last:x}/64"), Backend::Iptables),
    ]
}

#[test]
fn rules_are_created_once_and_deleted() {
    in_each_variant(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let me = attachment("c0ffee");
        firewall.install(&me, &intents(3)).unwrap();
        let comment = "-m comment --comment \"name: \\\"web\\\" id: \\\"c0ffee\\\"\"";
        let expected = format!(
            ":{CHAIN} - [0:0]\n\
             -A POSTROUTING -s 10.1.2.3/32 {comment} -j {CHAIN}\n\
             -A POSTROUTING -s 10.9.0.3/32 {comment} -j {CHAIN}\n\
             -A {CHAIN} -d 10.1.2.0/24 {comment} -j ACCEPT\n\
             -A {CHAIN} -d 10.9.0.0/16 {comment} -j ACCEPT\n\
             -A {CHAIN} ! -d 224.0.0.0/4 {comment} -j MASQUERADE\n\
             :{CHAIN} - [0:0]\n\
             -A POSTROUTING -s fd00:1::3/128 {comment} -j {CHAIN}\n\
             -A {CHAIN} -d fd00:1::/64 {comment} -j ACCEPT\n\
             -A {CHAIN} ! -d ff00::/8 {comment} -j MASQUERADE\n"
        );
        assert_eq!(saved(), expected);
        firewall.install(&me, &intents(3)).unwrap();
        assert_eq!(saved(), expected);
        assert_eq!(firewall.compare(&me, &intents(3)).unwrap(), Vec::<String>::new());
        firewall.install(&attachment("other"), &intents(4)).unwrap();
        firewall.remove(PluginRules::Driver, &attachment("other"), None).unwrap();
        assert_eq!(saved(), expected);
        firewall.remove(PluginRules::Driver, &me, Some(&intents(3))).unwrap();
        assert_eq!(saved(), "");
        firewall.remove(PluginRules::Driver, &me, Some(&intents(3))).unwrap();
        firewall.remove(PluginRules::Driver, &me, None).unwrap();
        assert_eq!(firewall.compare(&me, &intents(3)).unwrap().len(), 8);
    });
}

/// The name of the chain does not contain the interface.
#[test]
fn two_interfaces_of_a_container_share_a_chain() {
    in_each_variant(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let second = AttachmentId::new("web", "c0ffee", "eth1");
        firewall.install(&attachment("c0ffee"), &intents(3)).unwrap();
        let one = saved();
        let narrow = [masquerade("192.0.2.9/28", Backend::Iptables)];
        firewall.install(&second, &narrow).unwrap();
        assert_eq!(firewall.compare(&attachment("c0ffee"), &intents(3)).unwrap(), Vec::<String>::new());
        assert_eq!(firewall.compare(&second, &narrow).unwrap(), Vec::<String>::new());
        firewall.remove(PluginRules::Driver, &attachment("c0ffee"), Some(&intents(3))).unwrap();
        assert_eq!(firewall.compare(&second, &narrow).unwrap(), Vec::<String>::new(), "\n{one}\n{}", saved());
        firewall.remove(PluginRules::Driver, &second, Some(&narrow)).unwrap();
        assert_eq!(saved(), "");
    });
}

#[test]
fn del_deletes_the_rules_of_a_previous_backend() {
    in_each_variant(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let me = attachment("c0ffee");
        firewall.install(&me, &intents(3)).unwrap();
        let now = [masquerade("10.1.2.3/24", Backend::Nftables)];
        assert_eq!(firewall.compare(&me, &now).unwrap(), Vec::<String>::new(), "it is masqueraded, by whichever");
        firewall.remove(PluginRules::Driver, &me, Some(&now)).unwrap();
        firewall.remove(PluginRules::Driver, &me, None).unwrap();
        assert_eq!(saved(), "");
        firewall.install(&me, &now).unwrap();
        firewall.remove(PluginRules::Driver, &me, Some(&intents(3))).unwrap();
        assert!(!run("nft list ruleset").contains("10.1.2.3"));
    });
}

#[test]
fn gc_deletes_the_chains_of_other_containers() {
    in_each_variant(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        for (at, container) in ["a", "b", "c"].into_iter().enumerate() {
            firewall.install(&attachment(container), &intents(at as u8 + 3)).unwrap();
        }
        firewall.install(&AttachmentId::new("other", "a", "eth0"), &intents(9)).unwrap();
        firewall.remove_invalid(PluginRules::Driver, "web", &[attachment("b")]).unwrap();
        let left = saved();
        assert_eq!(left.matches("id: \\\"b\\\"").count(), 8, "{left}");
        assert_eq!(left.matches("name: \\\"other\\\"").count(), 8, "{left}");
        assert_eq!(left.lines().count(), 20, "{left}");
    });
}

#[test]
fn concurrent_adds_and_dels_by_iptables_leave_nothing() {
    in_each_variant(|| {
        let threads: Vec<_> = (0..16u8)
            .map(|number| {
                std::thread::spawn(move || {
                    let mut firewall = HostFirewall::new(linux::is_own_address);
                    let me = attachment(&format!("c{number}"));
                    for _ in 0..2 {
                        firewall.install(&me, &intents(number + 3)).unwrap();
                        assert_eq!(firewall.compare(&me, &intents(number + 3)).unwrap(), Vec::<String>::new());
                        firewall.remove(PluginRules::Driver, &me, Some(&intents(number + 3))).unwrap();
                    }
                })
            })
            .collect();
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(saved(), "");
    });
}

/// All programs are replaced by one that fails, except `iptables-legacy-save`: only a program can list the legacy
/// rules.
#[test]
fn del_starts_programs_only_for_legacy_rules() {
    for variant in ["nft", "legacy"] {
        in_namespace(move || {
            use_variant(variant);
            let mut firewall = HostFirewall::new(linux::is_own_address);
            firewall.install(&attachment("c0ffee"), &intents(3)).unwrap();
            run("cp /usr/sbin/xtables-legacy-multi /run/iptables-legacy-save");
            run("cp /usr/sbin/xtables-legacy-multi /run/ip6tables-legacy-save");
            let only_save = "#!/bin/sh\ncase $0 in *-save) exec /run/${0##*/} \"$@\" ;; esac\nexit 1\n";
            std::fs::write("/run/only-save", only_save).unwrap();
            run("chmod +x /run/only-save && mount --bind /run/only-save /usr/sbin/xtables-legacy-multi");
            run("mount --bind /bin/false /usr/sbin/xtables-nft-multi");
            firewall.remove(PluginRules::Driver, &attachment("other"), Some(&intents(4))).unwrap();
            firewall.remove(PluginRules::Driver, &attachment("other"), None).unwrap();
            assert_eq!(firewall.compare(&attachment("c0ffee"), &intents(3)).unwrap(), Vec::<String>::new());
            let removed = firewall
                .remove(PluginRules::Driver, &attachment("c0ffee"), Some(&intents(3)))
                .map_err(|error| error.to_string());
            if variant == "nft" {
                assert_eq!(removed, Ok(()));
                firewall.install(&attachment("other"), &intents(4)).unwrap();
                firewall.remove(PluginRules::Driver, &attachment("other"), None).unwrap();
                run("umount /usr/sbin/xtables-nft-multi");
                assert_eq!(saved(), "");
            } else {
                let error = removed.unwrap_err();
                assert!(error.starts_with("run ") && error.contains("exit status 1"), "{error}");
                assert!(error.contains("ip6tables-legacy-"), "both families are tried: {error}");
            }
        });
    }
}
