//! Faults of a cluster: partitions, unplugged cables, delay and loss, hosts that stop and are replaced.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Cluster;
use super::node::Node;
use super::plan::{Underlay, plain_port};
use crate::eventually;

/// The router's nftables table that drops packets between hosts.
const TABLE: &str = "faults";

impl Cluster {
    /// Drops all packets between two groups of hosts. Several partitions can exist at the same time.
    ///
    /// # Panics
    /// If a host does not exist.
    #[track_caller]
    pub fn partition(&self, these: &[usize], those: &[usize]) {
        self.block(these, those);
        self.block(those, these);
    }

    /// Drops all packets from the hosts `from` to the hosts `to`, but not those in the other direction.
    ///
    /// # Panics
    /// If a host does not exist.
    #[track_caller]
    pub fn block(&self, from: &[usize], to: &[usize]) {
        let family = self.table_family();
        let mut script = format!(
            "table {family} {TABLE} {{\n set blocked {{ type ifname . ifname; }}\n chain forward {{\n \
             type filter hook forward priority -300;\n iifname . oifname @blocked drop;\n }}\n}}\n"
        );
        // Delete the table of an earlier call first, or its rule would be there twice.
        script.insert_str(0, &format!("table {family} {TABLE}\ndelete table {family} {TABLE}\n"));
        let mut pairs: Vec<(String, String)> = self.blocked();
        for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))) {
            for (inward, outward) in self.cables(from).flat_map(|one| self.cables(to).map(move |two| (one, two))) {
                pairs.push((self.plan.port(from, inward), self.plan.port(to, outward)));
            }
        }
        pairs.sort();
        pairs.dedup();
        let elements: Vec<String> = pairs.iter().map(|(from, to)| format!("\"{from}\" . \"{to}\"")).collect();
        script += &format!("add element {family} {TABLE} blocked {{ {} }}\n", elements.join(", "));
        self.router.write_file("/run/faults.nft", script);
        self.router.run("nft -f /run/faults.nft");
    }

    /// Removes all partitions and blocks.
    ///
    /// # Panics
    /// If `nft` fails.
    #[track_caller]
    pub fn heal(&self) {
        let family = self.table_family();
        self.router.write_file("/run/faults.nft", format!("table {family} {TABLE}\ndelete table {family} {TABLE}\n"));
        self.router.run("nft -f /run/faults.nft");
    }

    /// Returns the pairs of router ports between which packets are dropped.
    #[track_caller]
    fn blocked(&self) -> Vec<(String, String)> {
        let output = self.router.try_run(&format!("nft -j list set {} {TABLE} blocked", self.table_family()));
        let document: serde_json::Value = serde_json::from_str(&output.text()).unwrap_or_default();
        let sets = document["nftables"].as_array().into_iter().flatten();
        let elements = sets.filter_map(|entry| entry["set"]["elem"].as_array()).flatten();
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        elements.map(|element| (text(&element["concat"][0]), text(&element["concat"][1]))).collect()
    }

    fn table_family(&self) -> &'static str {
        match self.plan.underlay {
            Underlay::Routed => "inet",
            Underlay::Switched => "bridge",
        }
    }

    #[track_caller]
    fn cables(&self, host: usize) -> std::ops::Range<usize> {
        assert!(self.plan.numbers().contains(&host), "the cluster has no host {host}");
        0..self.plan.cables
    }

    /// Unplugs a cable (from 0) of a host: both ends lose their carrier and keep their addresses.
    ///
    /// # Panics
    /// If there is no such cable.
    #[track_caller]
    pub fn unplug(&self, host: usize, cable: usize) {
        self.router.run(&format!("ip link set {} down", plain_port(host, cable)));
        self.update_routes(host);
    }

    /// Plugs a cable in again.
    ///
    /// # Panics
    /// If there is no such cable.
    #[track_caller]
    pub fn plug(&self, host: usize, cable: usize) {
        self.router.run(&format!("ip link set {} up", plain_port(host, cable)));
        self.update_routes(host);
    }

    /// Removes the routes through unplugged cables on both sides, as a routing daemon does. Linux does not: for IPv6 it
    /// goes on using a cached route, e.g. for VXLAN.
    #[track_caller]
    fn update_routes(&self, host: usize) {
        let links = self.router.links();
        let is_up = |cable: &usize| links.iter().any(|link| link.name == plain_port(host, *cable) && link.up);
        let plugged: Vec<usize> = self.cables(host).filter(is_up).collect();
        let node = self.host(host);
        self.router.ip_batch(&node.router_commands(&plugged));
        node.ip_batch(&node.default_routes(&plugged));
    }

    /// Adds a netem queueing discipline to a host's cables, e.g. `loss 1% delay 50ms`. An empty string removes it.
    ///
    /// # Panics
    /// If the kernel has no netem.
    #[track_caller]
    pub fn impair(&self, host: usize, netem: &str) {
        for cable in self.cables(host) {
            // Put netem on the host's end of the cable, where it affects the packets that the host sends.
            let line = match netem {
                "" => format!("tc qdisc del dev eth{cable} root"),
                _ => format!("tc qdisc replace dev eth{cable} root netem limit 10000 {netem}"),
            };
            let done = self.host(host).try_run(&line);
            assert!(
                done.status.success(),
                "`{line}`: {}; the kernel needs CONFIG_NET_SCH_NETEM: run the test with `make test-vm`",
                done.error_text()
            );
        }
    }

    /// Stops a host: its processes and namespaces are deleted. Sandboxes that the test still has are empty afterwards.
    ///
    /// # Panics
    /// If the host is already stopped.
    #[track_caller]
    pub fn stop(&mut self, number: usize) {
        let _ = self.host(number);
        let node = self.nodes[number - 1].take().expect("the host runs");
        eventually(&format!("the processes of h{number} die"), || match node.processes() {
            left if left.is_empty() => Ok(()),
            left => {
                for (pid, _) in &left {
                    // The process is in one of this test's namespaces, so this test has started it.
                    let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
                }
                Err(format!("{left:?}"))
            }
        });
        // The kernel deletes the namespace later. Delete the cables now, so that the router notices at once.
        for cable in self.cables(number) {
            self.router.run(&format!("ip link del {}", plain_port(number, cable)));
        }
        drop(node);
    }

    /// Replaces a stopped host by a new one with the same addresses and empty directories.
    ///
    /// # Panics
    /// If the host has not been stopped.
    #[track_caller]
    pub fn replace(&mut self, number: usize) {
        let _ = self.cables(number);
        assert!(self.nodes[number - 1].is_none(), "h{number} runs");
        self.nodes[number - 1] = Some(Node::new(&self.plan, number, &self.plugins, &self.router));
    }
}
