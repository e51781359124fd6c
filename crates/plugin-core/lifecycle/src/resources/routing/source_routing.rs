//! Sets up source-based routing in the sandbox for the plugin `sbr`, so that packets leave through the link that has
//! their source address.
//!
//! Each address of the link (a `Source`) gets its own routing table, and a rule that selects this table:
//! `ip rule add from ADDRESS lookup TABLE`. The link's routes are copied from the table `main` into these tables. They
//! are then deleted from `main`, unless the configuration says to keep them there (`KeptRoutes`).
//!
//! The configuration may instead name one table. All rules then select that table, and no route is copied or deleted.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cni_protocol::Error;
use ipnet::IpNet;
use model::errno::{ENOENT, ESRCH};
use model::{
    ALL_LINKS, AttachmentId, Change, Family, KeptRoutes, Kernel, Netns, PolicyRule, Route, Source, SourceRouting,
    SourceRule,
};

use crate::errors::{apply_all, missing};
use crate::session::Session;

/// The lowest routing table number that `sbr` allocates, as in the reference plugin.
const FIRST_TABLE: u32 = 100;
/// The label of a rule for the sockets that are bound to a link, as in the reference plugin.
const BOUND_SOCKETS_PROTOCOL: u8 = 253;
/// The number of the routing table `main` (`RT_TABLE_MAIN`).
pub(super) const TABLE_MAIN: u32 = 254;
/// Tables of the kernel: `default`, `main` and `local`.
pub(super) const KERNEL_TABLES: [u32; 3] = [253, TABLE_MAIN, 255];

/// Adds a rule `from ADDRESS lookup TABLE` for each address of the link, and moves the link's routes from `main` to
/// each rule's `TABLE`.
///
/// Each step is idempotent. No route is deleted from `main` until the new tables have been filled.
pub(crate) fn create(session: &mut Session<'_>, routing: &SourceRouting) -> Result<(), Error> {
    let rules = session.kernel.source_rules()?;
    if let Some(table) = routing.table {
        for source in &routing.sources {
            add_bound_sockets_rule(session, routing, source, table)?;
            add_rule(session, &rules, source, table);
        }
        return session.flush();
    }

    let link = session.index(Netns::Sandbox, &routing.link)?;
    let routes = session.kernel.routes(Netns::Sandbox, link)?;
    let mut used = used_tables(session.kernel, &rules)?;
    let mut assigned_tables = Vec::new();
    for source in &routing.sources {
        let table = match find_assigned_table(&rules, &routes, source, &assigned_tables) {
            Some(table) => table,
            None => (FIRST_TABLE..).find(|table| !used.contains(table)).unwrap_or(FIRST_TABLE),
        };
        used.insert(table);
        assigned_tables.push(table);

        add_bound_sockets_rule(session, routing, source, table)?;
        add_rule(session, &rules, source, table);
        let mut copies = routes_to_copy(routing, source, &routes);
        copies.extend(missing_default_route(source, &routes, table));
        for route in copies {
            session.queue(Netns::Sandbox, Change::AddRoute(Route { link, table: Some(table), ..route }));
        }
    }
    session.flush()?;

    let moved = routes.into_iter().filter(|route| must_copy(route) && !stays_in_main(routing, route));
    // Ignore ESRCH: the route is already deleted.
    apply_all(session.kernel, Netns::Sandbox, &moved.map(Change::DeleteRoute).collect::<Vec<_>>(), &[ESRCH])
}

/// Queues the routing rule `from SOURCE lookup TABLE`, unless it is among the existing `rules`.
fn add_rule(session: &mut Session<'_>, rules: &[SourceRule], source: &Source, table: u32) {
    let rule = SourceRule { source: source.address.addr(), ports: None, skipped_marks: 0, table };
    if !rules.contains(&rule) {
        session.queue(Netns::Sandbox, Change::AddSourceRule(rule));
    }
}

/// Queues the rule `oif LINK lookup TABLE` if it is configured and missing, and `source` is its family's first address.
/// The rules for addresses are added later, so the kernel puts them before this rule.
fn add_bound_sockets_rule(
    session: &mut Session<'_>,
    routing: &SourceRouting,
    source: &Source,
    table: u32,
) -> Result<(), Error> {
    let family = Family::of(source.address.addr());
    let first = routing.sources.iter().find(|other| Family::of(other.address.addr()) == family);
    if !routing.routes_bound_sockets || first != Some(source) {
        return Ok(());
    }

    let existing = list_bound_sockets_rules(session.kernel, &routing.link)?;
    if !existing.iter().any(|rule| (rule.family, rule.table) == (family, table)) {
        let rule = PolicyRule {
            oif: routing.link.clone(),
            protocol: BOUND_SOCKETS_PROTOCOL,
            ..PolicyRule::new(family, table)
        };
        session.queue(Netns::Sandbox, Change::AddPolicyRule(rule));
    }
    Ok(())
}

fn list_bound_sockets_rules(kernel: &mut dyn Kernel, link: &str) -> Result<Vec<PolicyRule>, Error> {
    let mut rules = kernel.policy_rules(Netns::Sandbox)?;
    rules.retain(|rule| rule.oif == link && rule.protocol == BOUND_SOCKETS_PROTOCOL);
    Ok(rules)
}

/// Finds the routing table that an earlier ADD has assigned to the address `source`. That is the table that the
/// address's `ip rule` selects, if there is such a rule.
///
/// `assigned_tables` has the tables that the current ADD has already given to the link's other addresses.
fn find_assigned_table(
    rules: &[SourceRule],
    routes: &[Route],
    source: &Source,
    assigned_tables: &[u32],
) -> Option<u32> {
    if let Some(rule) = rules.iter().find(|rule| rule.source == source.address.addr()) {
        return Some(rule.table);
    }
    // The address has no rule, but a failed ADD may have filled a table for it. Recognise that table by the address's
    // default route or subnet route. Skip the kernel's tables, and the tables that belong to other addresses or rules.
    routes
        .iter()
        .filter(|route| is_default_of(route, source) || is_subnet_of(route, source))
        .filter_map(|route| route.table)
        .filter(|table| !KERNEL_TABLES.contains(table) && !assigned_tables.contains(table))
        .find(|table| rules.iter().all(|rule| rule.table != *table))
}

/// Returns the numbers of the routing tables that are in use: the tables that one of `rules` selects, the tables that
/// contain a route, and the kernel's own tables.
fn used_tables(kernel: &mut dyn Kernel, rules: &[SourceRule]) -> Result<BTreeSet<u32>, Error> {
    let mut used: BTreeSet<u32> = rules.iter().map(|rule| rule.table).chain(KERNEL_TABLES).collect();
    for link in kernel.links(Netns::Sandbox, ALL_LINKS)? {
        used.extend(kernel.routes(Netns::Sandbox, link.index)?.iter().filter_map(|route| route.table));
    }
    Ok(used)
}

/// Whether a route is copied from `main` to the per-address routing tables. IPv6 link-local and multicast routes are
/// left alone, because neighbour discovery needs them in `main`.
fn must_copy(route: &Route) -> bool {
    let is_link_local =
        matches!(route.dst.addr(), IpAddr::V6(dst) if dst.is_unicast_link_local() || dst.is_multicast());
    route.table == Some(TABLE_MAIN) && !is_link_local
}

fn is_default_of(route: &Route, source: &Source) -> bool {
    route.dst.prefix_len() == 0 && route.gateway.is_some() && route.gateway == source.gateway
}

fn is_subnet_of(route: &Route, source: &Source) -> bool {
    route.gateway.is_none() && route.dst.trunc() == source.address.trunc()
}

/// Whether a route stays in the table `main` after it was copied to the per-address routing tables.
fn stays_in_main(routing: &SourceRouting, route: &Route) -> bool {
    match routing.kept {
        KeptRoutes::Nothing => false,
        KeptRoutes::Subnets => routing.sources.iter().any(|source| is_subnet_of(route, source)),
        KeptRoutes::All => true,
    }
}

/// Returns the routes to copy from `main` into the routing table for the address `source`:
///
/// - A route with a gateway is copied if the gateway is in `source`'s subnet.
/// - A route without a gateway, but with a preferred source address (`src`), is copied if `src` is in `source`'s
///   subnet.
/// - A route with neither is copied, unless it is the route to the subnet of another address of the link.
fn routes_to_copy(routing: &SourceRouting, source: &Source, routes: &[Route]) -> Vec<Route> {
    let subnet = source.address;
    let mut copies = Vec::new();
    for route in routes.iter().filter(|route| must_copy(route) && route.dst.addr().is_ipv4() == subnet.addr().is_ipv4())
    {
        let belongs = match route.gateway.or(route.source) {
            Some(address) => subnet.contains(&address),
            None => is_subnet_of(route, source) || !routing.sources.iter().any(|other| is_subnet_of(route, other)),
        };
        if !belongs {
            continue;
        }

        let mut copy = route.clone();
        // Raise the metric of a default route through another gateway, so that this address's own gateway is preferred.
        // With equal metrics, IPv6 would balance the traffic between both gateways.
        let is_other_default = copy.dst.prefix_len() == 0 && source.gateway.is_some() && copy.gateway != source.gateway;
        if is_other_default && copy.has_default_metric() {
            copy.priority += 1;
        }
        copies.push(copy);
    }

    // Put the on-link routes first. The kernel accepts a route via a gateway only if the gateway is reachable.
    copies.sort_by_key(|route| route.gateway.is_some());
    copies
}

/// Returns the default route via `source`'s gateway that must be added to `table`. `None` if the table already has that
/// route, or if the route will be copied from `main`.
fn missing_default_route(source: &Source, routes: &[Route], table: u32) -> Option<Route> {
    let gateway = source.gateway?;
    let exists =
        routes.iter().filter(|route| is_default_of(route, source) && route.has_default_metric()).any(|route| {
            route.table == Some(table) || (route.table == Some(TABLE_MAIN) && source.address.contains(&gateway))
        });
    (!exists).then(|| Route::new(IpNet::new_assert(source.address.addr(), 0).trunc(), Some(gateway)))
}

/// Checks that each source address has its routing rule. If cnm has chosen the rule's table, also checks that the table
/// has the default route via the address's gateway.
pub(crate) fn check(session: &mut Session<'_>, routing: &SourceRouting) -> Result<(), Error> {
    let rules = session.kernel.source_rules()?;
    let Some(link) = session.link(Netns::Sandbox, &routing.link)? else {
        return Err(Error::missing_interface(&routing.link));
    };
    let routes = session.kernel.routes(Netns::Sandbox, link.index)?;

    for source in &routing.sources {
        let address = source.address.addr();
        let mut of_address = rules.iter().filter(|rule| rule.source == address);
        let Some(rule) = of_address.find(|rule| routing.table.is_none_or(|table| rule.table == table)) else {
            return Err(missing(format!("routing rule for packets from {address} in the container")));
        };

        if let (None, Some(gateway)) = (routing.table, source.gateway)
            && !routes.iter().any(|route| route.table == Some(rule.table) && is_default_of(route, source))
        {
            let table = rule.table;
            return Err(missing(format!("default route via {gateway} in the container's routing table {table}")));
        }

        if routing.routes_bound_sockets
            && list_bound_sockets_rules(session.kernel, &routing.link)?
                .iter()
                .all(|rule| rule.family != Family::of(address))
        {
            return Err(missing(format!("routing rule for the sockets that are bound to {}", routing.link)));
        }
    }
    Ok(())
}

/// Deletes the routing rules for the addresses of the container's interface. The routes need no cleanup: the kernel
/// deletes them with the interface.
pub(crate) fn delete(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<(), Error> {
    // These rules name the interface, so they are found without it.
    let rules = list_bound_sockets_rules(kernel, &attachment.ifname)?;
    apply_all(kernel, Netns::Sandbox, &Vec::from_iter(rules.into_iter().map(Change::DeletePolicyRule)), &[ENOENT])?;

    let Some(link) = kernel.link_named(Netns::Sandbox, &attachment.ifname)? else { return Ok(()) };
    let addresses = kernel.addresses(Netns::Sandbox, link.index)?;

    let mut rules = kernel.source_rules()?;
    rules.retain(|rule| addresses.iter().any(|address| address.addr() == rule.source));
    let changes: Vec<Change> = rules.into_iter().map(Change::DeleteSourceRule).collect();
    // Ignore ENOENT: the rule is already deleted.
    apply_all(kernel, Netns::Sandbox, &changes, &[ENOENT])
}
