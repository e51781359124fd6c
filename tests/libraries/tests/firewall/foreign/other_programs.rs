//! Accept rules in the chains that other programs have in nftables.

use model::{Firewall, Forwarding, ForwardingBackend, Ingress, Intent};
use netfilter::HostFirewall;

use crate::foreign::forwarding::forward;
use crate::namespace::{allow_accept_rules, attachment, in_namespace, run, use_variant};

/// Tables and chains, and how many accept rules each chain gets for an IPv4 and an IPv6 subnet. Some have names that
/// iptables uses, too.
const CHAINS: [(&str, &str, &str, usize); 11] = [
    ("inet filter", "FORWARD", "hook forward priority 0; policy drop", 6),
    ("inet filter", "INPUT", "hook input priority 0; policy drop", 0),
    ("ip filter", "forward", "hook forward priority 5; policy drop", 3),
    ("ip mine", "FORWARD", "hook forward priority 0; policy drop", 3),
    ("ip6 mine", "forward", "hook forward priority 0; policy drop", 3),
    ("inet unlisted", "forward", "hook forward priority 0; policy drop", 0),
    ("inet open", "forward", "hook forward priority 0; policy accept", 0),
    // As in the files of Red Hat.
    ("inet rejects", "forward", "hook forward priority 0; counter reject with icmpx type admin-prohibited", 6),
    ("inet drops", "forward", "hook forward priority 0; iifname eth7 accept; log drop", 6),
    ("inet some", "forward", "hook forward priority 0; iifname eth7 drop", 0),
    ("bridge mine", "forward", "hook forward priority 0; policy drop", 0),
];

fn create_chains() {
    allow_accept_rules(&[
        "inet filter",
        "ip filter",
        "ip mine",
        "ip6 mine",
        "inet open",
        "inet rejects",
        "inet drops",
        "inet some",
    ]);
    for (table, chain, how, _) in CHAINS {
        run(&format!("nft 'add table {table}; add chain {table} {chain} {{ type filter {how}; }}'"));
    }
}

/// Returns the rules of each chain in [`CHAINS`], with their handles.
fn rules() -> Vec<Vec<String>> {
    let list = |(table, chain, ..): (&str, &str, &str, usize)| {
        let listed = run(&format!("nft -a list chain {table} {chain}"));
        listed.lines().filter(|line| line.contains("accept comment")).map(str::to_owned).collect()
    };
    CHAINS.map(list).to_vec()
}

fn counts() -> Vec<usize> {
    rules().iter().map(Vec::len).collect()
}

#[test]
fn each_chain_of_an_allowed_table_that_may_drop_forwarded_packets_has_accept_rules() {
    in_namespace(|| {
        create_chains();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = [forward(3, ForwardingBackend::Nftables, Ingress::Open, true)];
        firewall.install(&attachment("a"), &intents).unwrap();
        assert_eq!(counts(), CHAINS.map(|chain| chain.3), "{:?}", rules());
        assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap(), Vec::<String>::new());
        let before = rules();
        run("nft flush chain ip mine FORWARD");
        assert_eq!(
            firewall.compare(&attachment("a"), &intents).unwrap(),
            ["chain FORWARD of table ip mine drops 10.1.2.0/24: the rules that accept it are missing"]
        );
        // The next ADD looks at these chains again, because the marker chains of the subnets are missing.
        run("nft delete table inet cnm");
        firewall.install(&attachment("a"), &intents).unwrap();
        assert_eq!(counts(), CHAINS.map(|chain| chain.3), "{:?}", rules());
        assert_eq!(rules()[0], before[0], "complete rules are not written again");
        firewall.remove_shared("web").unwrap();
        assert_eq!(counts(), [0; 11], "{:?}", rules());
    });
}

#[test]
fn packets_pass_the_administrators_chain_of_the_configuration_first() {
    in_namespace(|| {
        let Intent::Forward(forwarding) = forward(3, ForwardingBackend::Nftables, Ingress::Open, true) else {
            unreachable!()
        };
        let intents = [Intent::Forward(Forwarding { admin_chain: "MY-RULES".into(), ..forwarding })];
        HostFirewall::new(linux::is_own_address).install(&attachment("a"), &intents).unwrap();
        let listed = run("iptables-nft -S CNI-FORWARD");
        assert!(listed.lines().nth(1).is_some_and(|first| first.ends_with("-j MY-RULES")), "{listed}");
    });
}

/// It has accept rules if it may drop packets, or if the administrator has selected it.
#[test]
fn the_legacy_iptables_has_accept_rules_only_if_they_are_needed() {
    for (variant, commands, expected) in [
        ("nft", "true", [0, 0]),
        ("nft", "iptables-legacy -P FORWARD ACCEPT", [0, 0]),
        ("nft", "iptables-legacy -P FORWARD DROP", [3, 0]),
        ("nft", "ip6tables-legacy -A FORWARD -i eth7 -j DROP", [0, 2]),
        ("legacy", "true", [2, 2]),
    ] {
        in_namespace(move || {
            use_variant(variant);
            allow_accept_rules(&[]);
            run(commands);
            let count = |family: &str| {
                let listed = run(&format!("{family}-legacy-save"));
                listed.lines().filter(|line| line.starts_with("-A CNM-") && line.ends_with("-j ACCEPT")).count()
            };
            let mut firewall = HostFirewall::new(linux::is_own_address);
            let intents = [forward(3, ForwardingBackend::Nftables, Ingress::Open, true)];
            firewall.install(&attachment("a"), &intents).unwrap();
            assert_eq!(["iptables", "ip6tables"].map(count), expected, "{variant} {commands}");
            assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap(), Vec::<String>::new());
            if commands.contains("DROP") {
                run("for each in iptables-legacy ip6tables-legacy; do \
                     $each -S | sed -n '/^-A CNM-.*ESTABLISHED/s/^-A/-D/p' | while read rule; do $each $rule; done; done");
                let differences = firewall.compare(&attachment("a"), &intents).unwrap();
                assert!(differences.len() == 1 && differences[0].contains("lost rules"), "{differences:?}");
            }
            firewall.remove_shared("web").unwrap();
            assert_eq!(["iptables", "ip6tables"].map(count), [0, 0], "{variant} {commands}");
        });
    }
}

#[test]
fn check_names_the_accept_rules_that_iptables_lacks() {
    for (command, differences) in [
        (
            "iptables-nft -F FORWARD",
            &["table ip filter: the rule of chain FORWARD that leads to CNI-FORWARD is missing"][..],
        ),
        (
            "iptables-nft -F FORWARD && iptables-nft -A FORWARD -i eth7 -j DROP",
            &["table ip filter: the rule of chain FORWARD that leads to CNI-FORWARD is missing"],
        ),
        (
            "chain=$(iptables-nft -S | sed -n 's/^-N CNM-/CNM-/p') && iptables-nft -D $chain 1",
            &[", which accepts 10.1.2.0/24, has lost rules, or accepts too much"],
        ),
        (
            "ip6tables-nft -F && ip6tables-nft -X",
            &[
                "table ip6 filter: the rule of chain FORWARD that leads to CNI-FORWARD is missing",
                ", which accepts fd00:1::/64, is missing",
            ],
        ),
    ] {
        in_namespace(move || {
            let mut firewall = HostFirewall::new(linux::is_own_address);
            let intents = [forward(3, ForwardingBackend::Nftables, Ingress::Open, true)];
            firewall.install(&attachment("a"), &intents).unwrap();
            run(command);
            let found = firewall.compare(&attachment("a"), &intents).unwrap();
            assert_eq!(found.len(), differences.len(), "{command}: {found:?}");
            assert!(found.iter().zip(differences).all(|(found, words)| found.ends_with(words)), "{command}: {found:?}");
            firewall.install(&attachment("b"), &intents).unwrap();
            assert_eq!(firewall.compare(&attachment("a"), &intents).unwrap(), Vec::<String>::new(), "{command}");
        });
    }
}
