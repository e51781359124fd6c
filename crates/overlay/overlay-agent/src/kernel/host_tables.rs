//! The trait `HostTables`, through which the agent reads and changes the kernel's state for overlays: links, FDB and
//! neighbour entries, and the firewall.

use std::fmt::Debug;
use std::net::IpAddr;

use ipnet::IpNet;
use linux::Linux;
use linux::neighbour::{self, ListedEntry};
use model::errno::{ENODEV, ENOENT};
use model::{ALL_LINKS, Kernel as _, KernelError, Link, Netns, RoutingRule, Vxlan};
use netfilter::HostFirewall;
use netlink::{Netlink, refused};

use super::entry::Change;
use crate::networks::Vni;

/// How many changes are sent at once. The kernel's replies must fit into the socket's buffer (about 200 KiB).
const MAX_BATCH_CHANGES: usize = 128;

/// The hosts from which the firewall accepts the VXLAN packets of a network.
#[derive(Debug)]
pub(crate) struct AllowedSenders {
    pub(crate) network: String,
    pub(crate) vxlan: Vxlan,
    pub(crate) hosts: Vec<IpAddr>,
    /// Whether the network is known to use this agent as its control plane. If `false`, it may use another daemon, such
    /// as FRR with EVPN.
    ///
    /// The value `true` allows the agent to recreate the firewall rules that check the senders of the network's VXLAN
    /// packets, if another program has deleted them. The agent must be sure first, because its rules would be wrong for
    /// a network that uses EVPN.
    pub(crate) uses_agent: bool,
}

/// Access to a host's links, FDB and neighbour entries, and firewall. Tests replace the kernel with a simulation.
pub(crate) trait HostTables: Debug + Send + Sync {
    fn links(&mut self) -> Result<Vec<Link>, KernelError>;
    /// Lists all addresses, each with the index of its link.
    fn addresses(&mut self) -> Result<Vec<(u32, IpNet)>, KernelError>;
    /// Lists the policy routing rules (`ip rule`).
    fn rules(&mut self) -> Result<Vec<RoutingRule>, KernelError>;
    /// Lists all forwarding (FDB) and neighbour entries.
    fn entries(&mut self) -> Result<Vec<ListedEntry>, KernelError>;
    /// Applies changes to FDB and neighbour entries. Returns an error message for each change that the kernel refuses.
    fn apply(&mut self, changes: &[Change]) -> Result<Vec<String>, KernelError>;
    /// Sets the source address of the VXLAN device with the index `device`.
    fn set_tunnel_address(&mut self, device: u32, address: IpAddr) -> Result<(), KernelError>;
    /// Returns the networks whose FDB entries are written by another control plane, such as FRR with EVPN.
    fn foreign_overlays(&mut self) -> Result<Vec<Vni>, KernelError>;
    /// Whether [`HostTables::set_senders`] has found the firewall rules for this agent in a network.
    fn is_agent_overlay(&self, network: &str) -> bool;
    /// Returns the nftables generation, which changes with each transaction.
    fn firewall_generation(&mut self) -> Option<u32>;
    /// Makes the firewall accept a network's VXLAN packets from `senders.hosts`. These hosts replace the previous list.
    fn set_senders(&mut self, senders: &AllowedSenders) -> Result<(), KernelError>;
}

/// The real kernel, in the network namespace that was current at [`KernelTables::open`].
#[derive(Debug)]
pub(super) struct KernelTables {
    linux: Linux,
    socket: Netlink,
    firewall: HostFirewall,
}

impl KernelTables {
    pub(super) fn open() -> Result<Self, KernelError> {
        let socket = Netlink::open(netlink::ROUTE).map_err(|error| KernelError::io("open a netlink socket", &error))?;
        let firewall = HostFirewall::new(linux::is_own_address);
        Ok(Self { linux: Linux::open(None)?, socket, firewall })
    }
}

impl HostTables for KernelTables {
    fn links(&mut self) -> Result<Vec<Link>, KernelError> {
        self.linux.links(Netns::Host, ALL_LINKS)
    }

    fn addresses(&mut self) -> Result<Vec<(u32, IpNet)>, KernelError> {
        self.linux.all_addresses(Netns::Host)
    }

    fn rules(&mut self) -> Result<Vec<RoutingRule>, KernelError> {
        self.linux.rules()
    }

    fn entries(&mut self) -> Result<Vec<ListedEntry>, KernelError> {
        neighbour::list_all(&mut self.socket).map_err(|refusal| refused("list forwarding entries", refusal))
    }

    fn apply(&mut self, changes: &[Change]) -> Result<Vec<String>, KernelError> {
        let mut problems = Vec::new();
        for chunk in changes.chunks(MAX_BATCH_CHANGES) {
            let mut batch = self.socket.batch();
            chunk.iter().for_each(|change| change.write(&mut batch));
            let answers = self.socket.exchange(&batch, |_| {});
            let answers = answers.map_err(|error| KernelError::io("change forwarding entries", &error))?;

            for (change, answer) in chunk.iter().zip(answers) {
                match answer {
                    // Ignore ENODEV and ENOENT: the link or the entry was deleted meanwhile.
                    Err(refusal) if [ENODEV, ENOENT].contains(&refusal.errno) => {}
                    Err(refusal) => problems.push(refused(change.to_string(), refusal).to_string()),
                    Ok(()) => {}
                }
            }
        }
        Ok(problems)
    }

    fn set_tunnel_address(&mut self, device: u32, address: IpAddr) -> Result<(), KernelError> {
        const WHAT: &str = "change a tunnel address";
        let mut batch = self.socket.batch();
        linux::set_tunnel_address(&mut batch, device, address);
        let answers = self.socket.exchange(&batch, |_| {}).map_err(|error| KernelError::io(WHAT, &error))?;
        answers.into_iter().try_for_each(|answer| answer.map_err(|refusal| refused(WHAT, refusal)))
    }

    fn foreign_overlays(&mut self) -> Result<Vec<Vni>, KernelError> {
        self.firewall.overlays_of_other_control_planes()
    }

    fn is_agent_overlay(&self, network: &str) -> bool {
        self.firewall.is_agent_overlay(network)
    }

    fn firewall_generation(&mut self) -> Option<u32> {
        self.firewall.generation().ok()
    }

    fn set_senders(&mut self, senders: &AllowedSenders) -> Result<(), KernelError> {
        let AllowedSenders { network, vxlan, hosts, uses_agent } = senders;
        self.firewall.restore_vxlan_filter(&mut self.linux, network, *vxlan, *uses_agent)?;
        self.firewall.set_vxlan_hosts(network, vxlan.port, vxlan.vni, hosts)
    }
}
