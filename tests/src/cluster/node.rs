//! A host of a cluster.

use std::net::IpAddr;
use std::ops::Deref;

use ipnet::IpNet;

use super::plan::{Family, Plan, Underlay, plain_port, switch};
use crate::{Host, Namespace, Plugins, eventually};

/// A host of a cluster: a [`Host`] with one or two cables to the router.
#[derive(Debug)]
pub struct Node {
    host: Host,
    number: usize,
    plan: Plan,
}

impl Node {
    /// Creates the host and its cables.
    #[track_caller]
    pub(super) fn new(plan: &Plan, number: usize, plugins: &Plugins, router: &Host) -> Self {
        let name = format!("h{number}");
        let host = Host::named(&name, plugins.clone(), plan.root.as_ref());
        let node = Self { host, number, plan: plan.clone() };
        for (key, value) in [
            // Disable duplicate address detection, so that addresses are usable at once.
            ("net/ipv6/conf/default/accept_dad", "0"),
            // Create temporary addresses, but do not prefer them, so that tests know the source address to expect.
            ("net/ipv6/conf/default/use_tempaddr", "1"),
            ("net/ipv4/fib_multipath_hash_policy", "1"),
            ("net/ipv6/fib_multipath_hash_policy", "1"),
            // Do not route through an unplugged cable.
            ("net/ipv4/conf/all/ignore_routes_with_linkdown", "1"),
            ("net/ipv4/conf/default/ignore_routes_with_linkdown", "1"),
            ("net/ipv6/conf/all/ignore_routes_with_linkdown", "1"),
            ("net/ipv6/conf/default/ignore_routes_with_linkdown", "1"),
        ] {
            node.set_sysctl(key, value);
        }
        let mut cables = Vec::new();
        for cable in 0..plan.cables {
            let (port, mtu) = (plain_port(number, cable), plan.mtu);
            let here = node.net_path();
            cables.push(format!("link add {port} mtu {mtu} type veth peer name eth{cable} mtu {mtu} netns {here}"));
            if let Some(id) = plan.vlan {
                cables.push(format!("link add link {port} name {port}.{id} type vlan id {id}"));
            }
            if plan.underlay == Underlay::Switched {
                cables.push(format!("link set {port} master {}", switch(cable)));
            }
        }
        router.ip_batch(&cables);
        node.ip_batch(&node.host_commands());
        let all: Vec<usize> = (0..plan.cables).collect();
        router.ip_batch(&node.router_commands(&all));
        for cable in &all {
            node.wait_until_up(&node.uplink(*cable));
            router.wait_until_up(&node.port(*cable));
        }
        let mut own: Vec<IpAddr> = all.iter().map(|cable| node.address(Family::V6, *cable)).collect();
        own.push(node.vtep(Family::V6));
        wait_for_ipv6_addresses(&node, &own);
        node
    }

    /// Returns the `ip` commands for the host's links, addresses and routes.
    fn host_commands(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for cable in 0..self.plan.cables {
            lines.push(format!("link set eth{cable} up"));
            if let Some(id) = self.plan.vlan {
                lines.push(format!("link add link eth{cable} name eth{cable}.{id} type vlan id {id}"));
                lines.push(format!("link set eth{cable}.{id} up"));
            }
        }
        for family in Family::ALL {
            for cable in 0..self.plan.cables {
                let device = self.plan.uplink(cable);
                let command = add_address(family, self.plan.address(family, self.number, cable), &device);
                lines.push(if family == Family::V6 { command + " mngtmpaddr" } else { command });
            }
            if self.plan.loopback {
                lines.push(add_address(family, self.vtep(family).into(), "lo"));
            }
        }
        let all: Vec<usize> = (0..self.plan.cables).collect();
        lines.extend(self.default_routes(&all));
        lines
    }

    /// Returns the `ip` commands for the host's default routes through the cables that are plugged in.
    pub(super) fn default_routes(&self, plugged: &[usize]) -> Vec<String> {
        if plugged.is_empty() {
            return Vec::new();
        }
        let route = |family: Family| {
            let ways = plugged.iter().map(|cable| {
                let gateway = self.plan.gateway(family, self.number, *cable).addr();
                format!(" nexthop via {gateway} dev {}", self.plan.uplink(*cable))
            });
            // The host sends from its tunnel address, as it would with a routing daemon that sets the preferred source.
            let source = if self.plan.loopback { format!(" src {}", self.vtep(family)) } else { String::new() };
            format!("route replace {}{source}{}", family.all_addresses(), ways.collect::<String>())
        };
        Family::ALL.map(route).to_vec()
    }

    /// Returns the `ip` commands for the router's end of the cables that are plugged in.
    pub(super) fn router_commands(&self, plugged: &[usize]) -> Vec<String> {
        let mut lines = Vec::new();
        for cable in plugged {
            let port = plain_port(self.number, *cable);
            lines.push(format!("link set {port} up"));
            if let Some(id) = self.plan.vlan {
                lines.push(format!("link set {port}.{id} up"));
            }
        }
        if self.plan.underlay == Underlay::Switched {
            return lines;
        }
        for family in Family::ALL {
            let mut ways = String::new();
            for cable in plugged {
                let port = self.plan.port(self.number, *cable);
                lines.push(add_address(family, self.plan.gateway(family, self.number, *cable), &port));
                let there = self.plan.address(family, self.number, *cable).addr();
                ways += &format!(" nexthop via {there} dev {port}");
            }
            if self.plan.loopback && !plugged.is_empty() {
                lines.push(format!("route replace {}{ways}", self.vtep(family)));
            }
        }
        lines
    }

    /// Returns the host's number, from 1.
    #[must_use]
    pub fn number(&self) -> usize {
        self.number
    }

    /// Returns the local address of the host's VXLAN tunnels.
    #[must_use]
    pub fn vtep(&self, family: Family) -> IpAddr {
        self.plan.vtep(family, self.number)
    }

    /// Returns the host's address on a cable (from 0).
    #[must_use]
    pub fn address(&self, family: Family, cable: usize) -> IpAddr {
        self.plan.address(family, self.number, cable).addr()
    }

    /// Returns the interface that has the address on a cable (from 0).
    #[must_use]
    pub fn uplink(&self, cable: usize) -> String {
        self.plan.uplink(cable)
    }

    /// Runs `cnm` on the host, and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn cnm(&self, line: &str) -> String {
        self.try_cnm(line).expect_success()
    }

    /// Runs `cnm` on the host, which may fail.
    #[must_use]
    #[track_caller]
    pub fn try_cnm(&self, line: &str) -> crate::Finished {
        let plugins = self.plugins();
        self.try_run(&format!("env CNI_PATH={} {} {line}", plugins.directory(), plugins.program("cnm").display()))
    }

    /// Returns the router's interface at the other end of a cable (from 0).
    #[must_use]
    pub fn port(&self, cable: usize) -> String {
        self.plan.port(self.number, cable)
    }
}

impl Drop for Node {
    /// Prints the output of `overlay-agent` if the test has failed.
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(log) = self.read_file("/run/overlay-agent.log")
        {
            eprintln!("overlay-agent of {}:\n{log}", self.label());
        }
    }
}

impl Deref for Node {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

/// Returns the `ip` command that adds an address without duplicate address detection.
pub(super) fn add_address(family: Family, address: IpNet, device: &str) -> String {
    let nodad = if family == Family::V6 { " nodad" } else { "" };
    format!("addr replace {address} dev {device}{nodad}")
}

/// Waits until these IPv6 addresses are in the local routing table. Until then the kernel drops packets to them.
pub(super) fn wait_for_ipv6_addresses(place: &Namespace, addresses: &[IpAddr]) {
    eventually(&format!("{} has its IPv6 addresses", place.label()), || {
        let table = place.run("ip -6 route show table local type local");
        let known = |address: &IpAddr| table.split_whitespace().any(|word| word == address.to_string());
        if addresses.iter().all(known) { Ok(()) } else { Err(table) }
    });
}
