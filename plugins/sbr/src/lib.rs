//! The CNI plugin `sbr`, source-based routing: a container with several interfaces sends each packet through the
//! interface that has the packet's source address.

#![forbid(unsafe_code)]

use std::net::IpAddr;

use cni_protocol::json::Node;
use cni_protocol::{AddResult, Error, Ip, Request};
use model::configuration::ignore_error_on_delete;
use model::interface::addresses_of;
use model::keys::sbr as keys;
use model::{Adjustment, AttachmentId, Chained, Cleanup, Context, Host, KeptRoutes, Resource, Source, SourceRouting};

/// The plugin `sbr`, with its parsed and validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRouter {
    /// The key `table`: the id of the routing table. `None` selects an unused table for each address.
    table: Option<u32>,
    /// The key `gateways`: at most one next hop for each address family.
    gateways: Vec<IpAddr>,
    /// Which of the interface's routes stay in the main table. With `"addSourceHints": true`, the routes to the
    /// interface's subnets stay; otherwise none do.
    kept: KeptRoutes,
    /// The key `useOriginatingIf`.
    routes_bound_sockets: bool,
}

impl Chained for SourceRouter {
    const TYPE: &'static str = "sbr";
    const HELP: &'static str = "\
sbr: source-based routing. If a packet's source address belongs to the interface, the packet leaves
through that interface. By default, each address gets an unused routing table, and the interface's
routes are moved there. List sbr after the plugin that creates the interface.";
    const UNCHAINED: &'static str = "This plugin must be called as chained plugin";

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let command = request.command;
        Ok(Self {
            table: ignore_error_on_delete(command, keys::TABLE.get_in(&conf, 1..=u32::MAX))?,
            gateways: ignore_error_on_delete(command, parse_gateways(&conf))?,
            kept: if keys::ADD_SOURCE_HINTS.read(&conf)? { KeptRoutes::Subnets } else { KeptRoutes::Nothing },
            routes_bound_sockets: keys::USE_ORIGINATING_IF.read(&conf)?,
        })
    }

    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, _host: &dyn Host) -> Result<Adjustment, Error> {
        let ips = addresses_of(&previous, &attachment.ifname);
        if ips.is_empty() {
            return Err(Error::config(format!("No IP addresses supplied on interface: {}", attachment.ifname))
                .with_details("list sbr after a plugin that gives the interface an address"));
        }

        let to_source = |ip: &Ip| Source { address: ip.address, gateway: self.gateway(ip, &previous) };
        let routing = SourceRouting {
            link: attachment.ifname.clone(),
            sources: ips.iter().map(to_source).collect(),
            table: self.table,
            kept: self.kept,
            routes_bound_sockets: self.routes_bound_sockets,
        };
        Ok(Adjustment { network: Vec::new(), endpoint: vec![Resource::SourceRouting(routing)], result: previous })
    }

    fn cleanups(&self, _attachment: &AttachmentId) -> Vec<Cleanup> {
        vec![Cleanup::SourceRouting]
    }
}

impl SourceRouter {
    /// Returns the next hop for packets from the container's address `ip`. It is the first of these that exists:
    ///
    /// 1. The address of the same family in the configuration key `gateways`.
    /// 2. The gateway of a default route in prevResult (`previous`), if that gateway is in the address's subnet.
    /// 3. The gateway that prevResult lists together with the address.
    fn gateway(&self, ip: &Ip, previous: &AddResult) -> Option<IpAddr> {
        let configured = self.gateways.iter().find(|gateway| gateway.is_ipv4() == ip.address.addr().is_ipv4());
        // Consider only default routes of the main table that have no metric (`priority`).
        let default_gateway = previous
            .routes
            .iter()
            .filter(|route| route.dst.prefix_len() == 0 && route.priority == 0 && route.table.is_none())
            .find_map(|route| route.gw.filter(|gateway| ip.address.contains(gateway)));
        configured.copied().or(default_gateway).or(ip.gateway)
    }
}

fn parse_gateways(conf: &Node<'_>) -> Result<Vec<IpAddr>, Error> {
    let list = keys::GATEWAYS.read(conf)?.iter().map(Node::as_ip).collect::<Result<Vec<_>, _>>()?;
    let ipv4_count = list.iter().filter(|gateway| gateway.is_ipv4()).count();
    if ipv4_count > 1 || list.len() - ipv4_count > 1 {
        return Err(conf.invalid_value(keys::GATEWAYS.name, "expected at most one IPv4 and one IPv6 address"));
    }
    Ok(list)
}
