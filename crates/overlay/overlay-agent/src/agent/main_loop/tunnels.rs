//! Follows the underlay: chooses the tunnels' addresses, and finds the tunnels that cross the Internet in clear text.

use std::net::IpAddr;

use agent_protocol::{AdmitRequest, LocalSource};
use model::{KernelError, Vxlan, is_globally_routable};

use super::Agent;
use crate::agent::underlay::ProvenUnderlay;
use crate::kernel::TunnelOptions;
use crate::networks::Vni;
use crate::problem::{Problem, network_problem};

impl Agent<'_> {
    pub(super) fn own_ip(&self) -> IpAddr {
        self.encryption.addresses.underlay.ip()
    }

    /// Saves the present underlay once the agent has reached another host by it, or the user has chosen its address.
    pub(super) fn remember_underlay(&mut self) {
        let members = self.cluster.members();
        let config = &self.process.config;
        let is_proven = config.address.is_some()
            || members.seed_addresses().first() == Some(&members.own_address())
            || members.other_machines().any(|host| members.is_steady(host.address));

        if is_proven && let Some(underlay) = self.process.machine.underlay_of(self.own_ip()) {
            let proven = ProvenUnderlay { underlay, seed: config.seeds.first().cloned() };
            self.state.save_underlay(&proven);
            self.process.underlay = Some(proven);
        }
    }

    /// Gives a VXLAN device another address if its address is lost, or does not lead to the other hosts.
    pub(super) fn update_tunnel_addresses(&mut self) -> Result<(), KernelError> {
        let members = self.cluster.members();
        let machine = &self.process.machine;
        let own_ip = self.own_ip();

        self.process.tunnel_addresses.update(&mut self.dataplane.kernel, |vxlan: &Vxlan| {
            let saved = self.state.tunnel(vxlan.vni);
            let interface = saved.and_then(|saved| saved.interface.clone());
            match saved.map(|saved| saved.source) {
                Some(LocalSource::Fixed) => TunnelOptions::Fixed,
                Some(LocalSource::Interface) => TunnelOptions::Replaceable { interface, agent_address: None },
                None if vxlan.underlay != 0 => TunnelOptions::Replaceable { interface, agent_address: None },
                source => {
                    let agent_address = members.default_tunnel_address(vxlan.vni);
                    let peers = members.other_machines().filter_map(|host| host.networks.get(&vxlan.vni));
                    let mut sources = peers.map(|peer| machine.source_towards(peer.vtep)).peekable();
                    let is_misplaced = source.is_some()
                        && vxlan.local != own_ip
                        && sources.peek().is_some()
                        && sources.all(|source| source == Some(own_ip));
                    match agent_address {
                        Some(address) if is_misplaced && address.is_ipv4() == vxlan.local.is_ipv4() => {
                            TunnelOptions::Required(address)
                        }
                        _ => TunnelOptions::Replaceable { interface, agent_address },
                    }
                }
            }
        })
    }

    /// Whether a tunnel lacks its address, or has been left on another address than the agent's.
    pub(super) fn has_stray_tunnel(&self) -> bool {
        self.dataplane.local.iter().any(|(vni, network)| {
            !self.process.machine.has_address(network.vtep) || self.has_left_default_address(*vni, network.vtep)
        })
    }

    fn has_left_default_address(&self, vni: Vni, vtep: IpAddr) -> bool {
        vtep != self.own_ip() && self.state.tunnel(vni).is_some_and(|saved| saved.source == LocalSource::Default)
    }

    /// Returns a problem if this host lacks the agent's address. All other hosts then seem to be down.
    pub(super) fn lost_address_problem(&self) -> Option<Problem> {
        let address = self.own_ip();
        if self.process.machine.has_address(address) {
            return None;
        }

        let interface = self.process.underlay.as_ref().map_or("its interface", |proven| &proven.underlay.interface);
        Some(Problem::error(
            format!("this host has lost its address {address}, so it reaches no other host"),
            format!(
                "bring {interface} up; if it is gone for good, set `address` in /etc/overlay-agent.toml, and restart \
                 overlay-agent"
            ),
        ))
    }

    /// Returns a problem for each network whose tunnel address differs from the agent's address. A difference is no
    /// problem if the network's configuration sets the tunnel address or the underlay interface explicitly.
    pub(super) fn tunnel_address_problems(&self) -> Vec<Problem> {
        let agent_address = self.own_ip();
        let mut problems = Vec::new();
        for (&vni, network) in &self.dataplane.local {
            if self.has_left_default_address(vni, network.vtep) {
                let what = format!(
                    "its tunnels use {} as this host's address, but overlay-agent uses {agent_address}",
                    network.vtep
                );
                let advice = "the tunnels keep their address as long as any host has containers in this network. \
                              To switch to the agent's address, remove the network on all hosts and \
                              create it again with the same settings. To keep the tunnels' address, set the network's \
                              option `local` to it";
                problems.push(network_problem(vni, &network.definition.name, &self.process.config.name, &what, advice));
            }
        }
        problems
    }

    /// Returns one of the tunnel addresses `local` and `peers` to which packets would cross the Internet.
    fn find_public_address(&self, local: IpAddr, peers: &[IpAddr]) -> Option<IpAddr> {
        let public = Vec::from_iter([&local].into_iter().chain(peers).copied().filter(|ip| is_globally_routable(*ip)));
        if public.is_empty() {
            return None;
        }

        let underlay = self.process.machine.underlay_of(local);
        public.into_iter().find(|address| underlay.as_ref().is_none_or(|underlay| !underlay.shields(*address)))
    }

    /// Returns an address because of which a new overlay needs encryption.
    pub(super) fn find_exposure(&self) -> Option<IpAddr> {
        self.find_public_address(self.own_ip(), &self.cluster.members().outer_addresses())
    }

    /// Returns a refusal if this host would join an overlay in clear text over the Internet, without the user's
    /// consent.
    pub(super) fn refuse_clear_text(&self, request: &AdmitRequest) -> Option<Problem> {
        let AdmitRequest { vni, definition, local, .. } = request;
        let name = &definition.name;
        let is_decided = definition.encrypted || request.allows_clear_text || request.connected;
        if is_decided || !is_globally_routable(*local) {
            return None;
        }
        if self.cluster.has_joined(*vni, name) || self.cluster.allows_clear_text(name) {
            return None;
        }

        self.find_public_address(*local, &self.cluster.members().tunnel_addresses(*vni))?;
        let what = format!("it is not encrypted, and this host's tunnel address {local} is public");
        Some(network_problem(*vni, name, &self.process.config.name, &what, clear_text_advice(name)))
    }

    /// Returns a problem for each of this host's overlays that crosses the Internet in clear text, until the user has
    /// consented to that.
    pub(super) fn clear_text_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (vni, name) in self.cluster.unencrypted_networks() {
            let running = self.dataplane.local.get(&vni).map(|network| network.vtep);
            let local = running.or(self.state.tunnel(vni).map(|saved| saved.address)).unwrap_or(self.own_ip());

            if let Some(address) = self.find_public_address(local, &self.cluster.members().tunnel_addresses(vni))
                && !self.cluster.allows_clear_text(name)
            {
                let what = format!("its packets travel in clear text to the public address {address}");
                problems.push(network_problem(vni, name, &self.process.config.name, &what, clear_text_advice(name)));
            }
        }
        problems
    }
}

fn clear_text_advice(name: &str) -> String {
    format!(
        "create the network with `-o encrypted=true` on all hosts, after removing it where it exists. To accept clear \
         text instead, create it with `-o encrypted=false`, or run on a host that has it: cnm network update {name} \
         -o encrypted=false"
    )
}
