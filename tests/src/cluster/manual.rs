//! A VXLAN network made with `ip` commands, for comparison with the overlay plugin.

use std::net::IpAddr;

use super::{Cluster, Family, Node};
use crate::Sandbox;

/// A VXLAN network made with `ip` commands.
#[derive(Debug, Clone, Copy)]
pub struct ManualVxlan {
    vni: u32,
    underlay: Family,
}

impl ManualVxlan {
    /// Creates a network with this VNI and UDP port 4789 on an underlay of this family.
    #[must_use]
    pub fn new(vni: u32, underlay: Family) -> Self {
        Self { vni, underlay }
    }

    /// Returns the name of the network's VXLAN device.
    #[must_use]
    pub fn device(&self) -> String {
        format!("hand{}", self.vni)
    }

    /// Creates the bridge and the VXLAN device on all hosts.
    ///
    /// # Panics
    /// If `ip` fails.
    #[track_caller]
    pub fn build(&self, cluster: &Cluster) {
        for host in cluster.hosts() {
            let (vni, local, mtu) = (self.vni, host.vtep(self.underlay), self.mtu(cluster));
            host.ip_batch(&[
                format!("link add hand-br{vni} type bridge"),
                format!("link add hand{vni} mtu {mtu} type vxlan id {vni} local {local} dstport 4789"),
                format!("link set hand{vni} master hand-br{vni}"),
                format!("link set hand{vni} up"),
                format!("link set hand-br{vni} up"),
            ]);
            for other in cluster.hosts().filter(|other| other.number() != host.number()) {
                let there = other.vtep(self.underlay);
                host.run(&format!("bridge fdb append 00:00:00:00:00:00 dev hand{vni} dst {there}"));
            }
        }
    }

    /// Creates the sandbox `name` on a host, with this address (in a /24 or /64 subnet) on its `eth0`.
    ///
    /// # Panics
    /// If `ip` fails.
    #[must_use]
    #[track_caller]
    pub fn attach(&self, cluster: &Cluster, host: &Node, name: &str, address: IpAddr) -> Sandbox {
        let sandbox = host.sandbox(name);
        let (vni, mtu) = (self.vni, self.mtu(cluster));
        let length = if address.is_ipv4() { "24" } else { "64 nodad" };
        host.ip_batch(&[
            format!("link add {name}-{vni} mtu {mtu} type veth peer name eth0 mtu {mtu} netns {name}"),
            format!("link set {name}-{vni} master hand-br{vni}"),
            format!("link set {name}-{vni} up"),
        ]);
        sandbox.ip_batch(&[
            "link set lo up".into(),
            format!("addr add {address}/{length} dev eth0"),
            "link set eth0 up".into(),
        ]);
        sandbox
    }

    /// Returns the MTU in the network: the outer headers take 50 bytes, or 70 with IPv6.
    fn mtu(&self, cluster: &Cluster) -> u32 {
        let outer = match self.underlay {
            Family::V4 => 50,
            Family::V6 => 70,
        };
        cluster.plan().mtu - outer
    }
}
