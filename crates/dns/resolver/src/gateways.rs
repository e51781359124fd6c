//! The resolver's sockets on the gateway addresses.
//!
//! Most containers query sockets that the resolver opens inside each container's network namespace. The sockets on the
//! gateway addresses serve the remaining clients:
//! - the host itself;
//! - Kata Containers' virtual machines;
//! - containers that use another host's gateway as their DNS server.
//!
//! The sockets normally bind `REDIRECTED_PORT`, and nftables rules redirect the queries for port 53 to it. This leaves
//! port 53 free for another DNS server on the host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::BorrowedFd;
use std::rc::Rc;

use dns_tables::{GatewayClients, GatewayRedirection};
use model::KernelError;
use model::errno::is_temporary;
use system::log;

use crate::handler::{Handler, SocketLocation};
use crate::inherited_sockets::InheritedSockets;
use crate::listener::{Listener, REDIRECTED_PORT, Sockets};
use crate::networks::Networks;
use crate::upstream::{DNS_PORT, Upstream};

/// Maps each gateway address to the networks that use it. A network is identified by the name of its file in
/// `/run/cnm-dns/networks`.
type NetworksByGateway = BTreeMap<IpAddr, Vec<String>>;

/// The sockets at all gateways, and the rules that redirect queries to them.
pub(crate) struct Gateways {
    networks: Rc<Networks>,
    upstream: Rc<Upstream>,
    listeners: BTreeMap<IpAddr, Listener>,
    /// The nftables rules that redirect queries from port 53 to `REDIRECTED_PORT`.
    ///
    /// `None` if the kernel has refused the rules. The resolver then listens on port 53 itself.
    redirection: Option<GatewayRedirection>,
    /// Whether the rules that redirect port 53 have ever been installed. If so, the resolver treats a failure to update
    /// them as temporary, and does not fall back to listening on port 53.
    has_redirected: bool,
}

impl Gateways {
    pub(crate) fn new(networks: &Rc<Networks>, upstream: &Rc<Upstream>) -> Self {
        Self {
            networks: Rc::clone(networks),
            upstream: Rc::clone(upstream),
            listeners: BTreeMap::new(),
            redirection: Some(GatewayRedirection::new(REDIRECTED_PORT)),
            has_redirected: false,
        }
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.listeners.values().flat_map(Listener::descriptors)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    /// Listens on the gateway addresses of the networks in `names`, and closes the sockets on all other gateways.
    ///
    /// # Errors
    /// If the update must be repeated. While a network's gateways are unknown, nothing is changed.
    pub(crate) fn update(&mut self, names: &[String], inherited: &mut InheritedSockets) -> Result<(), KernelError> {
        let mut networks_by_gateway = NetworksByGateway::new();
        // For each gateway, collect the addresses of this host's containers in the gateway's networks. Queries from
        // these addresses are redirected to this resolver even if another DNS server listens on the gateway's port 53.
        let mut clients = GatewayClients::new();
        for name in names {
            let Some(network) = self.networks.get(name)? else { continue };
            for &gateway in &network.gateways {
                networks_by_gateway.entry(gateway).or_default().push(name.clone());
                let containers = network.local_addresses().filter(|address| address.is_ipv4() == gateway.is_ipv4());
                clients.entry(gateway).or_default().extend(containers);
            }
        }

        // Open the sockets before installing the rules that redirect queries to them, so that no query is lost.
        self.update_listeners(&networks_by_gateway, inherited)?;
        let Some(redirection) = &mut self.redirection else { return Ok(()) };
        // Redirect queries only at the gateways whose sockets could be opened.
        clients.retain(|gateway, _| self.listeners.contains_key(gateway));
        match redirection.set(clients) {
            Ok(()) => {
                self.has_redirected |= !self.listeners.is_empty();
                Ok(())
            }
            Err(error) if self.has_redirected || error.is_temporary() => Err(error),
            Err(error) => {
                log::info(format!(
                    "cannot redirect DNS queries, so listening on port {DNS_PORT} of the gateways: {error}"
                ));
                self.redirection = None;
                self.listeners.clear();
                self.update_listeners(&networks_by_gateway, inherited)
            }
        }
    }

    /// Opens the sockets of the gateways in `networks_by_gateway`, and closes all others. If a port is in use, the next
    /// update tries again.
    fn update_listeners(
        &mut self,
        networks_by_gateway: &NetworksByGateway,
        inherited: &mut InheritedSockets,
    ) -> Result<(), KernelError> {
        let port = if self.redirection.is_some() { REDIRECTED_PORT } else { DNS_PORT };
        self.listeners.retain(|gateway, _| networks_by_gateway.contains_key(gateway));
        for (&gateway, names) in networks_by_gateway {
            if let Some(listener) = self.listeners.get(&gateway) {
                listener.handler.set_networks(names.clone());
                continue;
            }

            let handler = Handler::new(SocketLocation::Gateway, names.clone(), &self.networks, &self.upstream);
            match Sockets::bind((gateway, port).into(), inherited).and_then(|sockets| sockets.listen(handler)) {
                Ok(listener) => drop(self.listeners.insert(gateway, listener)),
                Err(error) if is_temporary(&error) => {
                    return Err(KernelError::io(format!("listen on {gateway}"), &error));
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Fails if the rules that redirect queries to the gateways' sockets are incomplete.
    pub(crate) fn check(&mut self) -> Result<(), String> {
        let Some(redirection) = &mut self.redirection else { return Ok(()) };
        let is_complete = redirection.check().map_err(|error| error.to_string())?;
        if is_complete { Ok(()) } else { Err("rules for DNS queries are missing in table inet cnm-gateway-dns".into()) }
    }
}
