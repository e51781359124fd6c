//! Creates, checks and repairs the resources that a plugin asks for. Each kind of resource has its own submodule.
//!
//! A plugin only describes its resources, as values of two types: `Resource` for one endpoint, and `SharedResource` for
//! a whole network.
//!
//! In the submodules, `ensure` creates a shared resource unless it exists, and `check` fails if a resource is missing
//! or differs from its description.

pub(crate) mod address;
pub(crate) mod bridge;
mod dns;
pub(crate) mod firewall;
pub(crate) mod ingress_target;
pub(crate) mod link;
pub(crate) mod link_errors;
mod loopback;
pub(crate) mod parent;
pub(crate) mod routing;
pub(crate) mod shaping;
mod sysctl;
pub(crate) mod tuning;
mod up;

use std::slice;

use cni_protocol::Error;
use model::{Change, LinkLifetime, Netns, Resource, SharedResource};

use crate::errors::is_different;
use crate::session::Session;
use address::OnConflict;
use bridge::{fdb, neighbours, port, vlans};
use routing::route::RouteCache;
use routing::{ip_forwarding, route, routing_block, rule, source_routing, unreachable, vrf};

/// Creates the resources of an endpoint, in order. Skips the firewall rules, which [`firewall::install`] installs all
/// at once.
pub(crate) fn create_all(session: &mut Session<'_>, resources: &[Resource]) -> Result<(), Error> {
    for resource in resources {
        match resource {
            Resource::IsolatedPort { link } => port::isolate(session, link)?,
            Resource::Port { link, flags } => port::set(session, link, *flags)?,
            Resource::Vlans { link, vlans, keep_default } => vlans::set(session, link, vlans, *keep_default)?,
            Resource::Address { netns, link, address } => address::add(session, *netns, link, *address)?,
            Resource::Up { netns, link } => up::set(session, *netns, link)?,
            Resource::ArpNotify { link } => sysctl::enable_arp_notify(session, link)?,
            Resource::Ipv6 { link } => sysctl::enable_ipv6(session, link)?,
            Resource::Route { netns, link, route } => route::add(session, *netns, link, route)?,
            Resource::Unreachable(route) => session.queue(Netns::Sandbox, Change::AddRoute(route.clone())),
            Resource::Sysctl(sysctl) => sysctl::write(session, sysctl)?,
            Resource::Tuning(tuning) => tuning::apply(session, tuning)?,
            Resource::Shaping(shaping) => shaping::apply(session, shaping)?,
            Resource::SourceRouting(routing) => source_routing::create(session, routing)?,
            Resource::PolicyRule(rule) => session.queue(Netns::Sandbox, Change::AddPolicyRule(rule.clone())),
            Resource::IngressTarget(target) => session.kernel.set_ingress_target(target)?,
            Resource::VrfPort(port) => vrf::join(session, port)?,
            Resource::Dns(entry) => dns::add(session, entry)?,
            Resource::BridgeEntries(entries) => bridge::entries::create(session, entries)?,
            Resource::OnlyLoopbackAddresses => loopback::refuse_other_addresses(session)?,
            // `OnlyLoopbackLink` is only a condition that CHECK tests, so there is nothing to create.
            Resource::Firewall(_) | Resource::OnlyLoopbackLink => {}
        }
    }
    session.flush()
}

/// Creates the resources that all containers of a network share, such as the bridge, in the order of `resources`. A
/// resource that exists is reused.
///
/// Every ADD calls this function, so it avoids netlink dumps where it can.
pub(crate) fn ensure_all(
    session: &mut Session<'_>,
    network: &str,
    lifetime: LinkLifetime,
    resources: &[SharedResource],
) -> Result<(), Error> {
    link::check_existing(session, network, lifetime, resources)?;
    for resource in resources {
        match resource {
            SharedResource::Link(spec) => link::ensure(session, network, lifetime, spec)?,
            SharedResource::Unmanaged { name, kind } => link::check_unmanaged(session, name, kind)?,
            SharedResource::Parent { netns, name, mtu, created_as } => {
                parent::ensure(session, network, *netns, name, *mtu, created_as.as_ref())?;
            }
            SharedResource::Port { link, flags } => port::ensure(session, link, *flags)?,
            SharedResource::Vlans { link, vlans, keep_default } => vlans::ensure(session, link, vlans, *keep_default)?,
            SharedResource::Address { link, address, force } => {
                let on_conflict = if *force { OnConflict::Replace } else { OnConflict::Fail };
                address::ensure(session, link, *address, on_conflict, resources)?;
            }
            SharedResource::Up { link } => up::ensure(session, link)?,
            SharedResource::Sysctl(sysctl) => sysctl::ensure(session, sysctl)?,
            SharedResource::RoutingBlock { family } => {
                routing_block::block_routing(session.kernel, *family)?;
                session.kernel.firewall().restore_routing_block(*family)?;
            }
            SharedResource::IpForwarding { family } => ip_forwarding::ensure(session, *family)?,
            // Add the rule or route without checking whether it exists. If it does, `session.flush()` ignores the
            // kernel's EEXIST.
            SharedResource::Rule(rule) => session.queue(Netns::Host, Change::AddRule(rule.clone())),
            SharedResource::Unreachable(route) => session.queue(Netns::Host, Change::AddRoute(route.clone())),
            SharedResource::Fdb { link, entries, floods_only_to_listed } => {
                fdb::ensure(session, link, entries, *floods_only_to_listed)?
            }
            SharedResource::Neighbours { link, entries } => neighbours::ensure(session, link, entries)?,
        }
    }
    session.flush()
}

/// Checks that an endpoint's resources exist in the kernel with the wanted settings. Skips the firewall rules, which
/// [`firewall::check`] checks all at once.
pub(crate) fn check_all(session: &mut Session<'_>, resources: &[Resource]) -> Result<(), Error> {
    let routes = &mut RouteCache::default();
    resources.iter().try_for_each(|resource| check(session, routes, resource))
}

fn check(session: &mut Session<'_>, routes: &mut RouteCache, resource: &Resource) -> Result<(), Error> {
    match resource {
        Resource::IsolatedPort { link } => port::check_isolated(session, link)?,
        Resource::Port { link, flags } => port::check(session, link, *flags)?,
        Resource::Vlans { link, vlans, keep_default } => vlans::check(session, link, vlans, *keep_default)?,
        Resource::Address { netns, link, address } => address::check(session, *netns, link, *address)?,
        Resource::Up { netns, link } => up::check(session, *netns, link)?,
        Resource::Route { netns, link, route } => route::check(session, routes, *netns, link, route)?,
        Resource::Unreachable(route) => unreachable::check(session, routes, Netns::Sandbox, route)?,
        Resource::Tuning(tuning) => tuning::check(session, tuning)?,
        Resource::Shaping(shaping) => shaping::check(session.kernel, shaping)?,
        Resource::SourceRouting(routing) => source_routing::check(session, routing)?,
        Resource::IngressTarget(target) => ingress_target::check(session, target)?,
        Resource::VrfPort(port) => vrf::check(session, port)?,
        Resource::Dns(entry) => dns::check(session, entry)?,
        Resource::BridgeEntries(entries) => bridge::entries::check(session, entries)?,
        Resource::OnlyLoopbackLink => loopback::check_only_loopback(session)?,
        // Do not check sysctls: the container is allowed to change its own.
        Resource::Sysctl(_) | Resource::ArpNotify { .. } | Resource::Ipv6 { .. } => {}
        // `OnlyLoopbackAddresses` and `PolicyRule` concern only ADD.
        Resource::Firewall(_) | Resource::OnlyLoopbackAddresses | Resource::PolicyRule(_) => {}
    }
    Ok(())
}

/// Checks that a network's shared resources, such as its bridge, exist in the kernel with the wanted settings.
pub(crate) fn check_all_shared(session: &mut Session<'_>, resources: &[SharedResource]) -> Result<(), Error> {
    let routes = &mut RouteCache::default();
    for resource in resources {
        match resource {
            SharedResource::Link(spec) => link::check(session, spec)?,
            SharedResource::Unmanaged { name, kind } => link::check_unmanaged(session, name, kind)?,
            SharedResource::Parent { netns, name, mtu, created_as: _ } => parent::check(session, *netns, name, *mtu)?,
            SharedResource::Port { link, flags } => port::check(session, link, *flags)?,
            SharedResource::Vlans { link, vlans, keep_default } => vlans::check(session, link, vlans, *keep_default)?,
            SharedResource::Address { link, address, force: _ } => {
                address::check(session, Netns::Host, link, *address)?;
            }
            SharedResource::Up { link } => up::check(session, Netns::Host, link)?,
            SharedResource::Sysctl(sysctl) => sysctl::check(session, sysctl)?,
            SharedResource::IpForwarding { family } => sysctl::check(session, &ip_forwarding::sysctl(*family))?,
            // The block belongs to the host, so `cnm status` checks it.
            SharedResource::RoutingBlock { .. } => {}
            SharedResource::Rule(rule) => rule::check(session, rule)?,
            SharedResource::Unreachable(route) => unreachable::check(session, routes, Netns::Host, route)?,
            SharedResource::Fdb { link, entries, floods_only_to_listed } => {
                fdb::check(session, link, entries, *floods_only_to_listed)?
            }
            SharedResource::Neighbours { link, entries } => neighbours::check(session, link, entries)?,
        }
    }
    Ok(())
}

/// Checks an endpoint's resources, such as its addresses and routes, one after the other. Restores each resource that
/// is missing or wrong, and leaves the intact ones alone.
pub(crate) fn repair_all(session: &mut Session<'_>, resources: &[Resource]) -> Result<(), Error> {
    let mut routes = RouteCache::default();
    for resource in resources {
        // Clear the link cache: repairing the previous resource may have changed links.
        session.clear_cache();
        if !is_different(check(session, &mut routes, resource))? {
            continue;
        }

        session.clear_cache();
        match resource {
            Resource::Address { netns, link, address } => address::repair(session, *netns, link, *address)?,
            _ => create_all(session, slice::from_ref(resource))?,
        }
        // A new route leaves the other routes as they are. Any other repair, such as a new address, may change them.
        if !matches!(resource, Resource::Route { .. } | Resource::Unreachable(_)) {
            routes = RouteCache::default();
        }
    }
    Ok(())
}

/// Restores the resources that all containers of a network share, such as the bridge, in the order of `resources`.
///
/// Like [`ensure_all`], it creates what is missing. It also corrects the master, MTU, VLANs and subnet routes of
/// existing links.
pub(crate) fn repair_all_shared(
    session: &mut Session<'_>,
    network: &str,
    lifetime: LinkLifetime,
    resources: &[SharedResource],
) -> Result<(), Error> {
    for resource in resources {
        let single = slice::from_ref(resource);
        session.clear_cache();
        match resource {
            SharedResource::Link(spec) => link::repair(session, network, lifetime, spec)?,
            SharedResource::Vlans { link, vlans, keep_default } if is_different(check_all_shared(session, single))? => {
                vlans::set(session, link, vlans, *keep_default)?;
                session.flush()?;
            }
            _ => {}
        }

        session.clear_cache();
        if let SharedResource::Address { link, address, force: _ } = resource {
            // With `force` (the configuration key `forceAddress`), ADD deletes a conflicting address from the link. A
            // repair must not delete addresses, so it ignores `force` and fails on a conflict.
            address::ensure(session, link, *address, OnConflict::Fail, resources)?;
            address::repair(session, Netns::Host, link, *address)?;
        } else {
            ensure_all(session, network, lifetime, single)?;
        }
    }
    Ok(())
}
