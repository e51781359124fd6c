//! What the plugin `vxlan-overlay` does on a simulated host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use agent_protocol::{AdmitRequest, HostSubnets, LinkSettings, Request, Response, VXLAN_PORT};
use ipnet::IpNet;

use super::Simulation;
use super::addresses::network_name;
use super::kernel::OverlayLinks;
use crate::networks::Vni;

/// Returns a request to check an overlay's settings and the host's VXLAN address `local`. It claims no host subnet.
pub(in crate::agent) fn check_request(vni: Vni, definition: LinkSettings, local: IpAddr) -> AdmitRequest {
    AdmitRequest {
        vni,
        definition,
        local,
        local_source: None,
        interface: None,
        vpn_subnets: BTreeSet::new(),
        allows_clear_text: false,
        host_subnets: Vec::new(),
        host_prefixes: BTreeMap::new(),
        requested: BTreeSet::new(),
        claim: false,
        connected: false,
        ingress: false,
        internal: None,
    }
}

impl Simulation {
    /// Returns the request of an ADD on `host`, for a network with `/26` host subnets.
    pub(in crate::agent) fn add_request(&self, host: usize, vni: Vni, subnet: IpNet) -> AdmitRequest {
        let name = network_name(vni);
        let settings = LinkSettings { name, port: VXLAN_PORT, mtu: 1450, subnets: [subnet].into(), encrypted: false };
        let request = check_request(vni, settings, self.kernels[host].state().vtep());
        AdmitRequest { host_prefixes: [(subnet, 26)].into(), claim: true, ..request }
    }

    /// Asks the agent of a host whether it may use a network. Returns the host subnets, or the reason for the refusal.
    pub(in crate::agent) fn admit(
        &self,
        host: usize,
        request: AdmitRequest,
    ) -> impl Future<Output = Result<HostSubnets, String>> + use<> {
        let client = self.agents[&host].client.clone();
        async move {
            match client.send(Request::Admit(request)).await.unwrap() {
                Response::Accepted { host_subnets, .. } => Ok(host_subnets.unwrap_or_default()),
                Response::Refused { error, .. } => Err(error.msg),
                response => panic!("{response:?} is no admission"),
            }
        }
    }

    /// Does an ADD: asks the agent, and connects a container with the first free address of the host subnets.
    pub(in crate::agent) async fn add(&self, host: usize, request: AdmitRequest) -> Result<IpAddr, String> {
        let HostSubnets { subnets, gateways, used, .. } = self.admit(host, request.clone()).await?;
        let AdmitRequest { vni, definition, .. } = request;
        let kernel = &self.kernels[host];
        let local = kernel.containers(vni);
        let is_free = |ip: &IpAddr| !gateways.contains(ip) && !used.contains(ip) && !local.contains(ip);
        let address = subnets.iter().flat_map(IpNet::hosts).find(is_free).unwrap();

        let prefix = definition.subnets.first().unwrap().prefix_len();
        let gateway = IpNet::new(*gateways.first().unwrap(), prefix).ok();
        kernel.create_overlay(vni, OverlayLinks { port: definition.port, mtu: definition.mtu, gateway });
        kernel.connect(vni, address);
        Ok(address)
    }
}
