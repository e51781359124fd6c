//! Hosts of an encrypted overlay behind NAT.

use std::net::IpAddr;

use cnm_tests::cluster::{AGENT_KEY, Agents, Cluster, Family, Node, Overlay};
use cnm_tests::{AddResult, Feature, Host, Running, Sandbox, eventually, require_features};

use super::encrypted::{configure, shop};

/// The address that each host has in its own network.
const PRIVATE: &str = "192.168.1.2";

/// A host behind a router with NAT.
struct PrivateHost {
    // Must be declared before `host`, so that the agent ends before its namespaces.
    agent: Option<Running>,
    host: Host,
}

impl PrivateHost {
    /// Connects a new host with a router.
    #[track_caller]
    fn new(router: &Node) -> Self {
        let host = Host::new();
        let there = host.net_path();
        router.ip_batch(&[
            &format!("link add inside type veth peer name eth0 netns {there}"),
            "addr add 192.168.1.1/24 dev inside",
            "link set inside up",
        ]);
        router.set_sysctl("net/ipv4/ip_forward", "1");
        host.ip_batch(&[
            &format!("addr add {PRIVATE}/24 dev eth0"),
            "link set eth0 up",
            "route add default via 192.168.1.1",
        ]);
        Self { agent: None, host }
    }

    #[track_caller]
    fn start_agent(&mut self, name: &str, seed: &str) {
        configure(&self.host, name, seed, &[AGENT_KEY]);
        let program = self.host.plugins().program("overlay-agent").display().to_string();
        self.agent = Some(self.host.start(&program, &["--config", "/run/overlay-agent.toml"]));
    }

    /// Connects a container, as soon as the agent has created its device.
    #[track_caller]
    fn attach(&self) -> (Sandbox, AddResult) {
        eventually("the agent has created its device", || {
            self.host.has_link("cnmwg").then_some(()).ok_or_else(String::new)
        });
        self.host.attach(&shop(), "web")
    }

    /// Checks that a container of this host reaches an address. Hosts try direct connections for half a minute before
    /// they use a relay.
    #[track_caller]
    fn assert_connects(&self, container: &Sandbox, address: IpAddr) {
        let cnm = self.host.plugins().program("cnm");
        let is_reached =
            (0..90).any(|_| container.try_run(&format!("ping -n -q -c 1 -w 1 {address}")).status.success());
        assert!(is_reached, "{address}: {}", self.host.run(&format!("{} overlay", cnm.display())));
    }
}

/// Lets a router replace the source of packets by its own address. `masquerade` says how it chooses the port.
#[track_caller]
fn set_nat(router: &Node, masquerade: &str) {
    // Like a home router, drop unknown packets silently: an answer would occupy the connection's port.
    let rules = format!(
        "table ip nat\ndelete table ip nat\ntable ip nat {{\n\
         chain out {{ type nat hook postrouting priority 100; oifname \"eth0\" {masquerade}; }}\n\
         chain in {{ type filter hook input priority 0; iifname \"eth0\" ct state new drop; }}\n\
         chain through {{ type filter hook forward priority 0; iifname \"eth0\" ct state new drop; }}\n}}\n"
    );
    router.write_file("/run/nat.nft", rules);
    router.run("nft -f /run/nat.nft");
}

/// Lets a router send all packets to its own address to the host behind it, like the public address of a machine in a
/// cloud.
#[track_caller]
fn set_public_address(router: &Node) {
    let rules = format!(
        "table ip nat {{\n\
         chain out {{ type nat hook postrouting priority 100; oifname \"eth0\" masquerade; }}\n\
         chain in {{ type nat hook prerouting priority -100; iifname \"eth0\" dnat to {PRIVATE}; }}\n}}\n"
    );
    router.write_file("/run/nat.nft", rules);
    router.run("nft -f /run/nat.nft");
}

/// The seed does not have the address at which the others reach it. With random ports, it must be the relay, too.
#[test]
fn a_machine_in_a_cloud_is_the_seed_of_hosts_behind_nat() {
    require_features(&[Feature::WireGuard]);
    let cluster = Cluster::with_hosts(3);
    let seed = cluster.host(1).vtep(Family::V4).to_string();
    let mut hosts: Vec<PrivateHost> = cluster.hosts().map(PrivateHost::new).collect();
    for (host, router) in hosts.iter_mut().zip(cluster.hosts()) {
        match router.number() {
            1 => set_public_address(router),
            _ => set_nat(router, "masquerade fully-random"),
        }
        host.start_agent(router.label(), &seed);
    }
    let containers: Vec<_> = hosts.iter().map(PrivateHost::attach).collect();
    for (from, to) in [(1, 0), (2, 0), (1, 2)] {
        hosts[from].assert_connects(&containers[from].0, containers[to].1.ip());
    }
}

/// Two hosts have the same address behind different NATs. If the NATs choose random ports, the hosts reach each other
/// only through a public one.
#[test]
fn two_hosts_behind_different_nats_reach_each_other_and_a_public_host() {
    require_features(&[Feature::WireGuard]);
    for masquerade in ["masquerade", "masquerade fully-random"] {
        let cluster = Cluster::with_hosts(3);
        let (public, routers) = (cluster.host(1), [cluster.host(2), cluster.host(3)]);
        let seed = public.vtep(Family::V4).to_string();
        let mut agents = Agents::configure(&cluster);
        if masquerade == "masquerade" {
            // Block relaying through the public host, so that only a direct connection can work.
            let rule = "chain through { type filter hook forward priority 0; meta nfproto ipv6 drop; }";
            public.write_file("/run/direct.nft", format!("table inet direct {{\n{rule}\n}}\n"));
            public.run("nft -f /run/direct.nft");
        }
        configure(public, "public", &seed, &[AGENT_KEY]);
        agents.restart(public);
        let mut hosts = routers.map(PrivateHost::new);
        for (number, (host, router)) in hosts.iter_mut().zip(routers).enumerate() {
            set_nat(router, masquerade);
            host.start_agent(&format!("private{number}"), &seed);
        }
        let (_at_public, public_result) = public.attach(&shop(), "web");
        let containers = hosts.each_ref().map(PrivateHost::attach);
        let [(one, _), (two, at_two)] = &containers;
        one.assert_reaches(public_result.ip());
        two.assert_reaches(public_result.ip());
        hosts[0].assert_connects(one, at_two.ip());
    }
}

/// The hosts reach the public address of their seed through NAT, but each other directly. The port of WireGuard is
/// closed, because the released version did not need it.
#[test]
fn hosts_of_one_cloud_need_no_wireguard_for_networks_without_encryption() {
    require_features(&[Feature::WireGuard]);
    let cluster = Cluster::with_hosts(3);
    let (seed, public) = (cluster.host(1).vtep(Family::V4), "192.0.2.77");
    let rules = format!(
        "table ip nat {{\n\
         chain in {{ type nat hook prerouting priority -100; ip daddr {public} dnat to {seed}; }}\n\
         chain out {{ type nat hook postrouting priority 100; ct status dnat masquerade; }}\n\
         chain through {{ type filter hook forward priority 0; udp dport 4795 drop; }}\n}}\n"
    );
    cluster.router().write_file("/run/nat.nft", rules);
    cluster.router().run("nft -f /run/nat.nft");
    let mut agents = Agents::configure(&cluster);
    for host in cluster.hosts() {
        configure(host, host.label(), public, &[AGENT_KEY]);
        agents.restart(host);
    }
    let conf = shop().without("encrypted");
    let containers: Vec<_> = cluster.hosts().map(|host| host.attach(&conf, "web")).collect();
    cluster.assert_tables_exact(&Overlay::new("shop", 94).with("bridge", "ov94"), &[1, 2, 3]);
    containers[1].0.assert_reaches(containers[2].1.ip());
    let status = agents.status(cluster.host(2));
    assert!(!status["hosts"].to_string().contains("fd63:6e6d"), "{status}");
    cluster.hosts().for_each(|host| agents.wait_for_no_problems(host));
}
