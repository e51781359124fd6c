//! The sockets at the gateways: the host's addresses in the networks.
//!
//! The host asks there, and containers whose queries no socket in their sandbox gets: virtual machines of Kata
//! Containers, containers of earlier releases, and those that name the gateway of another host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::BorrowedFd;
use std::rc::Rc;

use netfilter::{GatewayClients, GatewayRedirection};
use system::log;

use crate::handler::{Handler, Place};
use crate::handover::Inherited;
use crate::listener::{Listener, REDIRECTED_PORT, Sockets};
use crate::networks::Networks;
use crate::upgrade;
use crate::upstream::{PORT, Upstream};

/// The file names of the networks that have each gateway.
type NetworksByGateway = BTreeMap<IpAddr, Vec<String>>;

/// The sockets at all gateways, and the rules that redirect queries to them.
pub(crate) struct Gateways {
    networks: Rc<Networks>,
    upstream: Rc<Upstream>,
    listeners: BTreeMap<IpAddr, Listener>,
    /// `None` if the kernel has refused the rules. Then the sockets have port 53.
    redirection: Option<GatewayRedirection>,
    /// Whether the kernel has accepted the rules once, so that an error can pass.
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

    /// The sockets at which queries arrive.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.listeners.values().flat_map(Listener::descriptors)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    /// Answers at the gateways of exactly the networks with these file names. A failure is only logged, because most
    /// containers do not need these sockets.
    pub(crate) fn update(&mut self, names: &[String], inherited: &mut Inherited) {
        let mut wanted = NetworksByGateway::new();
        let mut clients = GatewayClients::new();
        for name in names {
            let Some(network) = self.networks.get(name) else { continue };
            for &gateway in &network.servers {
                wanted.entry(gateway).or_default().push(name.clone());
                let containers = network.local_addresses().filter(|address| address.is_ipv4() == gateway.is_ipv4());
                clients.entry(gateway).or_default().extend(containers);
            }
        }

        // The sockets are opened first, so that no redirected query is lost.
        self.update_listeners(&wanted, inherited);
        let Some(redirection) = &mut self.redirection else { return };
        clients.retain(|gateway, _| self.listeners.contains_key(gateway));
        match redirection.set(clients) {
            Ok(()) => {
                self.has_redirected |= !self.listeners.is_empty();
                for (&gateway, names) in &wanted {
                    upgrade::drain_port_53(gateway, inherited, || self.handler(names));
                }
            }
            Err(error) if self.has_redirected => log::warn(error),
            Err(error) => {
                log::info(format!("using port {PORT} of the gateways, because it cannot be redirected: {error}"));
                self.redirection = None;
                self.listeners.clear();
                self.update_listeners(&wanted, inherited);
            }
        }
    }

    /// Opens and closes sockets. If another program has the port, the next update tries it again.
    fn update_listeners(&mut self, wanted: &NetworksByGateway, inherited: &mut Inherited) {
        let port = if self.redirection.is_some() { REDIRECTED_PORT } else { PORT };
        self.listeners.retain(|gateway, _| wanted.contains_key(gateway));
        for (&gateway, names) in wanted {
            if let Some(listener) = self.listeners.get(&gateway) {
                listener.set_networks(names.clone());
            } else if let Ok(sockets) = Sockets::bind((gateway, port).into(), inherited)
                && let Ok(listener) = sockets.listen(self.handler(names))
            {
                self.listeners.insert(gateway, listener);
            }
        }
    }

    fn handler(&self, names: &[String]) -> Rc<Handler> {
        Handler::new(Place::Gateway, names.to_vec(), &self.networks, &self.upstream)
    }

    /// Whether queries to the gateways reach the sockets.
    pub(crate) fn check(&mut self) -> Result<(), String> {
        let Some(redirection) = &mut self.redirection else { return Ok(()) };
        let is_complete = redirection.check().map_err(|error| error.to_string())?;
        if is_complete { Ok(()) } else { Err("rules for DNS queries are missing in table inet cnm-gateway-dns".into()) }
    }
}
