//! Looks up the routes to the hosts that the configuration lists, and the smallest MTU on these routes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;

use cni_protocol::{Code, Command, Error, Request};
use model::{Host, LinkName, RouteLookup};

use crate::errors::kernel_error;
use crate::peers::Peers;

/// Looks up the route to each peer, skipping multicast addresses. The map has `None` for a peer without a route.
pub(crate) fn look_up_routes(host: &dyn Host, peers: &Peers) -> Result<BTreeMap<IpAddr, Option<RouteLookup>>, Error> {
    let mut routes = BTreeMap::new();
    for peer in peers.hosts().into_iter().filter(|peer| !peer.is_multicast()) {
        if let Entry::Vacant(vacant) = routes.entry(peer) {
            vacant.insert(host.route_to(peer).map_err(kernel_error)?);
        }
    }
    Ok(routes)
}

/// Returns whether the route's destination is one of this host's own addresses.
pub(crate) fn is_local(route: &Option<RouteLookup>) -> bool {
    route.as_ref().is_some_and(|route| route.local)
}

/// Returns the smallest MTU on the routes to all peers. A route without an MTU of its own has the MTU of its outgoing
/// interfaces. Returns `None` if there is no route to any remote peer.
///
/// A peer without a route is an error for CHECK and `cnm status`. ADD ignores it, since the peer may be reachable
/// later.
pub(crate) fn path_mtu(
    request: &Request,
    host: &dyn Host,
    routes: &BTreeMap<IpAddr, Option<RouteLookup>>,
) -> Result<Option<u32>, Error> {
    let mut smallest = None;
    // Most peers are reached through the same interface, so look up each interface once.
    let mut mtu_by_link: BTreeMap<u32, Option<u32>> = BTreeMap::new();
    for (peer, route) in routes.iter().filter(|(_, route)| !is_local(route)) {
        let Some(route) = route else {
            let text = format!("peers: this host has no route to {peer}");
            let advice = "add a route to that host, or correct its address in peers";
            match request.command {
                Command::Check => return Err(Error::new(Code::DRIFT, text).with_details(advice)),
                Command::Status if request.asks_for_all_problems() => {
                    return Err(Error::new(Code::LimitedConnectivity, text).with_details(advice));
                }
                Command::Add | Command::Del | Command::Gc | Command::Status | Command::Version => continue,
            }
        };

        let mut route_mtu = Some(route.mtu).filter(|&mtu| mtu != 0);
        if route_mtu.is_none() {
            for link in std::iter::once(&route.link).chain(&route.others) {
                let mtu = match mtu_by_link.entry(*link) {
                    Entry::Occupied(occupied) => *occupied.get(),
                    Entry::Vacant(vacant) => {
                        let link = host.link(&LinkName::Index(*link)).map_err(kernel_error)?;
                        *vacant.insert(link.map(|link| link.mtu))
                    }
                };
                route_mtu = route_mtu.into_iter().chain(mtu).min();
            }
        }
        smallest = smallest.into_iter().chain(route_mtu).min();
    }
    Ok(smallest)
}
