//! Nodes on a LAN, each with a router and one pod. The test is their API.

use std::net::IpAddr;

use cnm_tests::{Conf, Host, Lan, Sandbox};
use model::Problem;
use pod_routes::{Mode, NETWORK, Node, Nodes, Router, Settings, Update};

pub(crate) struct Machine {
    pub(crate) pod: Sandbox,
    pub(crate) host: Host,
    pub(crate) router: Router,
    number: u8,
}

impl Machine {
    /// The address with this last part in each `podCIDR`.
    pub(crate) fn addresses(&self, last: u8) -> [IpAddr; 2] {
        [format!("10.244.{}.{last}", self.number), format!("fd00:244:0:{}::{last}", self.number)]
            .map(|ip| ip.parse().unwrap())
    }

    pub(crate) fn synchronize(&mut self) -> Vec<Problem> {
        self.host.enter(|| self.router.synchronize()).unwrap()
    }

    /// Replaces the router, like a restart of the daemon with other settings.
    pub(crate) fn restart(&mut self, settings: Settings) -> Vec<Problem> {
        let settings = Settings { node: format!("node{}", self.number), ..settings };
        let nodes = self.router.nodes().clone();
        self.router = self.host.enter(|| Router::new(settings, nodes)).unwrap();
        self.synchronize()
    }

    /// Passes a change, and returns whether the router has handled it without looking at all nodes.
    pub(crate) fn update(&mut self, name: &str, node: Option<Node>) -> bool {
        self.host.enter(|| self.router.update(name, node)) == Update::Done
    }

    /// Asserts that the kernel has exactly what the nodes need.
    #[track_caller]
    pub(crate) fn assert_settled(&mut self) {
        let before = self.router.changes();
        assert_eq!((self.synchronize(), self.router.changes()), (Vec::new(), before));
    }
}

/// Connects a pod with the CNI configuration that `router` has computed.
pub(crate) fn start_pod(host: &Host, router: &Router, name: &str) -> Sandbox {
    let list = router.wiring().unwrap().configuration();
    let keys = list["plugins"][0].as_object().unwrap();
    let conf = keys.iter().fold(Conf::new("ptp", NETWORK), |conf, (key, value)| conf.with(key, value.clone()));
    host.attach(&conf, name).0
}

pub(crate) struct Cluster {
    pub(crate) machines: Vec<Machine>,
    pub(crate) lan: Lan,
    pub(crate) nodes: Nodes,
    _lan_host: Host,
}

/// The node with a number, whose first address is of IPv6 if `ipv6` is set.
pub(crate) fn node(number: u8, ipv6: bool) -> Node {
    let mut addresses = [format!("10.1.2.{}", 100 + number), format!("fd00:1:2::{}", 100 + number)];
    addresses.rotate_left(ipv6.into());
    let pod_cidrs = [format!("10.244.{number}.0/24"), format!("fd00:244:0:{number}::/64")];
    let (addresses, pod_cidrs) = (addresses.map(|ip| ip.parse().unwrap()), pod_cidrs.map(|net| net.parse().unwrap()));
    Node { addresses: addresses.into(), pod_cidrs: pod_cidrs.into(), ..Node::default() }
}

impl Cluster {
    pub(crate) fn new(modes: &[Mode]) -> Self {
        Self::with(modes, false, &[])
    }

    pub(crate) fn with(modes: &[Mode], ipv6: bool, unmasqueraded: &[&str]) -> Self {
        let lan_host = Host::new();
        let lan = Lan::new(&lan_host);
        let nodes = Nodes::from_iter((1..).zip(modes).map(|(number, _)| (format!("node{number}"), node(number, ipv6))));
        let start = |(number, mode): (u8, &Mode)| {
            let host = Host::new();
            lan.connect(&host, 100 + number);
            host.ip_batch(&["route add default via 10.1.2.1", "route add default via fd00:1:2::1"]);
            host.set_sysctl("net/ipv4/conf/all/rp_filter", "1");

            let (node, unmasqueraded) = (format!("node{number}"), unmasqueraded.iter().map(|net| net.parse().unwrap()));
            let settings =
                Settings { node, mode: *mode, unmasqueraded: unmasqueraded.collect(), ..Settings::default() };
            let mut router = host.enter(|| Router::new(settings, nodes.clone())).unwrap();
            host.enter(|| router.synchronize()).unwrap();
            let pod = start_pod(&host, &router, "pod");
            Machine { pod, host, router, number }
        };
        let machines = (1..).zip(modes).map(start).collect();
        let mut cluster = Self { machines, lan, nodes, _lan_host: lan_host };
        cluster.advertise();
        cluster
    }

    /// Lets all nodes know each other.
    pub(crate) fn advertise(&mut self) {
        for (machine, node) in self.machines.iter().zip(self.nodes.values_mut()) {
            node.advertisement = Some(machine.router.wiring().unwrap().advertisement.clone());
        }
        for machine in &mut self.machines {
            machine.router.set_nodes(self.nodes.clone());
            machine.synchronize();
        }
    }

    /// Each pod sees the address of each other pod, and the gateway address of each other node.
    pub(crate) fn assert_connected(&self) {
        for server in &self.machines {
            let echo = server.pod.echo();
            for client in self.machines.iter().filter(|client| client.number != server.number) {
                let targets = server.addresses(2);
                assert_eq!(targets.map(|to| client.pod.source_address_at(to, &echo)), client.addresses(2));
                assert_eq!(targets.map(|to| client.host.source_address_at(to, &echo)), client.addresses(1));
            }
        }
    }
}
