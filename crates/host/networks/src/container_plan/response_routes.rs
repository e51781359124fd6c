//! Sends the responses of a container's published ports through the interface of their requests, whatever the other
//! routes are.
//!
//! Each range of ports gets a rule like `from 10.89.0.2 sport 80 lookup TABLE`, and the table gets a copy of the
//! network's routes. The container's own connections have other ports, and so follow the routes that it may have set
//! for a VPN. So do the responses that [`netfilter::client_marks`] marks, because their client has not come through the
//! host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use linux::Linux;
use model::{Change, Family, Kernel, KernelError, LinkName, Mac, Netns, Route, SourceRule};
use netfilter::client_marks::{DIRECT_CLIENT_MARK, Server};
use netfilter::response_sources::{self, ResponseSource};

/// The upper bits of a table's number, by which cnm recognises its rules. The lower bits are the interface's index.
const TABLE_BASE: u32 = 0x3C90_0000;
pub(super) const INDEX_MASK: u32 = 0x000F_FFFF;
pub(super) const TABLE_MAIN: u32 = 254;
/// The TCP segment that fits the MTU 1280. A locked MTU does not follow the interface if the container lowers that MTU,
/// and the interface would drop larger requests. It concerns only the sockets that [`super::path_mtu`] has not marked.
const SAFE_MSS: u32 = 1280 - IP_AND_TCP_HEADERS;
const IP_AND_TCP_HEADERS: u32 = 40;

/// A container address that needs response routes.
#[derive(Debug, Clone)]
pub(super) struct RoutedAddress {
    /// The interface's index.
    pub(super) link: u32,
    pub(super) server: Server,
    pub(super) udp_ports: BTreeSet<u16>,
    /// The destinations of the network's routes, other than its subnets and the default route.
    pub(super) routes: Vec<IpNet>,
}

impl RoutedAddress {
    pub(super) fn ip(&self) -> IpAddr {
        self.server.address.addr()
    }

    pub(super) const fn table(&self) -> u32 {
        table_of(self.link)
    }

    /// Returns a rule for each range of consecutive ports. The kernel rejects ranges that include port 65535.
    fn rules(&self) -> Vec<SourceRule> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for &port in self.server.ports.range(1..u16::MAX) {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == port => *last = port,
                _ => ranges.push((port, port)),
            }
        }
        let rule = |ports| SourceRule {
            source: self.ip(),
            ports: Some(ports),
            skipped_marks: DIRECT_CLIENT_MARK,
            table: self.table(),
        };
        ranges.into_iter().map(rule).collect()
    }

    /// Whether the container has one of cnm's rules for this address, or a part of its table.
    pub(super) fn exists(&self, kernel: &mut Linux) -> Result<bool, KernelError> {
        let has_rule = kernel.port_rules()?.iter().any(|rule| self.is_for(rule));
        let routes = kernel.routes(Netns::Sandbox, self.link)?;
        Ok(has_rule || routes.iter().any(|route| is_in_table(route, self.table(), self.ip())))
    }

    fn is_for(&self, rule: &SourceRule) -> bool {
        rule.source == self.ip() && rule.table == self.table()
    }

    /// Returns the changes that copy the network's routes into the table. The container's own routes are not copied.
    fn plan_routes(&self, kernel: &mut Linux) -> Result<Vec<Change>, KernelError> {
        let address = self.ip();
        let routes = kernel.routes(Netns::Sandbox, self.link)?;
        let originals = Vec::from_iter(routes.iter().filter(|route| is_in_table(route, TABLE_MAIN, address)));
        let gateway = originals.iter().find(|route| route.dst.prefix_len() == 0).and_then(|route| route.gateway);

        let configured = BTreeSet::from_iter(&self.routes);
        let copies = routes.iter().filter(|copy| is_in_table(copy, self.table(), address));
        let mut copied = BTreeSet::from_iter(copies.map(|copy| copy.dst));
        let mut missing: Vec<Route> = Vec::new();
        for route in originals {
            let leads_to_subnet = route.dst.contains(&address) || gateway.is_some_and(|ip| route.dst.contains(&ip));
            let is_networks = leads_to_subnet && (route.gateway.is_none() || route.dst.prefix_len() == 0)
                || configured.contains(&route.dst);
            if is_networks && copied.insert(route.dst) {
                missing.push(Route { table: Some(self.table()), ..route.clone() });
            }
        }
        // The kernel accepts a route via a gateway only if the gateway is reachable.
        missing.sort_by_key(|route| route.gateway.is_some());
        let link_mtu = self.read_link_mtu(kernel)?;
        Ok(missing.into_iter().map(|copy| plan_copy(copy, link_mtu)).collect())
    }

    fn read_link_mtu(&self, kernel: &mut Linux) -> Result<u32, KernelError> {
        Ok(kernel.link(Netns::Sandbox, &LinkName::Index(self.link))?.unwrap_or_default().mtu)
    }
}

fn plan_copy(copy: Route, link_mtu: u32) -> Change {
    if !needs_locked_mtu(&copy) {
        return Change::AddRoute(copy);
    }
    let mtu = if copy.mtu == 0 { link_mtu } else { copy.mtu.min(link_mtu) };
    let advmss = if copy.advmss == 0 { SAFE_MSS } else { copy.advmss };
    let advmss = advmss.min(mtu.saturating_sub(IP_AND_TCP_HEADERS));
    Change::AddRouteWithLockedMtu(Route { mtu, advmss, ..copy })
}

/// Whether path MTU discovery cannot work for a copy. The kernel stores an IPv4 path MTU at the route that it finds
/// without the connection's ports, so never in the table. Large responses would hang behind a smaller MTU.
fn needs_locked_mtu(copy: &Route) -> bool {
    copy.gateway.is_some_and(|gateway| gateway.is_ipv4())
}

const fn table_of(link: u32) -> u32 {
    TABLE_BASE | link & INDEX_MASK
}

pub(super) fn is_in_table(route: &Route, table: u32, address: IpAddr) -> bool {
    route.table == Some(table) && Family::of(route.dst.addr()) == Family::of(address)
}

/// Returns the MAC address of the gateway that the container's interface `link` uses. `None` unless exactly one of the
/// host's links has the gateway's address.
pub(super) fn find_gateway_mac(kernel: &mut Linux, link: u32, family: Family) -> Result<Option<Mac>, KernelError> {
    let mut routes = kernel.routes(Netns::Sandbox, link)?;
    routes.retain(|route| route.dst.prefix_len() == 0 && Family::of(route.dst.addr()) == family);
    // The container may have replaced the network's default route, of which the table has a copy.
    let copy = routes.iter().find(|route| route.table == Some(table_of(link)));
    let original = routes.iter().find(|route| route.table == Some(TABLE_MAIN));
    let gateway = copy.or(original).and_then(|route| route.gateway);

    let mut owners = kernel.all_addresses(Netns::Host)?;
    // With `ptp`, the gateway is a single address on each container's veth, which has no other sender.
    owners.retain(|(_, address)| Some(address.addr()) == gateway && address.prefix_len() < address.max_prefix_len());
    let [(owner, _)] = owners[..] else { return Ok(None) };
    Ok(kernel.link(Netns::Host, &LinkName::Index(owner))?.and_then(|link| link.mac))
}

/// Whether the container has exactly the rules and routes for `addresses`.
pub(super) fn are_intact(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<bool, KernelError> {
    let sources = list_sources(addresses);
    Ok(plan_changes(kernel, addresses)?.is_empty()
        && kernel.run_in_sandbox(|| response_sources::are_intact(&sources))??)
}

/// Creates the missing rules and routes for `addresses`, and deletes the rules of all other addresses.
pub(super) fn restore(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<(), KernelError> {
    let changes = [plan_mtu_updates(kernel, addresses)?, plan_changes(kernel, addresses)?].concat();
    kernel.apply(Netns::Sandbox, &changes).into_iter().collect::<Result<(), _>>()?;
    for address in addresses.iter().filter(|address| address.ip().is_ipv4()) {
        loosen_reverse_path_check(kernel, &address.server.link)?;
    }
    let sources = list_sources(addresses);
    kernel.run_in_sandbox(|| response_sources::restore(&sources))?
}

/// Replaces a strict `rp_filter` with the loose one, which podman gives every interface. The strict check finds the
/// routes by a packet's ports, so it would drop fragments, which have none.
fn loosen_reverse_path_check(kernel: &mut Linux, link: &str) -> Result<(), KernelError> {
    let key = |name: &str| format!("net/ipv4/conf/{name}/rp_filter");
    // The kernel uses the higher of the two values.
    let value = kernel.sysctl(Netns::Sandbox, &key("all"))?.max(kernel.sysctl(Netns::Sandbox, &key(link))?);
    if value.as_deref() != Some("1") {
        return Ok(());
    }
    match kernel.set_sysctl(Netns::Sandbox, &key(link), "2") {
        // Ignore a read-only `/proc/sys`: all other packets pass.
        Err(error) if error.errno == model::errno::EROFS => Ok(()),
        result => result,
    }
}

fn list_sources(addresses: &[RoutedAddress]) -> Vec<ResponseSource> {
    let to_source = |address: &RoutedAddress| ResponseSource {
        link: address.server.link.clone(),
        address: address.ip(),
        ports: address.udp_ports.clone(),
    };
    addresses.iter().filter(|address| !address.udp_ports.is_empty()).map(to_source).collect()
}

/// Whether the routes' locked MTU fits their interfaces.
pub(super) fn are_current(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<bool, KernelError> {
    Ok(plan_mtu_updates(kernel, addresses)?.is_empty())
}

/// Returns the changes that replace the copies whose MTU is too large for their interface.
fn plan_mtu_updates(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<Vec<Change>, KernelError> {
    let mut changes = Vec::new();
    for address in addresses {
        let link_mtu = address.read_link_mtu(kernel)?;
        for copy in kernel.routes(Netns::Sandbox, address.link)? {
            if is_in_table(&copy, address.table(), address.ip()) && needs_locked_mtu(&copy) && copy.mtu > link_mtu {
                changes.extend([Change::DeleteRoute(copy.clone()), plan_copy(copy, link_mtu)]);
            }
        }
    }
    Ok(changes)
}

fn plan_changes(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<Vec<Change>, KernelError> {
    let mut unwanted = kernel.port_rules()?;
    unwanted.retain(|rule| rule.table & !INDEX_MASK == TABLE_BASE);
    let mut missing = Vec::new();
    let mut changes = Vec::new();
    for address in addresses {
        // `ingress`, or the container itself, already routes all packets of this address.
        if kernel.source_rules()?.iter().any(|other| other.source == address.ip()) {
            unwanted.retain(|rule| !address.is_for(rule));
            continue;
        }
        changes.extend(address.plan_routes(kernel)?);
        for rule in address.rules() {
            match unwanted.iter().position(|existing| *existing == rule) {
                Some(position) => _ = unwanted.remove(position),
                None => missing.push(rule),
            }
        }
    }

    // Delete first, because the deletion of a rule without a mask would also match its successor.
    changes.extend(unwanted.iter().copied().map(Change::DeleteSourceRule));
    changes.extend(missing.into_iter().map(Change::AddSourceRule));
    unwanted.retain(|rule| !addresses.iter().any(|address| address.is_for(rule)));
    for (source, table) in BTreeSet::from_iter(unwanted.iter().map(|rule| (rule.source, rule.table))) {
        changes.extend(plan_emptying(kernel, source, table)?);
    }
    Ok(changes)
}

/// Returns the changes that delete the routes for the address `source`, unless they are gone with their interface.
pub(super) fn plan_emptying(kernel: &mut Linux, source: IpAddr, table: u32) -> Result<Vec<Change>, KernelError> {
    let addresses = kernel.all_addresses(Netns::Sandbox)?;
    let Some((link, _)) = addresses.into_iter().find(|(_, address)| address.addr() == source) else {
        return Ok(Vec::new());
    };
    let routes = kernel.routes(Netns::Sandbox, link)?;
    Ok(routes.into_iter().filter(|route| is_in_table(route, table, source)).map(Change::DeleteRoute).collect())
}
