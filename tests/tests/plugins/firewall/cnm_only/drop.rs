//! Hosts that drop forwarded packets by nftables or legacy iptables, and the policy `isolated`.

use cnm_tests::{Host, OUTSIDE};

use super::assert_no_rules;
use crate::firewall::{IP6TABLES_DROPS, IPTABLES_DROPS, Network, addresses};

/// Commands after which the host drops forwarded packets.
const DROPS: [&[&str]; 4] = [
    &[
        "nft add table inet mine",
        "nft add chain inet mine forward { type filter hook forward priority 10; policy drop; }",
    ],
    &["iptables-legacy -P FORWARD DROP", "ip6tables-legacy -P FORWARD DROP"],
    &["iptables-nft -A FORWARD -j DROP", "ip6tables-nft -A FORWARD -j REJECT"],
    &[
        "nft add table ip six",
        "nft add chain ip six f { type filter hook forward priority -5; policy drop; }",
        "ip6tables-nft -P FORWARD DROP",
    ],
];

#[test]
fn packets_are_accepted_until_the_last_endpoint_is_deleted() {
    for drops in DROPS {
        let host = Host::new();
        let _outside = host.outside();
        host.allow_accept_rules(&["inet mine", "ip six"]);
        drops.iter().for_each(|line| drop(host.run(line)));
        let network = Network::new("web", 11);
        let (one, first) = network.attach(&host, "one");
        let (two, second) = network.attach(&host, "two");
        for sandbox in [&one, &two] {
            OUTSIDE.iter().for_each(|to| sandbox.assert_reaches(to));
        }
        host.check(&network.firewall.clone().prev_result(&first), &one).succeeds_silently();
        network.del(&host, &one, &first);
        OUTSIDE.iter().for_each(|to| two.assert_reaches(to));
        // In DEL, a runtime calls firewall before bridge.
        host.del(&network.firewall, &two).succeeds_silently();
        host.del(&network.bridge, &two).succeeds_silently();
        assert_no_rules(&host, &network, &[addresses(&first), addresses(&second)].concat());
        let free = host.sandbox("free");
        host.add(&network.bridge, &free).succeeds();
        free.assert_cannot_reach(OUTSIDE[0]);
    }
}

/// With and without br_netfilter's iptables calls for bridged frames. CHECK of bridge must accept the port's flag
/// `isolated`, also with `hairpinMode`, which podman and nerdctl set.
#[test]
fn isolated_separates_containers_on_the_same_bridge() {
    for (backend, bridged) in [("", 0), ("", 1), ("iptables", 1)] {
        let host = Host::new();
        let _outside = host.outside();
        for key in ["bridge-nf-call-iptables", "bridge-nf-call-ip6tables"] {
            host.run(&format!("sysctl -qw net.bridge.{key}={bridged}"));
        }
        let mut network = Network::new("web", 11).with("backend", backend).with("ingressPolicy", "isolated");
        network.bridge = network.bridge.with("hairpinMode", true);
        let other = Network::new("db", 12).with("backend", backend).with("ingressPolicy", "same-bridge");
        let (one, first) = network.attach(&host, "one");
        let (two, second) = network.attach(&host, "two");
        let (three, third) = other.attach(&host, "three");
        one.assert_cannot_reach(&addresses(&second)[0]);
        two.assert_cannot_reach(&addresses(&first)[1]);
        one.assert_cannot_reach(&addresses(&third)[0]);
        three.assert_cannot_reach(&addresses(&first)[0]);
        for to in [OUTSIDE[0], OUTSIDE[1], "10.11.0.1"] {
            one.assert_reaches(to);
        }
        for conf in [&network.bridge, &network.firewall] {
            host.check(&conf.clone().prev_result(&first), &one).succeeds_silently();
        }
        let port = cnm_tests::AddResult(first.clone()).host_link();
        host.run(&format!("bridge link set dev {port} isolated off"));
        host.check(&network.firewall.clone().prev_result(&first), &one)
            .fails()
            .assert_contains(&[&port, "is not isolated"]);
        network.del_without_prev_result(&host, &one);
        network.del_without_prev_result(&host, &two);
        assert_no_rules(&host, &network, &[addresses(&first), addresses(&second)].concat());
        assert_ne!(
            host.ruleset().mentions("br-db"),
            Vec::<String>::new(),
            "{backend}: the other network keeps its rules"
        );
        other.del_without_prev_result(&host, &three);
        assert_no_rules(&host, &other, &addresses(&third));
    }
}

/// With nftables no program is started. ADD and DEL only check that the shared rules exist.
#[test]
fn add_and_del_of_a_second_endpoint_change_no_rules() {
    for drops in [&[][..], &[IPTABLES_DROPS, IP6TABLES_DROPS][..]] {
        let host = Host::new();
        drops.iter().for_each(|line| drop(host.run(line)));
        let network = Network::new("web", 11).with("ingressPolicy", "same-bridge");
        let (_one, _) = network.attach(&host, "one");
        let rules = host.ruleset();
        let two = host.sandbox("two");
        let result = host.add(&network.bridge, &two).succeeds();
        let trace = |verb: &str| {
            let conf = network.firewall.clone().prev_result(&result);
            let strace = "strace -f -qq -e trace=execve,sendto -o /run/.cnm-tests-log";
            host.call(verb, &conf, &two).with_wrapper(strace).run().succeeds();
            let log = host.read_file("/run/.cnm-tests-log").expect("strace writes its log");
            let count = |name: &str| log.lines().filter(|line| line.contains(&format!(" {name}("))).count();
            (count("execve"), count("sendto"))
        };
        for (verb, most) in [("ADD", 5 + 2 * drops.len()), ("DEL", 4)] {
            let (programs, sends) = trace(verb);
            assert_eq!(programs, 1, "{verb}: only the plugin itself");
            assert!(sends <= most, "{verb}: {sends} messages, at most {most} are expected");
            assert_eq!(host.ruleset(), rules);
        }
    }
}

#[test]
fn an_ipv4_network_does_not_need_ip6tables() {
    let host = Host::new();
    let _outside = host.outside();
    host.run(IPTABLES_DROPS);
    host.run("mount --bind /bin/false /usr/sbin/xtables-legacy-multi");
    host.run("mkdir /run/programs");
    for program in ["iptables-restore", "iptables-save"] {
        host.run(&format!("ln -s /usr/sbin/xtables-nft-multi /run/programs/{program}"));
    }
    let bridge = cnm_tests::Conf::bridge("web").subnet("10.11.0.0/24").with_nat();
    let firewall = cnm_tests::Conf::new("firewall", "web").with("backend", "iptables");
    let one = host.sandbox("one");
    let result = host.add(&bridge, &one).succeeds();
    let call = |verb: &str, conf: &cnm_tests::Conf| host.call(verb, conf, &one).env("PATH", "/run/programs").run();
    call("ADD", &firewall.clone().prev_result(&result)).succeeds();
    one.assert_reaches(OUTSIDE[0]);
    call("CHECK", &firewall.clone().prev_result(&result)).succeeds_silently();
    call("DEL", &firewall).succeeds_silently();
    one.assert_cannot_reach(OUTSIDE[0]);
}

#[test]
fn the_chains_of_kubernetes_come_before_the_accept_rules() {
    for iptables in ["iptables-nft", "iptables-legacy"] {
        let host = Host::new();
        for chain in ["KUBE-ROUTER-FORWARD", "KUBE-SERVICES"] {
            host.run(&format!("{iptables} -N {chain}"));
            host.run(&format!("{iptables} -A FORWARD -m conntrack --ctstate NEW -j {chain}"));
        }
        host.allow_accept_rules(&[]);
        host.run(&format!("{iptables} -A FORWARD -j DROP"));

        let network = Network::new("web", 11);
        let (sandbox, result) = network.attach(&host, "one");

        let rules = host.run(&format!("{iptables} -S FORWARD"));
        let targets: Vec<&str> = rules.lines().filter_map(|rule| Some(rule.split_once(" -j ")?.1)).collect();
        assert_eq!(
            targets,
            ["KUBE-ROUTER-FORWARD", "KUBE-SERVICES", "CNI-FORWARD", "CNM-INBOUND", "DROP"],
            "{iptables}"
        );
        host.check(&network.firewall.clone().prev_result(&result), &sandbox).succeeds_silently();
    }
}
