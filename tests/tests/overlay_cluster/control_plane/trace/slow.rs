//! Two mistakes at once, chosen at random, between containers on two hosts. Set `TRACE_SEED` for other pairs.

use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::connectivity::NamedServer;
use cnm_tests::trace::Shell;
use cnm_tests::{DnsReply, Random, Root, eventually};
use serde_json::Value;

const PAIRS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mistake {
    /// The number of the host on which the scripts run. The client is on host 1, and the server on host 2.
    host: usize,
    damage: &'static str,
    /// What a user does who has read the cause.
    correction: &'static str,
    /// What the cause or the remedy must say.
    words: &'static str,
}

const CLOSED_GOSSIP: Mistake = Mistake {
    host: 2,
    damage: "iptables -I INPUT -p udp --dport 4794 -j DROP; iptables -I OUTPUT -p udp --dport 4794 -j DROP",
    correction: "iptables -D INPUT -p udp --dport 4794 -j DROP; iptables -D OUTPUT -p udp --dport 4794 -j DROP",
    words: "4794",
};

/// The first host still gets heartbeats.
const ONE_WAY_GOSSIP: Mistake = Mistake {
    damage: "iptables -I INPUT -p udp --dport 4794 -j DROP",
    correction: "iptables -D INPUT -p udp --dport 4794 -j DROP",
    ..CLOSED_GOSSIP
};

const MISSING_SERVER: Mistake = Mistake {
    host: 2,
    damage: "cnm disconnect shop server",
    correction: "cnm connect shop server",
    words: "no container in the network shop has that name",
};

const MISTAKES: [Mistake; 8] = [
    CLOSED_GOSSIP,
    ONE_WAY_GOSSIP,
    MISSING_SERVER,
    Mistake {
        host: 2,
        damage: "iptables -I INPUT -p udp --dport 4789 -j DROP",
        correction: "iptables -D INPUT -p udp --dport 4789 -j DROP",
        words: "4789",
    },
    Mistake {
        host: 1,
        damage: "iptables -I OUTPUT -p udp --dport 4789 -j DROP",
        correction: "iptables -D OUTPUT -p udp --dport 4789 -j DROP",
        words: "-A OUTPUT -p udp",
    },
    Mistake {
        host: 2,
        damage: "ip netns exec server iptables -A INPUT -p tcp -j DROP",
        correction: "ip netns exec server iptables -F",
        words: "in server",
    },
    Mistake {
        host: 1,
        damage: "cnm connect front client; cnm disconnect shop client",
        correction: "cnm connect shop client; cnm disconnect front client",
        words: "network front",
    },
    Mistake { host: 1, damage: "echo 81 >/run/port", correction: "echo 80 >/run/port", words: "port 81/tcp" },
];

struct Hosts<'a> {
    cluster: &'a Cluster,
    agents: &'a Agents,
    shells: [Shell<'a>; 2],
}

impl Hosts<'_> {
    fn run(&self, host: usize, script: &str) {
        self.shells[host - 1].run(script);
    }

    fn connects(&self) -> bool {
        let script = r#"ip netns exec client timeout 3 bash -c "</dev/tcp/server/$(cat /run/port)""#;
        self.shells[0].try_run(script).status.success()
    }

    /// Waits until the first host knows all that it can know while these mistakes are present.
    fn wait_for_gossip(&self, mistakes: &[Mistake]) {
        let is_heard = !mistakes.contains(&CLOSED_GOSSIP);
        let is_known = is_heard && !mistakes.contains(&ONE_WAY_GOSSIP) && !mistakes.contains(&MISSING_SERVER);
        eventually("the first host has the news", || {
            let status = self.agents.status(self.cluster.host(1));
            let hosts = status["hosts"].as_array().cloned().unwrap_or_default();
            let second = hosts.into_iter().find(|host| host["name"] == self.cluster.host(2).label());
            let resolves = self.shells[0].try_run("cnm trace host server 2>&1 | grep -qF 10.94.").status.success();
            let is_current = second.is_some_and(|host| host["alive"] == is_heard) && resolves == is_known;
            if is_current { Ok(()) } else { Err(status.to_string()) }
        });
    }

    /// Makes the mistakes in an order in which a closed gossip port hides the server.
    fn make(&self, mistakes: &[Mistake]) {
        let closes_gossip = mistakes.contains(&CLOSED_GOSSIP) || mistakes.contains(&ONE_WAY_GOSSIP);
        if closes_gossip || mistakes.contains(&MISSING_SERVER) {
            self.run(2, MISSING_SERVER.damage);
            self.wait_for_gossip(&[MISSING_SERVER]);
        }
        for mistake in mistakes.iter().filter(|mistake| **mistake != MISSING_SERVER) {
            self.run(mistake.host, mistake.damage);
        }
        if closes_gossip && !mistakes.contains(&MISSING_SERVER) {
            self.run(2, MISSING_SERVER.correction);
        }
    }

    /// Traces the connection, and continues on the second host if the first one has only seen the probe leave.
    fn trace(&self) -> Value {
        let report = self.shells[0].trace("cnm trace client server:$(cat /run/port)");
        let is_open = matches!(report["cause"]["kind"].as_str(), Some("unknown" | "refused"));
        match report["continue"]["command"].as_str() {
            Some(command) if is_open => self.shells[1].trace(command),
            _ => report,
        }
    }

    /// Corrects the mistake that the trace names, until none is left.
    fn correct(&self, mut mistakes: Vec<Mistake>) {
        while !mistakes.is_empty() {
            self.wait_for_gossip(&mistakes);
            assert!(!self.connects(), "the connection works despite {mistakes:?}");
            let report = self.trace();
            let answer = format!("{} {}", report["cause"]["text"], report["cause"]["advice"]);
            let named = mistakes.iter().position(|mistake| answer.contains(mistake.words));
            let mistake = mistakes.remove(named.unwrap_or_else(|| panic!("{report:#} names none of {mistakes:#?}")));
            self.run(mistake.host, mistake.correction);
        }
        eventually("the connection works", || self.connects().then_some(()).ok_or(String::new()));
        let report = self.trace();
        assert!(report["verdict"] == "reached" && report.get("caveat").is_none(), "{report:#}");
    }
}

fn check_pairs(has_resolved_and_ufw: bool) {
    let seed = std::env::var("TRACE_SEED").map_or(0x7ace_5eed, |seed| seed.parse::<u64>().expect("a number"));
    let mut random = Random(seed + u64::from(has_resolved_and_ufw));
    let cluster = Cluster::build(Plan::hosts(2).switched().root(&Root::debian_13()));
    let (first, second) = (cluster.host(1), cluster.host(2));
    let _upstream = cluster.outside().start_dns_server_with(|_, _| DnsReply::NoName);
    let upstream = cluster.outside_address(Family::V4);
    first.write_file("/etc/resolv.conf", format!("nameserver {upstream}\n"));
    let _resolved = has_resolved_and_ufw.then(|| first.start_resolved(upstream));

    let agents = Agents::start(&cluster);
    let hosts = Hosts { cluster: &cluster, agents: &agents, shells: [Shell::new(first), Shell::new(second)] };
    for host in [1, 2] {
        if has_resolved_and_ufw {
            hosts.run(host, "ufw allow 4794; ufw allow 4789/udp; ufw --force enable");
        }
        hosts.run(host, "cnm network create -d overlay -o vni=94 --subnet 10.94.0.0/16 shop");
    }
    let (_client, server) = (first.sandbox("client"), second.sandbox("server"));
    let _listener = NamedServer::start(&server, 80, "server");
    hosts.run(1, "cnm network create --subnet 10.80.0.0/24 front; cnm connect shop client; echo 80 >/run/port");
    // A host learns an overlay's names only while it has a container there.
    hosts.run(1, "cnm sandbox create idle; cnm connect shop idle");
    hosts.run(2, "cnm connect shop server");
    hosts.correct(Vec::new());
    hosts.make(&[ONE_WAY_GOSSIP]);
    hosts.correct(vec![ONE_WAY_GOSSIP]);

    for _ in 0..PAIRS {
        let mut others = MISTAKES.to_vec();
        let pair = Vec::from_iter((0..2).map(|_| others.remove(random.below(others.len()))));
        hosts.make(&pair);
        hosts.correct(pair);
    }
}

#[test]
fn two_mistakes_are_named_on_hosts_with_resolved_and_ufw() {
    check_pairs(true);
}

#[test]
fn two_mistakes_are_named_on_plain_hosts() {
    check_pairs(false);
}
