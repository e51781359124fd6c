//! The faults that pings and port tests can find on the network path to another host, with advice for each fault.

use std::net::IpAddr;

use model::{ENCRYPTED_UNDERLAY, Vxlan};

use crate::networks::{LinkSettings, Vni};
use crate::problem::{NAT_ADVICE, Problem, network_problem};

/// A fault on the network path from this host to another host of an overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The host answers no ping, at its tunnel address or in the overlay. Perhaps a firewall drops both ICMP and VXLAN.
    Unreachable,
    /// The host is reachable, but UDP packets to its VXLAN port are lost.
    VxlanIsDropped,
    /// The path MTU is only this many bytes, which is too small for the network.
    Mtu(usize),
    /// The other host sees this host under this address, so its VXLAN packets cannot arrive.
    BehindNat(IpAddr),
}

/// Returns the path MTU that an overlay needs between the hosts: the containers' MTU plus the VXLAN overhead.
pub(super) fn needed_path_mtu(network: &LinkSettings, vtep: IpAddr) -> usize {
    (network.mtu + Vxlan::overhead(vtep)) as usize
}

impl Fault {
    /// Returns the cause of a silent path, if the other host has seen this host under a `public_address`.
    pub(super) const fn with_nat(self, network: &LinkSettings, public_address: Option<IpAddr>) -> Self {
        match (self, public_address) {
            (Self::Unreachable | Self::VxlanIsDropped, Some(address)) if !network.encrypted => Self::BehindNat(address),
            _ => self,
        }
    }

    /// Turns this fault into a problem with advice. `host` and `vtep` are the other host's name and tunnel address.
    pub(super) fn problem(self, vni: Vni, network: &LinkSettings, host: &str, vtep: IpAddr) -> Problem {
        let (what, advice) = match self {
            Self::Unreachable => {
                let what = format!(
                    "{host} does not answer pings at its tunnel address {vtep}, so its containers may be unreachable"
                );
                let further_advice = if network.encrypted {
                    "If a firewall drops pings, accept ICMPv6 echo requests"
                } else {
                    "If this lasts, run `cnm overlay` on the other host: it may have a new address, or be behind NAT"
                };
                (what, format!("{}. {further_advice}", firewall_advice(network)))
            }
            Self::VxlanIsDropped => {
                (format!("VXLAN packets do not pass between this host and {host} ({vtep})"), firewall_advice(network))
            }
            Self::BehindNat(address) => {
                let what =
                    format!("this host is behind NAT: {host} sees it as {address}, and cannot reach its containers");
                (what, NAT_ADVICE.to_owned())
            }
            Self::Mtu(mtu) => {
                let size = needed_path_mtu(network, vtep);
                let what = format!("packets to {host} are limited to {mtu} bytes, but the network sends up to {size}");
                let fitting = mtu.saturating_sub(Vxlan::overhead(vtep) as usize);
                let advice = format!(
                    "increase the MTU of the interfaces and routers between the hosts to {size}, or create the network \
                     again with `-o mtu={fitting}` on all hosts; in a file that you have written, set `mtu` to \
                     {fitting}, and restart the containers"
                );
                (what, advice)
            }
        };
        network_problem(vni, &network.name, host, &what, advice)
    }
}

/// Returns the advice to open the ports that the packets of a network need.
fn firewall_advice(&LinkSettings { port, encrypted, .. }: &LinkSettings) -> String {
    if encrypted {
        format!(
            "open the UDP port of WireGuard in the firewalls of both hosts and between them. It is 4795 by default \
             (overlay-agent's `port` + 1). On both hosts, also open UDP port {port} for the interface \
             {ENCRYPTED_UNDERLAY}"
        )
    } else {
        format!("open UDP port {port} in the firewalls of both hosts and between them")
    }
}
