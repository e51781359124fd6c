//! All rules that cnm creates in iptables, beside rules of other programs: by netlink, by the programs of the legacy
//! variant, and by programs that wrap `iptables-nft`.

use std::collections::BTreeMap;

use model::{
    AttachmentId, Backend, Firewall, Forwarding, ForwardingBackend, Hairpin, Ingress, Intent, KernelNames, PluginRules,
    Publication, SetMark,
};
use netfilter::HostFirewall;

use crate::namespace::{allow_accept_rules, attachment, attempt, in_namespace, masquerade, run, use_variant};
use crate::ports::port;

const VARIANTS: [&str; 3] = ["nft", "legacy", "wrapped"];

/// Rules of other programs, with matches that cnm knows and others, and with counters.
const OTHERS: &str = r#"*raw
:PREROUTING ACCEPT [0:0]
[1:60] -A PREROUTING -p icmp -m icmp --icmp-type 8 -j ACCEPT
COMMIT
*nat
:PREROUTING ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
:POSTROUTING ACCEPT [0:0]
:DOCKER - [0:0]
:KUBE-SERVICES - [0:0]
[2:120] -A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
[3:180] -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
[4:240] -A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER
[5:300] -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
[6:360] -A POSTROUTING -s 172.17.0.0/255.255.0.255 -m statistic --mode random --probability 0.50000000000 -j ACCEPT
[7:420] -A DOCKER ! -i docker0 -p tcp -m tcp --dport 8081 -j DNAT --to-destination 172.17.0.2:80
[8:480] -A DOCKER -p tcp -m tcp --sport 1:5 --dport 8082 -j DNAT --to-destination 172.17.0.3
[9:540] -A KUBE-SERVICES -p udp -m multiport --dports 5:9,53 -m limit --limit 5/sec -j RETURN
COMMIT
*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
:DOCKER-USER - [0:0]
[10:600] -A INPUT -i eth+ -p gre -j REJECT --reject-with icmp-port-unreachable
[11:660] -A FORWARD -j DOCKER-USER
[12:720] -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
[13:780] -A DOCKER-USER -m length --length 100 -g RETURNING
[14:840] -A DOCKER-USER -m comment --comment "dnat name: \"web\" id: \"c0ffee\"" -j RETURN
COMMIT
"#;

/// Everything that an attachment can have in iptables: masquerading, published ports, and forwarding.
fn all_iptables_intents(last: u8) -> Vec<Intent> {
    let addresses = [format!("10.1.2.{last}/24"), format!("fd00:1::{last:x}/64")];
    let mut intents: Vec<Intent> = addresses.iter().map(|one| masquerade(one, Backend::Iptables)).collect();
    for target in &addresses {
        let target: ipnet::IpNet = target.parse().unwrap();
        let host = if target.addr().is_ipv6() { "[2001:db8::1]" } else { "192.0.2.1" };
        let ports = [
            format!("{}/tcp", 8000 + u16::from(last)),
            format!("{host}:{}/udp", 53 + u16::from(last)),
            "9/sctp".into(),
        ];
        intents.push(Intent::Publish(Publication {
            target,
            device: Some("cni0".into()),
            has_default_route: true,
            ports: ports.iter().take(if last == 3 { 3 } else { 2 }).map(|text| port(text)).collect(),
            masquerade: Hairpin::SameNetwork,
            backend: Backend::Iptables,
            conditions: Vec::new(),
            mark: SetMark::Bit(13),
            ingress: false,
            may_wait: false,
            has_forwarder: false,
            gives_way: false,
            confined_ports: Vec::new(),
        }));
    }
    intents.push(Intent::Forward(Forwarding {
        addresses: addresses.iter().map(|one| one.parse().unwrap()).collect(),
        device: Some("cni0".into()),
        shared: true,
        ingress: Ingress::Isolated,
        forwarding_backend: ForwardingBackend::Iptables,
        accepts_published: None,
        admin_chain: "CNI-ADMIN".into(),
        zone: "trusted".into(),
    }));
    intents
}

fn remove_all(firewall: &mut HostFirewall, attachment: &AttachmentId) {
    firewall.remove(PluginRules::Portmap, attachment, None).unwrap();
    firewall.remove(PluginRules::Firewall, attachment, None).unwrap();
    firewall.remove(PluginRules::Driver, attachment, None).unwrap();
}

/// Both families with all counters, without dates.
fn saved() -> String {
    let text = run("iptables-save -c; ip6tables-save -c");
    text.lines().filter(|line| !line.starts_with('#')).map(|line| format!("{line}\n")).collect()
}

/// Returns the rules of each chain in order, without counters: the variants list chains in different order.
fn by_chain() -> BTreeMap<String, Vec<String>> {
    let mut chains: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut table = String::new();
    for line in run("iptables-save; ip6tables-save").lines() {
        if let Some(name) = line.strip_prefix('*') {
            table = name.to_owned();
        } else if let Some(chain) = line.strip_prefix(":CN").and_then(|rest| rest.split(' ').next()) {
            chains.entry(format!("{table} CN{chain}")).or_default();
        } else if let Some(rule) = line.strip_prefix("-A ") {
            let (chain, rule) = rule.split_once(' ').unwrap();
            chains.entry(format!("{table} {chain}")).or_default().push(rule.to_owned());
        }
    }
    chains
}

/// Runs a test on a host with [`OTHERS`].
fn beside_other_programs(variant: &'static str, test: impl FnOnce(&mut HostFirewall) + Send + 'static) {
    in_namespace(move || {
        use_variant(variant);
        run("ip link add cni0 type bridge");
        // The target of a rule. iptables needs it before the rule.
        let six = OTHERS.replace("icmp-port", "icmp6-port").replace("-p icmp -m icmp --icmp-type 8", "-p ipv6-icmp");
        let six = six.replace("172.17.0.0/255.255.0.255", "fd00::/ffff::ff").replace("127.0.0.0/8", "::1/128");
        let six = six.replace("172.17.0.0/16", "fd00:17::/64").replace("172.17.0.2:80", "[fd00:17::2]:80");
        let six = six.replace("172.17.0.3", "fd00:17::3");
        for (family, text) in [("iptables", OTHERS.to_owned()), ("ip6tables", six)] {
            let text = text.replace(":DOCKER-USER - [0:0]\n", ":DOCKER-USER - [0:0]\n:RETURNING - [0:0]\n");
            std::fs::write("/run/others", text).unwrap();
            run(&format!("{family}-restore --counters /run/others"));
        }
        test(&mut HostFirewall::new(linux::is_own_address));
    });
}

#[test]
fn all_variants_get_the_same_rules() {
    let created = VARIANTS.map(|variant| {
        in_namespace(move || {
            use_variant(variant);
            allow_accept_rules(&[]);
            run("ip link add cni0 type bridge; iptables -P FORWARD DROP; ip6tables -P FORWARD DROP");
            let mut firewall = HostFirewall::new(linux::is_own_address);
            for (container, last) in [("c0ffee", 3), ("other", 4)] {
                firewall.install(&attachment(container), &all_iptables_intents(last)).unwrap();
                assert_eq!(
                    firewall.compare(&attachment(container), &all_iptables_intents(last)).unwrap(),
                    Vec::<String>::new()
                );
            }
            by_chain()
        })
    });
    assert_eq!(created[0].values().map(Vec::len).sum::<usize>(), 101, "{:#?}", created[0]);
    assert_eq!(created[0], created[1]);
    assert_eq!(created[0], created[2]);
}

/// After an upgrade, netlink must read rules that a program has created.
#[test]
fn netlink_and_iptables_read_each_others_rules() {
    for (maker, user) in [("wrapped", "nft"), ("nft", "wrapped")] {
        in_namespace(move || {
            run("ip link add cni0 type bridge");
            use_variant(maker);
            let mut firewall = HostFirewall::new(linux::is_own_address);
            firewall.install(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap();
            let created = by_chain();
            run("umount /etc/alternatives");
            use_variant(user);
            assert_eq!(
                firewall.compare(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap(),
                Vec::<String>::new()
            );
            firewall.install(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap();
            assert_eq!(by_chain(), created, "a second ADD changes nothing");
            // iptables finds each rule by its text.
            for (key, rules) in &created {
                let (table, chain) = key.split_once(' ').unwrap();
                for rule in rules {
                    let family = if rule.contains("::") { "ip6tables" } else { "iptables" };
                    run(&format!("{family} -t {table} -C {chain} {rule}"));
                }
            }
            remove_all(&mut firewall, &attachment("c0ffee"));
            assert!(!saved().contains("c0ffee") && !saved().contains("10.1.2.3"), "{}", saved());
        });
    }
}

#[test]
fn rules_of_other_programs_do_not_change() {
    for variant in VARIANTS {
        beside_other_programs(variant, |firewall| {
            let others = saved();
            firewall.install(&attachment("first"), &all_iptables_intents(9)).unwrap();
            let ours = |line: &&str| !line.contains("CNI-") && !line.contains("CNM-") && !line.contains("CNI portfwd");
            let without_ours =
                |text: &str| text.lines().filter(ours).map(|line| format!("{line}\n")).collect::<String>();
            assert_eq!(without_ours(&saved()), others);
            remove_all(firewall, &attachment("first"));
            let before = saved();
            assert_eq!(without_ours(&before), others);
            for _ in 0..2 {
                firewall.install(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap();
                assert_eq!(
                    firewall.compare(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap(),
                    Vec::<String>::new()
                );
                assert_ne!(saved(), before);
                remove_all(firewall, &attachment("c0ffee"));
                assert_eq!(saved(), before);
            }
            for plugin in [PluginRules::Portmap, PluginRules::Firewall] {
                firewall.remove_invalid(plugin, "web", &[]).unwrap();
            }
            firewall.remove_invalid(PluginRules::Driver, "web", &[]).unwrap();
            assert_eq!(saved(), before, "a rule of another program with our comment stays");
        });
    }
}

/// No rule is lost, although the other program does not use cnm's lock.
#[test]
fn another_program_writes_rules_at_the_same_time() {
    beside_other_programs("nft", |firewall| {
        run("iptables -t nat -N BUSY");
        // The thread inherits the namespaces.
        let busy = std::thread::spawn(|| {
            for number in 0..60 {
                run(&format!("iptables -t nat -A BUSY -p tcp --dport {} -j RETURN", 1000 + number));
                run(
                    "iptables -t nat -I CNI-HOSTPORT-DNAT -j BUSY 2>/dev/null; iptables -t nat -D CNI-HOSTPORT-DNAT -j BUSY 2>/dev/null; true",
                );
            }
        });
        let mut rounds = 0;
        while !busy.is_finished() || rounds < 3 {
            firewall.install(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap();
            assert_eq!(
                firewall.compare(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap(),
                Vec::<String>::new()
            );
            remove_all(firewall, &attachment("c0ffee"));
            rounds += 1;
        }
        busy.join().unwrap();
        let left = run("iptables-save -t nat");
        assert_eq!(left.matches("-A BUSY ").count(), 60, "{left}");
        assert!(!left.contains("CNI-DN-"), "{left}");
    });
}

/// This also holds if iptables was never used on the host.
#[test]
fn nf_tables_needs_no_program() {
    in_namespace(|| {
        use_variant("nft");
        run("ip link add cni0 type bridge");
        for program in ["xtables-legacy-multi", "xtables-nft-multi"] {
            run(&format!("mount --bind /bin/false /usr/sbin/{program}"));
        }
        let mut firewall = HostFirewall::new(linux::is_own_address);
        for _ in 0..2 {
            firewall.install(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap();
            assert_eq!(
                firewall.compare(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap(),
                Vec::<String>::new()
            );
        }
        let taken = firewall.install(&attachment("other"), &all_iptables_intents(3)).unwrap_err().to_string();
        assert!(taken.contains("is published by another container") && taken.contains("c0ffee"), "{taken}");
        remove_all(&mut firewall, &attachment("other"));
        assert_eq!(firewall.compare(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap(), Vec::<String>::new());
        run("umount /usr/sbin/xtables-nft-multi");
        assert_eq!(saved().matches("c0ffee").count(), 14, "{}", saved());
        run("mount --bind /bin/false /usr/sbin/xtables-nft-multi");
        remove_all(&mut firewall, &attachment("c0ffee"));
        run("umount /usr/sbin/xtables-nft-multi");
        assert!(!saved().contains("c0ffee") && attempt("iptables -t nat -S CNI-HOSTPORT-DNAT 1").unwrap().is_empty());
    });
}

/// Returns the base chains as nft(8) lists them: `ip nat POSTROUTING`, then type, hook, priority and policy.
fn base_chains() -> Vec<String> {
    let (mut table, mut chain, mut found) = (String::new(), String::new(), Vec::new());
    for line in run("nft list chains").lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("table ") {
            table = name.replace(" {", "");
        } else if let Some(name) = line.strip_prefix("chain ") {
            chain = name.replace(" {", "");
        } else if line.starts_with("type ") && !table.ends_with(" cnm") {
            found.push(format!("{table} {chain}: {line}"));
        }
    }
    found.sort();
    found
}

/// cnm creates the built-in chains by netlink if iptables was never used on the host.
#[test]
fn base_chains_are_those_of_iptables() {
    const NAMES: [&str; 5] = ["raw PREROUTING", "nat PREROUTING", "nat OUTPUT", "nat POSTROUTING", "filter FORWARD"];
    let of_iptables = in_namespace(|| {
        for name in NAMES {
            let rule = name.replace(' ', " -A ");
            run(&format!("iptables-nft -t {rule} -j ACCEPT && ip6tables-nft -t {rule} -j ACCEPT"));
        }
        base_chains()
    });
    let ours = in_namespace(|| {
        use_variant("nft");
        HostFirewall::new(linux::is_own_address).install(&attachment("c0ffee"), &all_iptables_intents(3)).unwrap();
        base_chains()
    });
    for name in NAMES {
        assert!(ours.iter().any(|chain| chain.starts_with(&format!("ip {name}: "))), "{name}: {ours:?}");
    }
    assert!(ours.iter().all(|chain| of_iptables.contains(chain)), "{ours:?}\n{of_iptables:?}");
}

/// Each edit with each variant of iptables.
mod slow {
    use super::*;

    #[test]
    fn del_succeeds_after_an_administrator_has_edited_our_chains() {
        assert_del_succeeds_after_edits(|_| true);
    }

    #[test]
    fn del_keeps_an_administrators_rules_beside_ours() {
        assert_del_succeeds_after_edits(|edit| edit.contains("-I CNI-FORWARD") || edit.contains("CNI-ADMIN"));
    }

    fn assert_del_succeeds_after_edits(is_selected: fn(&String) -> bool) {
        let me = attachment("c0ffee");
        let masq = me.masquerade_chain();
        let dnat = format!("CNI-DN-{}", &masq[4..25]);
        let edits = [
            // Other rules jump to cnm's chains, some with matches that cnm does not know.
            format!("-t nat -A DOCKER -j {dnat}"),
            format!("-t nat -A LEAVING -m length --length 100 -j {masq}"),
            format!("-t nat -I CNI-HOSTPORT-DNAT -p tcp -m limit --limit 5/sec -m multiport --dports 8003 -j {dnat}"),
            format!("-t nat -I POSTROUTING -s 172.17.0.0/255.255.0.255 -j {masq}"),
            format!("-t nat -I POSTROUTING -m statistic --mode random --probability 0.5 -j {masq}"),
            // More rules in cnm's chains.
            format!("-t nat -I {dnat} -m limit --limit 5/sec -j RETURN"),
            format!("-t nat -A {masq} -p icmp -j ACCEPT"),
            // Fewer rules in cnm's chains.
            format!("-t nat -F {dnat}"),
            format!("-t nat -F {masq}"),
            "-t nat -D CNI-HOSTPORT-DNAT 1".to_owned(),
            "-t nat -F CNI-HOSTPORT-MASQ".to_owned(),
            "-t filter -D CNI-FORWARD 2".to_owned(),
            "-t filter -F CNM-FORWARD".to_owned(),
            "-t filter -D FORWARD 1".to_owned(),
            // Rules beside ours.
            "-t filter -I CNI-FORWARD -m limit --limit 5/sec -j ACCEPT".to_owned(),
            "-t filter -A CNI-ADMIN -s 10.1.2.3 -p tcp --syn -j DROP".to_owned(),
        ];
        for variant in VARIANTS {
            let (me, edits) = (me.clone(), edits.clone());
            beside_other_programs(variant, move |firewall| {
                run("iptables -t nat -N LEAVING; iptables -t nat -A POSTROUTING -j LEAVING");
                for edit in edits.into_iter().filter(is_selected) {
                    for again in [false, true] {
                        firewall.install(&me, &all_iptables_intents(3)).unwrap();
                        run(&format!("iptables {edit}"));
                        if again {
                            firewall.install(&me, &all_iptables_intents(3)).unwrap();
                            assert_eq!(
                                firewall.compare(&me, &all_iptables_intents(3)).unwrap(),
                                Vec::<String>::new(),
                                "{edit}"
                            );
                        }
                        remove_all(firewall, &me);
                        firewall.remove(PluginRules::Firewall, &me, Some(&all_iptables_intents(3)[4..])).unwrap();
                        let left = run("iptables-save");
                        for trace in [&me.masquerade_chain(), "CNI-DN-", "c0ffee, if", "10.1.2.3/32 -j", "10.1.2.3:"] {
                            let own = left.lines().filter(|line| line.contains(trace) && !line.contains("CNI-ADMIN"));
                            assert_eq!(
                                own.collect::<Vec<_>>(),
                                Vec::<&str>::new(),
                                "{variant}: {edit}, again: {again}"
                            );
                        }
                        assert!(left.contains("-j DOCKER") && left.contains("--dport 8081"), "{left}");
                    }
                }
                let left = run("iptables-save -t filter");
                assert!(left.contains("-A CNI-FORWARD -m limit"), "the rule of the administrator stays: {left}");
                assert!(left.contains("-A CNI-ADMIN -s 10.1.2.3/32 -p tcp -m tcp --tcp-flags"), "{left}");
            });
        }
    }
}
