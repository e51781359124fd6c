//! Writes the rules and routes of virtual addresses in a container's network namespace.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::AsFd;

use linux::Linux;
use model::errno::EEXIST;
use model::{Change, Family, Kernel, KernelError, Netns, Route, VirtualAddress};
use netfilter::service_table::ServiceTable;

use crate::network::NetworkIndex;

/// Sockets in a container's network namespace. `Netns::Host` means that namespace, because they were opened there.
pub(crate) struct ContainerKernel {
    linux: Linux,
    pub(super) table: ServiceTable,
}

/// Runs `work` in the network namespace of one of the resolver's sockets.
pub(super) fn in_container<T>(
    socket: &impl AsFd,
    work: impl FnOnce() -> Result<T, KernelError>,
) -> Result<T, KernelError> {
    linux::run_in_netns_of(socket.as_fd(), work).map_err(|error| KernelError::io("enter the container", &error))?
}

impl ContainerKernel {
    pub(super) fn open(socket: &impl AsFd) -> Result<Self, KernelError> {
        in_container(socket, || Ok(Self { linux: Linux::open(None)?, table: ServiceTable::open()? }))
    }

    /// Adds the routes to a virtual address. Returns the address families in which the container can use it.
    pub(super) fn add_routes(
        &mut self,
        network: &NetworkIndex,
        address: VirtualAddress,
    ) -> Result<BTreeSet<Family>, KernelError> {
        let routes = self.routes(network, address)?;
        let changes = Vec::from_iter(routes.iter().cloned().map(Change::AddRoute));
        for outcome in self.linux.apply(Netns::Host, &changes) {
            outcome.or_else(|error| if error.errno == EEXIST { Ok(()) } else { Err(error) })?;
        }
        Ok(routes.iter().map(|route| Family::of(route.dst.addr())).collect())
    }

    /// Whether the routes to a virtual address exist.
    pub(super) fn has_routes(&mut self, network: &NetworkIndex, address: VirtualAddress) -> Result<bool, KernelError> {
        for route in self.routes(network, address)? {
            if !self.linux.routes(Netns::Host, route.link)?.iter().any(|existing| existing.dst == route.dst) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns a route to `address` for each family in which the container has an address in `network`.
    ///
    /// The kernel chooses a connection's source address before DNAT. Without the route, that would be the address of
    /// the interface with the default route, which may be in another network.
    fn routes(&mut self, network: &NetworkIndex, address: VirtualAddress) -> Result<Vec<Route>, KernelError> {
        let own_addresses = self.linux.all_addresses(Netns::Host)?;
        let route = |family: Family| {
            let is_in_network = |own: IpAddr| Family::of(own) == family && network.has_container_at(own);
            let (link, _) = own_addresses.iter().find(|(_, own)| is_in_network(own.addr()))?;
            Some(Route { link: *link, ..Route::new(address.ip(family).into(), None) })
        };
        let routes: Vec<Route> = Family::BOTH.into_iter().filter_map(route).collect();
        if routes.is_empty() {
            let what = format!("add a route to {}", address.0);
            return Err(KernelError::other(what, format!("the container has no address in {}", network.name)));
        }
        Ok(routes)
    }
}
