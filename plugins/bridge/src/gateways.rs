//! Adds gateways and default routes to the IPAM plugin's result.

use cni_protocol::{AddResult, Error, Ip, Route};
use ipnet::IpNet;
use model::Family;
use model::interface::{assign_interface, first_address, is_default_route, remove_external_routes};

use crate::Bridge;

/// Index of the container's interface in the result's `interfaces`. The bridge and the host-side veth come before it.
const SANDBOX_INTERFACE: usize = 2;

/// Completes the IPAM result: assigns its addresses to the container's interface, and adds the gateways and default
/// routes that the configuration asks for.
pub(crate) fn add_gateways_and_routes(network: &Bridge, ipam_result: &mut AddResult) -> Result<(), Error> {
    assign_interface(ipam_result, network.ipam.as_deref(), SANDBOX_INTERFACE)?;
    for ip in &mut ipam_result.ips {
        let family = Family::of(ip.address.addr());
        if network.is_gateway && !network.has_gateway(family) {
            ip.gateway = None;
        } else if network.is_gateway && ip.gateway.is_none() {
            ip.gateway = first_address(ip.address);
        }
    }

    if network.internal {
        remove_external_routes(ipam_result);
    } else if network.default_route {
        add_default_routes(ipam_result);
    }
    Ok(())
}

/// Ensures that the IPAM result has a default route for each address family with a gateway. If an existing default
/// route has no next hop, the gateway becomes its next hop.
fn add_default_routes(ipam_result: &mut AddResult) {
    for family in Family::BOTH {
        let mut ips = ipam_result.ips.iter().filter(|ip| Family::of(ip.address.addr()) == family);
        let Some((address, gateway)) = ips.find_map(|ip| Some((ip.address.addr(), ip.gateway?))) else { continue };

        match ipam_result.routes.iter_mut().find(|route| is_default_route(route, family)) {
            Some(route) => {
                route.gw.get_or_insert(gateway);
            }
            // Prefix length 0 turns the address into `0.0.0.0/0` or `::/0`.
            None => ipam_result.routes.push(Route::new(IpNet::new_assert(address, 0).trunc(), Some(gateway))),
        }
    }
}

/// Returns the address that the host needs in order to be the gateway for `ip`. For example, if `ip` is 10.1.2.5/24
/// with the gateway 10.1.2.1, the result is 10.1.2.1/24.
pub(crate) fn gateway_address(ip: &Ip) -> Option<IpNet> {
    IpNet::new(ip.gateway?, ip.address.prefix_len()).ok()
}
