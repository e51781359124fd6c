//! Changes and checks the rules, routes and conntrack entries of virtual addresses. These functions block, and work in
//! the network namespace of the calling thread, which is what `Netns::Host` means here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dns_tables::service_table::{ServiceTable, VirtualService};
use linux::Linux;
use model::errno::{EEXIST, ESRCH};
use model::{Change, Family, Kernel, KernelError, Netns, Route, VirtualAddress};
use netfilter::Conntrack;
use nix::libc::{RT_TABLE_LOCAL, RT_TABLE_MAIN};
use system::message::short_list;

/// The tables that have the routes to a virtual address. The kernel searches `local` before any routing rule of the
/// container, such as a VPN's. `ip route` shows only `main`.
const ROUTING_TABLES: [u8; 2] = [RT_TABLE_LOCAL, RT_TABLE_MAIN];
const MAX_LISTED_NAMES: usize = 4;

/// A network, as far as routes need it.
#[derive(Debug, Clone)]
pub(super) struct RoutedNetwork {
    pub(super) name: String,
    /// The addresses of the network's containers on this host.
    pub(super) local_addresses: BTreeSet<IpAddr>,
}

/// The changes of one turn of a container.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// If set, the rules of all other virtual addresses are deleted.
    pub(super) kept: Option<BTreeSet<VirtualAddress>>,
    /// The addresses whose routes are deleted.
    pub(super) unrouted: Vec<VirtualAddress>,
    /// The addresses that get routes, each with its network.
    pub(super) routed: Vec<(VirtualAddress, RoutedNetwork)>,
    /// The services whose rules are written.
    pub(super) services: Vec<VirtualService>,
    /// The addresses of the `services` that may have lost a replica.
    pub(super) reduced: Vec<VirtualAddress>,
}

/// The result of [`Changes::apply`].
#[derive(Debug)]
pub(super) struct Applied {
    /// For each address in [`Changes::routed`], the address families in which the container can use it.
    pub(super) families: BTreeMap<VirtualAddress, Result<BTreeSet<Family>, KernelError>>,
    /// Whether the part of the table that all services share has needed no change.
    pub(super) was_intact: bool,
    /// Whether the table has noted flows to one of the addresses in [`Changes::reduced`].
    pub(super) has_movable_flows: bool,
}

impl Changes {
    pub(super) const fn is_empty(&self) -> bool {
        self.kept.is_none() && self.unrouted.is_empty() && self.services.is_empty()
    }

    /// Applies the changes. Routes come first, so that a new replica sees the right source address.
    pub(super) fn apply(&self, table: &mut ServiceTable) -> Result<Applied, KernelError> {
        let mut families = BTreeMap::new();
        if !self.unrouted.is_empty() || !self.routed.is_empty() {
            let mut routes = Routes::open()?;
            self.unrouted.iter().try_for_each(|address| routes.delete(*address))?;
            families.extend(self.routed.iter().map(|(address, network)| (*address, routes.add(network, *address))));
        }

        if let Some(kept) = &self.kept {
            table.retain(kept)?;
        }
        if self.services.is_empty() {
            return Ok(Applied { families, was_intact: true, has_movable_flows: false });
        }
        // Most changes only replace replicas. A look at the shared part would take longer than they do, so its damage
        // is left to a repair.
        let is_written = self.routed.is_empty() && table.set(&self.services).is_ok();
        let was_intact = is_written || table.restore_shared_part()?;
        if !is_written {
            table.set(&self.services)?;
        }
        let has_movable_flows = !self.reduced.is_empty() && table.has_movable_flows(&self.reduced)?;
        Ok(Applied { families, was_intact, has_movable_flows })
    }
}

/// What a container's table and routes must contain.
#[derive(Debug, Default)]
pub(super) struct Expected {
    pub(super) services: Vec<VirtualService>,
    /// Each network, with the addresses that need routes in it.
    pub(super) routed: Vec<(RoutedNetwork, Vec<VirtualAddress>)>,
}

impl Expected {
    /// Compares with the kernel, and describes the first difference.
    pub(super) fn find_difference(&self, table: &mut ServiceTable) -> Result<Option<String>, KernelError> {
        let mut routes = Routes::open()?;
        for (network, addresses) in &self.routed {
            let missing = routes.find_missing(network, addresses)?;
            if let Some(service) = self.services.iter().find(|service| Some(service.address) == missing) {
                return Ok(Some(format!("a rule or route for the virtual address of {} is missing", service.name)));
            }
        }
        if table.is_intact(&self.services)? {
            return Ok(None);
        }
        let names = short_list(self.services.iter().map(|service| &service.name), MAX_LISTED_NAMES);
        Ok(Some(format!("a rule for the virtual address of {names} is missing or changed")))
    }
}

/// Moves UDP clients and unanswered connection attempts away from the replicas that get no new connections.
pub(super) fn delete_stale_flows(services: &[VirtualService]) -> Result<(), KernelError> {
    let mut replicas = BTreeMap::new();
    for service in services {
        replicas.extend(Family::BOTH.map(|family| (service.address.ip(family), &service.targets.replicas)));
    }
    Conntrack::open()?.delete_misdirected(&replicas)
}

/// The routes to virtual addresses.
///
/// The kernel chooses a connection's source address before DNAT. Without a route, that would be the address of the
/// interface with the default route, which may be in another network.
struct Routes {
    linux: Linux,
    /// The container's addresses, each with the index of its link.
    own_addresses: Vec<(u32, IpAddr)>,
}

impl Routes {
    fn open() -> Result<Self, KernelError> {
        let mut linux = Linux::open(None)?;
        let addresses = linux.all_addresses(Netns::Host)?;
        Ok(Self { linux, own_addresses: addresses.into_iter().map(|(link, address)| (link, address.addr())).collect() })
    }

    /// Returns the container's link in `network`, for each family in which it has an address there.
    fn links_in(&self, network: &RoutedNetwork) -> Result<BTreeMap<Family, u32>, KernelError> {
        let mut links = BTreeMap::new();
        for (link, address) in self.own_addresses.iter().filter(|(_, own)| network.local_addresses.contains(own)) {
            links.entry(Family::of(*address)).or_insert(*link);
        }
        if links.is_empty() {
            let reason = format!("the container has no address in {}", network.name);
            return Err(KernelError::other("add a route to a virtual address", reason));
        }
        Ok(links)
    }

    /// Adds the routes to a virtual address. Returns the address families in which the container can use it.
    fn add(&mut self, network: &RoutedNetwork, address: VirtualAddress) -> Result<BTreeSet<Family>, KernelError> {
        let links = self.links_in(network)?;
        let routes = links.iter().flat_map(|(family, link)| routes_to(address.ip(*family), *link));
        self.apply(routes.map(Change::AddRoute).collect(), EEXIST)?;
        Ok(links.into_keys().collect())
    }

    fn delete(&mut self, address: VirtualAddress) -> Result<(), KernelError> {
        let routes = self.own_addresses.iter().flat_map(|(link, own)| routes_to(address.ip(Family::of(*own)), *link));
        self.apply(routes.map(Change::DeleteRoute).collect(), ESRCH)
    }

    fn apply(&mut self, changes: Vec<Change>, ignored_errno: i32) -> Result<(), KernelError> {
        let mut errors = self.linux.apply(Netns::Host, &changes).into_iter().filter_map(Result::err);
        let Some(error) = errors.find(|error| error.errno != ignored_errno) else { return Ok(()) };
        Err(KernelError::new("change a container's route to a virtual address", error.errno, error.message))
    }

    /// Returns one of the `addresses` that lacks a route.
    fn find_missing(
        &mut self,
        network: &RoutedNetwork,
        addresses: &[VirtualAddress],
    ) -> Result<Option<VirtualAddress>, KernelError> {
        for (family, link) in self.links_in(network)? {
            let listed = self.linux.routes_with_local_table(Netns::Host, link)?;
            let existing = BTreeSet::from_iter(listed.iter().map(|route| (route.dst, route.table)));
            let exists = |route: &Route| existing.contains(&(route.dst, route.table));
            let missing = addresses.iter().find(|address| !routes_to(address.ip(family), link).iter().all(exists));
            if missing.is_some() {
                return Ok(missing.copied());
            }
        }
        Ok(None)
    }
}

fn routes_to(address: IpAddr, link: u32) -> [Route; 2] {
    ROUTING_TABLES.map(|table| Route { link, table: Some(table.into()), ..Route::new(address.into(), None) })
}
