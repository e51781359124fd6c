//! The rules of the plugin `firewall`: accept rules in the chains of other programs, and ingress policies.

use model::{AttachmentId, Firewall, Forwarding, ForwardingBackend, Ingress, Intent, PluginRules};
use netfilter::HostFirewall;

use crate::namespace::{
    allow_accept_rules, attachment, attempt, cannot_ping, in_namespace, pings, pings_if, ruleset, run, topology,
};

/// Returns the intent for the addresses that end with `last` on `cni0`, dual stack.
pub(crate) fn forward(last: u8, forwarding_backend: ForwardingBackend, ingress: Ingress, shared: bool) -> Intent {
    Intent::Forward(Forwarding {
        addresses: [format!("10.1.2.{last}/24"), format!("fd00:1::{last:x}/64")]
            .map(|net| net.parse().unwrap())
            .to_vec(),
        device: Some("cni0".into()),
        shared,
        ingress,
        forwarding_backend,
        accepts_published: None,
        admin_chain: "CNI-ADMIN".into(),
        zone: "trusted".into(),
    })
}

fn open(last: u8, shared: bool) -> [Intent; 1] {
    [forward(last, ForwardingBackend::Nftables, Ingress::Open, shared)]
}

/// Gives the namespace `outside` routes to the containers, so only the firewall can stop packets.
fn topology_with_routes_back() -> String {
    let name = topology();
    run(&format!(
        "ip -n {name}outside route add 10.1.2.0/24 via 192.0.2.1 && ip -n {name}outside route add fd00:1::/64 via 2001:db8::1"
    ));
    name
}

/// Returns the rules of nftables and of the legacy iptables, without counters and times.
fn rules() -> String {
    run("{ nft list ruleset; iptables-legacy-save; ip6tables-legacy-save; } | grep -v '^#' | \
         sed 's/packets [0-9]* bytes [0-9]*//; s/\\[[0-9:]*\\]//'")
}

/// Runs the commands `how`, which make the host drop forwarded packets. Checks that only the attachment's packets are
/// accepted, and only until it is deleted.
fn assert_packets_pass_although(how: &'static str) {
    for (forwarding_backend, shared) in
        [(ForwardingBackend::Auto, true), (ForwardingBackend::Nftables, false), (ForwardingBackend::Iptables, false)]
    {
        // The accept rules of the iptables backend are only in iptables.
        if forwarding_backend == ForwardingBackend::Iptables && !how.contains("iptables-nft") {
            continue;
        }
        in_namespace(move || {
            let open = |last| [forward(last, forwarding_backend, Ingress::Open, shared)];
            let name = topology_with_routes_back();
            let (left, right, outside) = (format!("{name}left"), format!("{name}right"), format!("{name}outside"));
            allow_accept_rules(&["inet mine"]);
            run(how);
            assert!(cannot_ping(&left, "192.0.2.2"), "{how}: the host drops");
            let mut firewall = HostFirewall::new(linux::is_own_address);
            firewall.install(&attachment("a"), &open(3)).unwrap();
            let listed = rules();
            assert!(pings(&left, "192.0.2.2") && pings(&left, "2001:db8::2"), "{forwarding_backend:?}:\n{listed}");
            assert!(pings_if(shared, &right, "192.0.2.2"), "the neighbour's address\n{listed}");
            assert!(
                cannot_ping(&outside, "10.1.2.3") && cannot_ping(&outside, "fd00:1::3"),
                "new connections are dropped\n{listed}"
            );
            assert_eq!(firewall.compare(&attachment("a"), &open(3)).unwrap(), Vec::<String>::new());
            // iptables can list cnm's rules, and a second ADD changes nothing.
            run("iptables-nft -S && ip6tables-nft -S");
            firewall.install(&attachment("a"), &open(3)).unwrap();
            assert_eq!(rules(), listed);
            firewall.remove(PluginRules::Firewall, &attachment("a"), None).unwrap();
            firewall.remove_shared("web").unwrap();
            assert!(cannot_ping(&left, "192.0.2.2") && cannot_ping(&left, "2001:db8::2"), "the host drops again");
            let after = rules();
            for trace in ["10.1.2", "fd00:1", "CNM-", "accept-", "net: web"] {
                assert!(!after.contains(trace), "{trace}\n{after}");
            }
        });
    }
}

#[test]
fn packets_pass_where_the_policy_of_iptables_is_to_drop() {
    assert_packets_pass_although("iptables-nft -P FORWARD DROP && ip6tables-nft -P FORWARD DROP");
}

/// Docker and kube-proxy create such rules.
#[test]
fn packets_pass_where_a_rule_of_iptables_drops() {
    assert_packets_pass_although(
        "for each in iptables-nft ip6tables-nft; do $each -A FORWARD -i docker0 -j ACCEPT && $each -A FORWARD -j DROP; done",
    );
}

#[test]
fn packets_pass_where_the_legacy_iptables_drops() {
    assert_packets_pass_although("iptables-legacy -P FORWARD DROP && ip6tables-legacy -P FORWARD DROP");
}

#[test]
fn packets_pass_where_a_rule_of_the_legacy_iptables_drops() {
    assert_packets_pass_although(
        "for each in iptables-legacy ip6tables-legacy; do $each -A FORWARD -i docker0 -j ACCEPT && $each -A FORWARD -j DROP; done",
    );
}

#[test]
fn packets_pass_where_another_table_of_nftables_drops() {
    assert_packets_pass_although(
        "nft 'table inet mine { chain forward { type filter hook forward priority 0; policy drop; }; }'",
    );
}

#[test]
fn accept_rules_exist_before_iptables_drops_and_only_in_the_variant_that_the_host_uses() {
    in_namespace(|| {
        let name = topology_with_routes_back();
        run("iptables-legacy -P FORWARD ACCEPT");
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &open(3, true)).unwrap();
        let (nft, legacy) = (ruleset(), run("iptables-legacy-save"));
        assert!(nft.contains("jump CNI-FORWARD") && !legacy.contains("CNI-FORWARD"), "{nft}{legacy}");
        run("iptables-nft -P FORWARD DROP");
        assert!(pings(&format!("{name}left"), "192.0.2.2"));
    });
}

/// In nftables and in iptables.
#[test]
fn rules_of_the_administrator_come_first_and_stay() {
    in_namespace(|| {
        let name = topology_with_routes_back();
        let left = format!("{name}left");
        run(
            "iptables-nft -P FORWARD DROP && iptables-nft -N CNI-ADMIN && iptables-nft -A CNI-ADMIN -d 192.0.2.2 -j DROP",
        );
        run("nft 'table inet cnm { chain admin { ip6 daddr 2001:db8::2 drop; }; }'");
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &open(3, true)).unwrap();
        assert!(cannot_ping(&left, "192.0.2.2") && cannot_ping(&left, "2001:db8::2"), "{}", ruleset());
        run("iptables-nft -F CNI-ADMIN && nft flush chain inet cnm admin");
        assert!(pings(&left, "192.0.2.2") && pings(&left, "2001:db8::2"), "{}", ruleset());
        run("iptables-nft -A CNI-ADMIN -d 192.0.2.2 -j DROP && nft add rule inet cnm admin ip6 daddr 2001:db8::2 drop");
        firewall.remove_shared("web").unwrap();
        let left = ruleset();
        assert!(left.contains("ip daddr 192.0.2.2") && left.contains("ip6 daddr 2001:db8::2 drop"), "{left}");
    });
}

/// Creates another bridge with a container, and returns the name of the container's namespace.
fn another_bridge(name: &str, bridge: &str, number: u8) -> String {
    let space = format!("{name}{bridge}");
    run(&format!(
        "ip link add {bridge} type bridge && ip link set {bridge} up && ip addr add 10.{number}.0.1/24 dev {bridge} && \
         ip netns add {space} && ip link add p{bridge} type veth peer name eth0 netns {space} && \
         ip link set p{bridge} master {bridge} up && ip -n {space} link set eth0 up && \
         ip -n {space} addr add 10.{number}.0.3/24 dev eth0 && ip -n {space} route add default via 10.{number}.0.1"
    ));
    space
}

fn on(bridge: &str, address: &str, ingress: Ingress) -> [Intent; 1] {
    let Intent::Forward(forwarding) = forward(3, ForwardingBackend::Nftables, ingress, true) else { unreachable!() };
    [Intent::Forward(Forwarding {
        addresses: vec![address.parse().unwrap()],
        device: Some(bridge.into()),
        ..forwarding
    })]
}

#[test]
fn packets_between_bridges_with_an_ingress_policy_are_dropped() {
    in_namespace(|| {
        let name = topology_with_routes_back();
        let (left, right) = (format!("{name}left"), format!("{name}right"));
        let (b, c) = (another_bridge(&name, "cni1", 21), another_bridge(&name, "cni2", 22));
        let mut firewall = HostFirewall::new(linux::is_own_address);
        assert!(pings(&left, "10.21.0.3") && pings(&b, "10.1.2.3"));
        firewall.install(&attachment("a"), &on("cni0", "10.1.2.3/24", Ingress::SameBridge)).unwrap();
        assert!(pings(&left, "10.21.0.3") && pings(&b, "10.1.2.3"), "the other one has no policy\n{}", ruleset());
        let db = AttachmentId::new("db", "b", "eth0");
        firewall.install(&db, &on("cni1", "10.21.0.3/24", Ingress::SameBridge)).unwrap();
        firewall.install(&AttachmentId::new("free", "c", "eth0"), &on("cni2", "10.22.0.3/24", Ingress::Open)).unwrap();
        assert!(cannot_ping(&left, "10.21.0.3") && cannot_ping(&b, "10.1.2.3"), "{}", ruleset());
        assert!(pings(&left, "10.22.0.3") && pings(&c, "10.21.0.3"), "no policy there\n{}", ruleset());
        assert!(pings(&left, "10.1.2.4") && pings(&left, "192.0.2.2") && pings(&left, "10.1.2.1"), "{}", ruleset());
        firewall.remove_shared("db").unwrap();
        assert!(pings(&left, "10.21.0.3"), "deleted with its last endpoint\n{}", ruleset());
        firewall.remove_shared("web").unwrap();
        // `isolated` also drops packets within the bridge. With this sysctl, bridged packets pass the rules, too.
        run("sysctl -qw net.bridge.bridge-nf-call-iptables=1");
        firewall.install(&attachment("a"), &on("cni0", "10.1.2.3/24", Ingress::Isolated)).unwrap();
        firewall.install(&db, &on("cni1", "10.21.0.3/24", Ingress::SameBridge)).unwrap();
        assert!(cannot_ping(&left, "10.1.2.4") && cannot_ping(&right, "10.1.2.3"), "{}", ruleset());
        assert!(
            cannot_ping(&left, "10.21.0.3") && pings(&left, "192.0.2.2") && pings(&left, "10.1.2.1"),
            "{}",
            ruleset()
        );
        firewall.remove_shared("web").unwrap();
        firewall.remove_shared("db").unwrap();
        assert!(pings(&left, "10.1.2.4"));
        for trace in ["cni0", "cni1", "net: "] {
            assert!(!ruleset().replace("accept-cni2", "").contains(trace) || trace == "net: ", "{}", ruleset());
        }
    });
}

#[test]
fn two_policies_on_one_bridge_are_an_error_that_names_both() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&attachment("a"), &on("cni0", "10.1.2.3/24", Ingress::SameBridge)).unwrap();
        let before = ruleset();
        let db = AttachmentId::new("db", "b", "eth0");
        let error = firewall.install(&db, &on("cni0", "10.1.2.4/24", Ingress::Isolated)).unwrap_err().to_string();
        for word in ["ingress-isolated-cni0", "ingress-same-bridge-cni0", "web", "ingressPolicy"] {
            assert!(error.contains(word), "{word}: {error}");
        }
        assert_eq!(ruleset(), before, "all or nothing");
        // Another network on the bridge can have the same ingress policy, or none.
        firewall.install(&db, &on("cni0", "10.1.2.4/24", Ingress::SameBridge)).unwrap();
        firewall.install(&AttachmentId::new("free", "c", "eth0"), &on("cni0", "10.1.2.5/24", Ingress::Open)).unwrap();
        firewall.remove_shared("web").unwrap();
        assert!(ruleset().contains("ingress-same-bridge-cni0"), "{}", ruleset());
        firewall.remove_shared("db").unwrap();
        assert!(!ruleset().contains("ingress-same-bridge"), "{}", ruleset());
    });
}

/// With a third-party driver, each endpoint owns the shared chains individually.
#[test]
fn del_and_gc_delete_the_rules_of_one_endpoint() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let intents = |last| [forward(last, ForwardingBackend::Nftables, Ingress::SameBridge, false)];
        run("iptables-nft -P FORWARD DROP");
        firewall.install(&attachment("a"), &intents(3)).unwrap();
        firewall.remove(PluginRules::Firewall, &attachment("a"), None).unwrap();
        let empty = ruleset();
        assert!(!empty.contains("net: web") && !empty.contains("10.1.2"), "{empty}");
        for (name, last) in [("a", 3), ("b", 4), ("c", 5)] {
            firewall.install(&attachment(name), &intents(last)).unwrap();
        }
        firewall.install(&AttachmentId::new("db", "a", "eth0"), &intents(9)).unwrap();
        firewall.remove(PluginRules::Firewall, &attachment("a"), None).unwrap();
        firewall.remove_invalid(PluginRules::Firewall, "web", &[attachment("b")]).unwrap();
        let left = ruleset();
        assert!(left.contains("10.1.2.4") && left.contains("10.1.2.9") && !left.contains("10.1.2.5"), "{left}");
        assert!(left.contains("ingress-same-bridge-cni0"));
        assert_eq!(firewall.compare(&attachment("b"), &intents(4)).unwrap(), Vec::<String>::new());
        firewall.remove_shared("web").unwrap();
        assert_eq!(ruleset(), left, "the network shares nothing");
        firewall.remove(PluginRules::Firewall, &attachment("b"), None).unwrap();
        firewall.remove_invalid(PluginRules::Firewall, "db", &[]).unwrap();
        assert_eq!(ruleset(), empty);
    });
}

#[test]
fn gc_deletes_a_chain_whose_last_owners_leave_together() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        for (name, last) in [("a", 3), ("b", 4)] {
            let intent = forward(last, ForwardingBackend::Nftables, Ingress::SameBridge, false);
            firewall.install(&attachment(name), &[intent]).unwrap();
        }
        assert!(ruleset().contains("ingress-same-bridge-cni0"));

        firewall.remove_invalid(PluginRules::Firewall, "web", &[]).unwrap();
        assert!(!ruleset().contains("cni0"), "{}", ruleset());
    });
}

#[test]
fn check_names_deleted_accept_rules_and_add_creates_them() {
    for (command, words) in [
        ("iptables-nft -F FORWARD && iptables-nft -P FORWARD DROP", "leads to CNI-FORWARD is missing"),
        ("iptables-nft -F && iptables-nft -X", "which accepts 10.1.2.0/24, is missing"),
        (
            "for c in $(iptables-nft -S | sed -n 's/^-N \\(CNM-.*\\)/\\1/p'); do iptables-nft -F $c; done",
            "has lost rules",
        ),
        (
            "for each in iptables-nft ip6tables-nft; do $each -S | sed -n '/ctstate DNAT/s/^-A/-D/p' | \
             while read line; do $each $line; done; done",
            "which accepts connections to 10.1.2.0/24, is missing or differs",
        ),
        ("nft delete table inet cnm", "chain firewall-forward of table inet cnm is missing"),
        ("nft flush chain inet mine forward", "the rules that accept it are missing"),
        (
            "nft -a list chain inet mine forward | sed -n '/status dnat/s/.*handle //p' | \
             while read rule; do nft delete rule inet mine forward handle $rule; done",
            "the rules that accept it are missing",
        ),
        (
            "iptables-legacy -S | sed -n '/ctstate DNAT/s/^-A/-D/p' | while read line; do iptables-legacy $line; done",
            "legacy iptables: chain CNM-IN-",
        ),
        (
            "ip6tables-legacy -S | sed -n '/-s fd00/s/^-A/-D/p' | while read line; do ip6tables-legacy $line; done",
            "which accepts fd00:1::/64, has lost rules",
        ),
    ] {
        in_namespace(move || {
            let name = topology_with_routes_back();
            run(
                "for each in iptables-nft ip6tables-nft iptables-legacy ip6tables-legacy; do $each -P FORWARD DROP; done",
            );
            allow_accept_rules(&["inet mine"]);
            run("nft 'table inet mine { chain forward { type filter hook forward priority 0; policy drop; }; }'");
            let mut firewall = HostFirewall::new(linux::is_own_address);
            let intents = open(3, true);
            firewall.install(&attachment("a"), &intents).unwrap();
            let complete = rules();
            run(command);
            let differences = firewall.compare(&attachment("a"), &intents).unwrap();
            assert!(differences.iter().any(|line| line.contains(words)), "{command}: {differences:?}");
            if command.contains("inet mine") {
                // Only the first endpoint of a subnet looks at the chains of other programs.
                firewall.remove_shared("web").unwrap();
            }
            firewall.install(&attachment("b"), &open(4, true)).unwrap();
            assert_eq!(
                firewall.compare(&attachment("a"), &intents).unwrap(),
                Vec::<String>::new(),
                "{command}: {}",
                ruleset()
            );
            assert!(pings(&format!("{name}left"), "192.0.2.2"), "{command}: {}", rules());
            for word in ["accept", "ACCEPT"] {
                assert_eq!(rules().matches(word).count(), complete.matches(word).count(), "{command}: {}", rules());
            }
        });
    }
}

#[test]
fn accept_rules_match_the_golden_file() {
    in_namespace(|| {
        run("iptables-nft -P FORWARD DROP");
        allow_accept_rules(&["inet mine"]);
        run("nft 'table inet mine { chain forward { type filter hook forward priority 0; policy drop; }; }'");
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall
            .install(&attachment("a"), &[forward(3, ForwardingBackend::Nftables, Ingress::SameBridge, true)])
            .unwrap();
        let other = AttachmentId::new("db", "b", "eth0");
        firewall.install(&other, &on("cni1", "10.21.0.3/24", Ingress::Isolated)).unwrap();
        let iptables = run("iptables-nft-save | grep -v '^#' | sed 's/ \\[[0-9:]*\\]//'");
        let all = run("nft list table inet mine") + &iptables;
        assert_eq!(all, include_str!("forwarding.txt"), "\n{all}");
    });
}

#[test]
fn nft_and_iptables_can_load_their_own_listing() {
    in_namespace(|| {
        allow_accept_rules(&[]);
        run("iptables-nft -P FORWARD DROP; ip6tables-nft -P FORWARD DROP");
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall
            .install(&attachment("a"), &[forward(3, ForwardingBackend::Nftables, Ingress::Isolated, true)])
            .unwrap();
        let saved = run("iptables-nft-save");
        assert!(saved.contains("-s 10.1.2.0/24 -i cni0 -j ACCEPT"), "{saved}");
        assert!(
            saved.contains("-d 10.1.2.0/24 -o cni0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
            "{saved}"
        );
        assert!(
            saved.contains("-A FORWARD -m comment --comment \"CNI firewall plugin rules\" -j CNI-FORWARD"),
            "{saved}"
        );
        assert_eq!(
            run("iptables-nft-save > /run/saved && iptables-nft-restore < /run/saved && iptables-nft-save")
                .lines()
                .filter(|line| line.starts_with(['-', ':']))
                .collect::<Vec<_>>(),
            saved.lines().filter(|line| line.starts_with(['-', ':'])).collect::<Vec<_>>()
        );
        let ours = run("nft list table inet cnm");
        assert!(
            attempt("nft list table inet cnm > /run/ours && nft delete table inet cnm && nft -f /run/ours").is_ok(),
            "{ours}"
        );
    });
}
