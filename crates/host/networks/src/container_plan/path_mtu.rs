//! Lets the IPv4 responses of published ports follow the MTU of their interface and of their path.
//!
//! The [response routes](super::response_routes) have a locked MTU, which follows neither. So a second table has the
//! same routes without the lock, and a rule selects it for the packets with [`RESPONSE_MARK`]. A TCP socket inherits
//! that mark from its request, so that the kernel finds the socket's route without the ports, and can store a path MTU
//! there.

use std::net::IpAddr;

use linux::Linux;
use model::{Change, Family, Kernel, KernelError, Netns, PolicyRule, Route};
use netfilter::client_marks::{self, RESPONSE_MARK, Server};

use super::response_routes::{INDEX_MASK, RoutedAddress, TABLE_MAIN, is_in_table, plan_emptying};

/// The upper bits of a table's number. The lower bits are the interface's index.
const TABLE_BASE: u32 = 0x3CA0_0000;
/// With this sysctl, an accepted socket inherits the mark of its SYN.
const INHERIT_MARKS: &str = "net/ipv4/tcp_fwmark_accept";

/// The changes of the rules and routes, and the servers for the firewall rules.
struct Plan {
    changes: Vec<Change>,
    servers: Vec<Server>,
}

/// Whether [`restore`] would change nothing. The container may change its sysctls.
pub(super) fn is_intact(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<bool, KernelError> {
    let Plan { changes, servers } = plan(kernel, addresses)?;
    Ok(changes.is_empty() && kernel.run_in_sandbox(|| client_marks::are_intact(&servers))??)
}

/// Restores the second tables of `addresses`, and all firewall rules that mark their packets.
pub(super) fn restore(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<(), KernelError> {
    let Plan { changes, servers } = plan(kernel, addresses)?;
    kernel.apply(Netns::Sandbox, &changes).into_iter().collect::<Result<(), _>>()?;

    // The sysctl is on only while the firewall rules keep other sockets from inheriting the container's own marks.
    if !servers.iter().any(Server::marks_sockets) && kernel.run_in_sandbox(client_marks::are_sockets_marked)?? {
        kernel.set_sysctl(Netns::Sandbox, INHERIT_MARKS, "0")?;
    }
    kernel.run_in_sandbox(|| client_marks::restore(&servers))??;
    if kernel.run_in_sandbox(client_marks::are_sockets_marked)?? {
        kernel.set_sysctl(Netns::Sandbox, INHERIT_MARKS, "1")?;
    }
    Ok(())
}

fn plan(kernel: &mut Linux, addresses: &[RoutedAddress]) -> Result<Plan, KernelError> {
    let rules = kernel.policy_rules(Netns::Sandbox)?;
    let mut unwanted = Vec::from_iter(rules.iter().filter(|rule| rule.table & !INDEX_MASK == TABLE_BASE));
    let mut tables = Vec::new();
    let mut changes = Vec::new();
    let mut servers = Vec::new();
    for address in addresses.iter().filter(|address| !address.server.ports.is_empty()) {
        let mut server = address.server.clone();
        if let Some(rule) = describe_rule(address, &rules) {
            let routes = kernel.routes(Netns::Sandbox, address.link)?;
            changes.extend(plan_routes(address, rule.table, &routes));
            server.unlocked_gateway = find_gateway(address, &routes);
            tables.push(rule.table);
            match unwanted.iter().position(|existing| **existing == rule) {
                Some(position) => _ = unwanted.remove(position),
                None => changes.push(Change::AddPolicyRule(rule)),
            }
        }
        servers.push(server);
    }

    for rule in unwanted {
        changes.push(Change::DeletePolicyRule(rule.clone()));
        if let Some(source) = rule.source
            && !tables.contains(&rule.table)
        {
            changes.extend(plan_emptying(kernel, source.addr(), rule.table)?);
        }
    }
    Ok(Plan { changes, servers })
}

/// Returns the rule for the marked packets of an address, which precedes its rules for ports. `None` if it has no rules
/// for ports, or no locked MTU.
fn describe_rule(address: &RoutedAddress, rules: &[PolicyRule]) -> Option<PolicyRule> {
    let port_rules = rules.iter().filter(|rule| rule.family == Family::V4 && rule.table == address.table());
    let first_priority = port_rules.map(|rule| rule.priority).min()?;
    let source = address.ip();
    (source.is_ipv4() && first_priority > 1).then(|| PolicyRule {
        priority: first_priority - 1,
        source: Some(source.into()),
        mark: RESPONSE_MARK,
        ..PolicyRule::new(Family::V4, TABLE_BASE | address.link & INDEX_MASK)
    })
}

/// Returns the changes that copy the missing routes from the address's first table into `table`.
fn plan_routes(address: &RoutedAddress, table: u32, routes: &[Route]) -> Vec<Change> {
    let of_table = |table| routes.iter().filter(move |route| is_in_table(route, table, address.ip()));
    let mut missing = Vec::new();
    for locked in of_table(address.table()).filter(|locked| of_table(table).all(|copy| copy.dst != locked.dst)) {
        // The network's route may have values of its own.
        let original = of_table(TABLE_MAIN).find(|route| (route.dst, route.gateway) == (locked.dst, locked.gateway));
        let (mtu, advmss) = original.map_or((0, 0), |route| (route.mtu, route.advmss));
        missing.push(Route { table: Some(table), mtu, advmss, ..locked.clone() });
    }
    // The kernel accepts a route via a gateway only if the gateway is reachable.
    missing.sort_by_key(|route| route.gateway.is_some());
    missing.into_iter().map(Change::AddRoute).collect()
}

fn find_gateway(address: &RoutedAddress, routes: &[Route]) -> Option<IpAddr> {
    let is_default = |route: &&Route| route.dst.prefix_len() == 0 && is_in_table(route, address.table(), address.ip());
    routes.iter().find(is_default)?.gateway
}
