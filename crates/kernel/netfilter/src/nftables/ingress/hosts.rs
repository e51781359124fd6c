//! Sends a container's responses back to the host at which the client's connection has entered the cluster.
//!
//! In the routing mesh, a client may connect to host 1 while the container runs on host 2. The responses must return
//! through host 1, because only that host can undo its DNAT. Host 2 finds the way back without any state per
//! connection:
//!
//! 1. Each host has its own range of ingress addresses, such as 240.16.0.0/12. It assigns one of them to each container
//!    on another host, and uses that address as the target of its DNAT.
//! 2. NAT rules inside the container translate the ingress address to the container's real address, and back. So the
//!    responses leave the container with host 1's ingress address as their source.
//! 3. On host 2, this module's rule looks up the source address in a map, and sets the destination MAC address to the
//!    address of host 1.

use ipnet::IpNet;
use model::{Family, KernelError, Mac};
use nf_tables::definition::{BRIDGE, Chain};
use nf_tables::wire::{
    DataType, Element, Expression, FIRST_REGISTER, Hook, Key, Nft, Request, Rule, Selector, Set, Step, Value, register,
};

use crate::nftables::definition::Base;
use crate::nftables::elements::{plan_steps, transact_in_parts};

/// The map that finds the forwarding host, to which a container's response must return.
///
/// - Key: the link group (`IFLA_GROUP`) of the overlay's veths, and the forwarding host's range of ingress addresses.
/// - Value: the MAC address of the forwarding host's gateway interface in the overlay.
static HOSTS4: Set = hosts("ingress_hosts4", &[DataType::Group, DataType::Ipv4]);
/// Like [`HOSTS4`], for IPv6.
static HOSTS6: Set = hosts("ingress_hosts6", &[DataType::Group, DataType::Ipv6]);

const fn hosts(name: &'static str, key: &'static [DataType]) -> Set {
    Set { table: BRIDGE, name, key, value: Value::Data(&[DataType::Ether]), intervals: true, anonymous_id: 0 }
}

/// The nftables objects that send a container's response back to the host that has forwarded the connection.
pub(crate) static BASE: Base = Base {
    table: BRIDGE,
    sets: &[&HOSTS4, &HOSTS6],
    empty_chains: &[],
    chains: || {
        let rules = vec![rule(Family::V4), rule(Family::V6)];
        vec![Chain { table: BRIDGE, ..Chain::with_hook("ingress-hosts-prerouting", Hook::RAW, rules) }]
    },
};

/// Returns the rule that sends a container's response back to the host that has forwarded the connection. The rule sets
/// the destination MAC address: `ether daddr set iifgroup . ip saddr map @ingress_hosts4`.
fn rule(family: Family) -> Rule {
    const ETH_P_IP: u16 = 0x0800;
    const ETH_P_IPV6: u16 = 0x86dd;
    let protocol = if family.is_v6() { ETH_P_IPV6 } else { ETH_P_IP };
    let hosts = if family.is_v6() { &HOSTS6 } else { &HOSTS4 };
    // The lookup key consists of the link group and the source address, so the address must be loaded into the register
    // that directly follows the link group.
    let address_register = register(DataType::Group.length());
    Rule::default()
        .is(Selector::PROTOCOL, protocol.to_be_bytes())
        .then([
            Expression::Load(Selector::IIFGROUP, FIRST_REGISTER),
            // The map's elements are ranges, and the kernel compares a key with their bounds byte by byte. So convert
            // the link group (4 bytes) to network byte order.
            Expression::ToNetworkOrder(4),
            Expression::Load(Selector::saddr(family), address_register),
            Expression::Lookup(hosts),
            Expression::SetPayload { field: Selector::ETHER_DADDR, checksum: None },
        ])
        .comment("send a response back to the host that has forwarded the ingress connection")
}

/// A host in an overlay's routing mesh, with the data that is needed to send containers' responses back to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressHost {
    /// The link group (`IFLA_GROUP`) of the overlay's veths, which identifies the overlay ([`model::network_group`]).
    pub group: u32,
    /// The host's range of ingress addresses, such as 240.16.0.0/12.
    pub addresses: IpNet,
    /// The MAC address of the host's gateway interface in the overlay.
    pub mac: Mac,
}

impl IngressHost {
    fn element(&self) -> Element {
        let set = if self.addresses.addr().is_ipv6() { &HOSTS6 } else { &HOSTS4 };
        let key = |address| Key::default().bytes(&self.group.to_be_bytes()).address(address);
        let end = Some(key(self.addresses.broadcast()).into_bytes());
        Element { end, data: self.mac.0.to_vec(), ..Element::new(set, key(self.addresses.network())) }
    }
}

/// Writes `hosts` to the maps `ingress_hosts4` and `ingress_hosts6`.
///
/// All other elements are deleted, so `hosts` must cover all overlays. Does nothing if no ADD has created the chain
/// that uses these maps.
pub(crate) fn set(nft: &mut Nft, hosts: &[IngressHost]) -> Result<(), KernelError> {
    transact_in_parts(nft, |nft| {
        let generation = nft.generation()?;
        if !nft.ask(&[Request::Chain(BRIDGE, "ingress-hosts-prerouting")])?.replies[0].exists() {
            return Ok((generation, Vec::new()));
        }

        let existing = nft.elements(&[&HOSTS4, &HOSTS6])?;
        let mut steps = plan_steps(existing, hosts.iter().map(IngressHost::element).collect());
        // The ranges of a set must never overlap, so delete before adding.
        steps.sort_by_key(|step| matches!(step, Step::AddElement(_)));
        Ok((generation, steps))
    })
}
