//! The key `useInterfaceNetwork`: gives the container the addresses, routes and routing rules that its device has on
//! the host.

use cni_protocol::{AddResult, Error, Ip};
use model::interface::{Dad, link_resources};
use model::keys::host_device::USE_INTERFACE_NETWORK;
use model::{Host, LinkName, LinkNetwork, Netns, PolicyRule, Resource, Route};

/// The number of the routing table `main`.
const TABLE_MAIN: u32 = 254;

/// What a device has on the host. The kernel discards it when the device moves, so it is read before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct InterfaceNetwork {
    ips: Vec<Ip>,
    /// The routes without a gateway come first, because they make the gateways reachable.
    routes: Vec<Route>,
    rules: Vec<PolicyRule>,
}

impl InterfaceNetwork {
    pub(crate) fn read(host: &dyn Host, device: &str) -> Result<Self, Error> {
        // A device that has returned from a container under another name has no addresses.
        let Some(link) = host.link(&LinkName::Name(device.to_owned()))? else { return Ok(Self::default()) };
        let LinkNetwork { addresses, mut routes } = host.link_network(link.index)?;

        let mut rules = host.policy_rules()?;
        rules.retain(|rule| {
            rule.source.is_some_and(|source| addresses.iter().any(|address| source.contains(&address.addr())))
                && routes.iter().any(|route| route.table == Some(rule.table))
        });
        if let Some(rule) = rules.iter().find(|rule| rule.has_other_selectors || !rule.oif.is_empty()) {
            let msg =
                format!("{}: cannot copy the routing rule {} of {device}", USE_INTERFACE_NETWORK.name, rule.priority);
            return Err(
                Error::config(msg).with_details("a rule may have only the selectors from, to and fwmark; see: ip rule")
            );
        }
        for rule in &mut rules {
            rule.protocol = PolicyRule::OWN_PROTOCOL;
        }

        routes.sort_by_key(|route| route.gateway.is_some());
        for route in &mut routes {
            route.link = 0;
            // Only a default route without a table is ranked against the container's other default routes.
            route.table = route.table.filter(|table| *table != TABLE_MAIN);
        }
        let ips = addresses.into_iter().map(|address| Ip { address, gateway: None, interface: Some(0) }).collect();
        Ok(Self { ips, routes, rules })
    }

    /// Returns the resources that configure the container's interface `link`, and bring it up.
    pub(crate) fn resources(&self, link: &str) -> Vec<Resource> {
        // The host has just used the addresses, and a route cannot have a tentative address as its source.
        let mut resources =
            link_resources(link, &AddResult { ips: self.ips.clone(), ..AddResult::default() }, Dad::Disabled);
        for route in &self.routes {
            resources.push(Resource::Route { netns: Netns::Sandbox, link: link.to_owned(), route: route.clone() });
        }
        resources.extend(self.rules.iter().cloned().map(Resource::PolicyRule));
        resources
    }

    /// Adds the addresses and routes to the result of ADD, from which CHECK and a repair take them.
    pub(crate) fn add_to(&self, result: &mut AddResult) {
        result.ips.extend(self.ips.iter().cloned());
        for route in &self.routes {
            result.routes.push(cni_protocol::Route {
                priority: route.priority,
                table: route.table,
                // Without this scope, a route without `gw` would lead to the IPAM plugin's gateway.
                scope: route.gateway.is_none().then_some(Route::SCOPE_LINK),
                mtu: route.mtu,
                advmss: route.advmss,
                ..cni_protocol::Route::new(route.dst, route.gateway)
            });
        }
    }
}
