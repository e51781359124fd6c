//! Keeps the responses of a container's published ports from leaving by another network than their requests.
//!
//! Each range of ports gets up to three rules `from 10.89.0.2 sport 80 lookup …`, after the container's own rules:
//!
//! 1. The *detour table* leads the destinations of the container's other networks to the port's gateway.
//! 2. The table `main` has the container's own routes, which may lead to a VPN. The rule suppresses the routes through
//!    a macvlan, and another network's default route.
//! 3. The *network table* has a copy of the routes of the port's network.
//!
//! For UDP ports, [`response_sources`] gives the responses the rules' source address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use linux::Linux;
use model::{Change, Family, Kernel, KernelError, Netns, Route, SourceRule, Suppression};
use netfilter::response_sources::{self, ResponseSource};

/// The upper bits of the tables' numbers. The lower bits are the interface's index.
const NETWORK_TABLES: u32 = 0x3C90_0000;
const DETOUR_TABLES: u32 = 0x3CA0_0000;
const INDEX_MASK: u32 = 0x000F_FFFF;
pub(super) const TABLE_MAIN: u32 = 254;

/// A container address that needs response routes.
#[derive(Debug, Clone)]
pub(super) struct RoutedAddress {
    /// The interface's index.
    pub(super) link: u32,
    /// The address, with its UDP ports.
    pub(super) source: ResponseSource,
    /// The container's published ports of all protocols.
    pub(super) ports: BTreeSet<u16>,
    /// The destinations of the network's routes, other than its subnets and the default route.
    pub(super) routes: Vec<IpNet>,
    /// The routes in the table `main` that lead to another network.
    pub(super) suppression: Suppression,
    /// The other networks' destinations that `suppression` does not cover.
    pub(super) detours: BTreeSet<IpNet>,
}

impl RoutedAddress {
    const fn table(&self, base: u32) -> u32 {
        base | self.link & INDEX_MASK
    }

    /// Returns the ranges of consecutive ports. The kernel rejects ranges that include port 65535.
    fn port_ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for &port in self.ports.range(1..u16::MAX) {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == port => *last = port,
                _ => ranges.push((port, port)),
            }
        }
        ranges
    }

    /// Returns the rules for a range of ports, in their order.
    fn rules(&self, ports: (u16, u16)) -> Vec<SourceRule> {
        let rule =
            |table, suppression| SourceRule { source: self.source.address, ports: Some(ports), table, suppression };
        let mut rules = Vec::new();
        if !self.detours.is_empty() {
            rules.push(rule(self.table(DETOUR_TABLES), Suppression::default()));
        }
        rules.push(rule(TABLE_MAIN, self.suppression));
        rules.push(rule(self.table(NETWORK_TABLES), Suppression::default()));
        rules
    }

    /// Whether the container has one of cnm's rules for this address, or a part of its network table.
    pub(super) fn exists(&self, kernel: &mut Linux) -> Result<bool, KernelError> {
        let table = self.table(NETWORK_TABLES);
        let has_rule =
            kernel.port_rules()?.iter().any(|rule| rule.source == self.source.address && rule.table == table);
        let routes = kernel.routes(Netns::Sandbox, self.link)?;
        Ok(has_rule || routes.iter().any(|route| is_in_table(route, table, self.source.address)))
    }

    /// Returns the changes that complete the network table, and give the detour table exactly its routes.
    fn plan_routes(&self, kernel: &mut Linux) -> Result<Vec<Change>, KernelError> {
        let routes = kernel.routes(Netns::Sandbox, self.link)?;
        let in_table = |table| routes.iter().filter(move |route| is_in_table(route, table, self.source.address));
        let copies = Vec::from_iter(in_table(self.table(NETWORK_TABLES)));
        let missing_copies = self.list_missing_copies(&Vec::from_iter(in_table(TABLE_MAIN)), &copies);
        let detours = self.list_detours(&Vec::from_iter(copies.into_iter().chain(&missing_copies)));

        let mut changes = Vec::from_iter(missing_copies.into_iter().map(Change::AddRoute));
        let mut stale = Vec::from_iter(in_table(self.table(DETOUR_TABLES)).cloned());
        for detour in detours {
            match stale.iter().position(|existing| existing.dst == detour.dst) {
                Some(position) => _ = stale.remove(position),
                None => changes.push(Change::AddRoute(detour)),
            }
        }
        changes.extend(stale.into_iter().map(Change::DeleteRoute));
        Ok(changes)
    }

    /// Returns the routes of the detour table. `copies` are the routes of the network table.
    fn list_detours(&self, copies: &[&Route]) -> Vec<Route> {
        let table = Some(self.table(DETOUR_TABLES));
        let Some(&default_route) = copies.iter().find(|copy| copy.dst.prefix_len() == 0) else { return Vec::new() };
        let mut routes = Vec::new();
        // The network's own routes must win against another network's wider route.
        for &copy in copies.iter().filter(|copy| self.detours.iter().any(|detour| detour.contains(&copy.dst))) {
            routes.push(Route { table, ..copy.clone() });
        }
        for &dst in self.detours.iter().filter(|dst| copies.iter().all(|copy| copy.dst != **dst)) {
            routes.push(Route { dst, table, ..default_route.clone() });
        }
        routes
    }

    /// Returns the network's routes among `originals` that have no copy. The container's own routes are not copied.
    fn list_missing_copies(&self, originals: &[&Route], copies: &[&Route]) -> Vec<Route> {
        let address = self.source.address;
        let gateway = originals.iter().find(|route| route.dst.prefix_len() == 0).and_then(|route| route.gateway);

        let mut missing: Vec<Route> = Vec::new();
        for &route in originals {
            let leads_to_subnet = route.dst.contains(&address) || gateway.is_some_and(|ip| route.dst.contains(&ip));
            let is_networks = leads_to_subnet && (route.gateway.is_none() || route.dst.prefix_len() == 0)
                || self.routes.contains(&route.dst);
            if is_networks && copies.iter().copied().chain(&missing).all(|copy| copy.dst != route.dst) {
                missing.push(Route { table: Some(self.table(NETWORK_TABLES)), ..route.clone() });
            }
        }
        // The kernel accepts a route via a gateway only if the gateway is reachable.
        missing.sort_by_key(|route| route.gateway.is_some());
        missing
    }
}

fn is_in_table(route: &Route, table: u32, address: IpAddr) -> bool {
    route.table == Some(table) && Family::of(route.dst.addr()) == Family::of(address)
}

/// Whether the container has exactly the rules and routes for `addresses`.
pub(super) fn are_intact(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<bool, KernelError> {
    let sources = udp_sources(addresses);
    Ok(plan_changes(kernel, addresses)?.is_empty()
        && kernel.run_in_sandbox(|| response_sources::are_intact(&sources))??)
}

/// COMPAT(0.8.0): whether the container has only the rules for network tables, as that release creates them.
pub(super) fn ignore_own_routes(kernel: &mut Linux) -> Result<bool, KernelError> {
    let rules = kernel.port_rules()?;
    Ok(!rules.is_empty() && rules.iter().all(|rule| rule.table & !INDEX_MASK == NETWORK_TABLES))
}

/// Creates the missing rules and routes for `addresses`, and deletes the rules of all other addresses.
pub(super) fn restore(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<(), KernelError> {
    let changes = plan_changes(kernel, addresses)?;
    kernel.apply(Netns::Sandbox, &changes).into_iter().collect::<Result<(), _>>()?;
    let sources = udp_sources(addresses);
    kernel.run_in_sandbox(|| response_sources::restore(&sources))?
}

fn udp_sources(addresses: &[RoutedAddress]) -> Vec<ResponseSource> {
    addresses.iter().map(|address| address.source.clone()).filter(|source| !source.ports.is_empty()).collect()
}

fn plan_changes(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<Vec<Change>, KernelError> {
    let mut unwanted = kernel.port_rules()?;
    let mut route_changes = Vec::new();
    let mut missing = Vec::new();
    for address in addresses {
        // `ingress`, or the container itself, already routes all packets of this address.
        if kernel.source_rules()?.iter().any(|other| other.source == address.source.address) {
            unwanted.retain(|rule| rule.source != address.source.address);
            continue;
        }
        route_changes.extend(address.plan_routes(kernel)?);
        for ports in address.port_ranges() {
            // An existing rule is kept only if it comes after the rules that must precede it.
            let mut start = 0;
            for rule in address.rules(ports) {
                match (start..unwanted.len()).find(|&position| unwanted[position] == rule) {
                    Some(position) => {
                        unwanted.remove(position);
                        start = position;
                    }
                    None => {
                        missing.push(rule);
                        start = unwanted.len();
                    }
                }
            }
        }
    }

    // Delete first, because the kernel refuses a rule that exists in another place.
    let mut changes = route_changes;
    changes.extend(unwanted.iter().copied().map(Change::DeleteSourceRule));
    changes.extend(missing.into_iter().map(Change::AddSourceRule));
    unwanted.retain(|rule| {
        rule.table != TABLE_MAIN && addresses.iter().all(|address| address.source.address != rule.source)
    });
    for (source, table) in BTreeSet::from_iter(unwanted.iter().map(|rule| (rule.source, rule.table))) {
        changes.extend(plan_emptying(kernel, source, table)?);
    }
    Ok(changes)
}

/// Returns the changes that delete the routes for the address `source`, unless they are gone with their interface.
fn plan_emptying(kernel: &mut Linux, source: IpAddr, table: u32) -> Result<Vec<Change>, KernelError> {
    let addresses = kernel.all_addresses(Netns::Sandbox)?;
    let Some((link, _)) = addresses.into_iter().find(|(_, address)| address.addr() == source) else {
        return Ok(Vec::new());
    };
    let routes = kernel.routes(Netns::Sandbox, link)?;
    Ok(routes.into_iter().filter(|route| is_in_table(route, table, source)).map(Change::DeleteRoute).collect())
}
