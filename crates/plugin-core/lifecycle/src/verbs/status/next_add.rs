//! Predicts whether the next ADD would fail, by comparing what that ADD would create with the state of the host.
//!
//! Only `cnm status` runs these checks. They are skipped when a runtime calls STATUS, because an error would do more
//! harm than good there:
//!
//! - containerd would report the whole node as not ready, although the running containers still work.
//! - The prediction can be wrong, because some failures depend on the addresses that the next container gets.
//! - Nomad does not call DEL after STATUS has failed. A problem that only a DEL can solve, such as a full bridge, would
//!   then remain.

use cni_protocol::Error;
use ipnet::IpNet;
use model::{Join, LinkKind, LinkSpec, Netns, Resource, SharedResource};

use super::{SampleAdd, not_available};
use crate::advice::{IPV6_DISABLED, IPV6_MTU, IPV6_MTU_TOO_SMALL};
use crate::endpoint::bridge_is_full;
use crate::resources::{address, firewall, link, link_errors};
use crate::session::Session;

/// The most ports that a Linux bridge can have: `BR_MAX_PORTS`, without the reserved port 0.
const MAX_BRIDGE_PORTS: usize = 1023;

/// Fails if the state of the host would make the next ADD fail.
///
/// `sample` and `join` describe what ADD would create for an imaginary container.
pub(super) fn check(session: &mut Session<'_>, sample: &SampleAdd<'_>, join: &Join) -> Result<(), Error> {
    let SampleAdd { attachment, network, endpoint, .. } = *sample;
    for resource in network.resources.iter().chain(&join.network) {
        match resource {
            SharedResource::Link(spec) => link::check_available(session, &attachment.network, network.lifetime, spec)?,
            // ADD creates a missing parent link, like the VLAN link `eth0.10` for macvlans, from `spec`. That fails if,
            // for example, VLAN 10 of `eth0` already exists under another name.
            SharedResource::Parent { netns: Netns::Host, name, created_as: Some(spec), .. } => {
                if session.link(Netns::Host, name)?.is_none() {
                    link_errors::refuse_taken(session, spec)?;
                }
            }
            SharedResource::Address { link, address, force } => {
                refuse_disabled_ipv6(session, link, address.net)?;
                // With `force`, ADD replaces a conflicting address instead of failing.
                if !force {
                    refuse_other_address(session, link, address.net, &join.network)?;
                }
            }
            // Skip parent links and unmanaged links (such as an administrator's bridge): `check_links` in the parent
            // module has already checked them.
            SharedResource::Parent { .. } | SharedResource::Unmanaged { .. } => {}
            // Do not test whether sysctls are writable. `cnm status` may run in a pod whose `/proc/sys` is read-only,
            // whereas the runtime calls ADD on the host.
            SharedResource::Sysctl(_) | SharedResource::IpForwarding { .. } | SharedResource::RoutingBlock { .. } => {}
            // These objects cannot conflict: ADD accepts or overwrites an existing one.
            SharedResource::Port { .. }
            | SharedResource::Vlans { .. }
            | SharedResource::Up { .. }
            | SharedResource::Rule(_)
            | SharedResource::Unreachable(_)
            | SharedResource::Fdb { .. }
            | SharedResource::Neighbours { .. } => {}
        }
    }

    if let Some(spec) = &endpoint.link {
        check_endpoint_link(session, spec, join)?;
    }
    for resource in &join.endpoint {
        // Check only host links: in the sandbox, ADD enables IPv6 itself.
        if let Resource::Address { netns: Netns::Host, link, address } = resource {
            refuse_disabled_ipv6(session, link, address.net)?;
        }
    }

    let mut wanted_rules = firewall::intents(endpoint.resources.iter().chain(&join.endpoint));
    firewall::use_kernel_names(session, &mut wanted_rules)?;
    firewall::refuse_conflicts(session.kernel, attachment, &wanted_rules)
}

/// Checks the link that ADD would create for a container (`spec`). Fails in these cases:
///
/// - The link's bridge has no free port.
/// - The link is a macvlan or ipvlan, and its parent is not an Ethernet interface.
/// - The container gets an IPv6 address, and the link's MTU is too small for IPv6.
fn check_endpoint_link(session: &mut Session<'_>, spec: &LinkSpec, join: &Join) -> Result<(), Error> {
    let mut mtu = spec.mtu;
    if let (Netns::Host, Some(name)) = (spec.requested_in(), spec.attached_to())
        && let Some(link) = session.link(Netns::Host, name)?
    {
        if spec.master.is_some() && session.kernel.links(Netns::Host, link.index)?.len() >= MAX_BRIDGE_PORTS {
            return Err(bridge_is_full(spec));
        }
        if matches!(spec.kind, LinkKind::Macvlan { .. } | LinkKind::Ipvlan { .. }) {
            if link.name == "lo" || link.mac.is_none() {
                return Err(link_errors::not_ethernet(&spec.kind, name));
            }
            // Without a configured MTU, the link inherits the MTU of its parent.
            mtu = mtu.or(Some(link.mtu));
        }
    }

    match (mtu, join.result.ips.iter().find(|ip| ip.address.addr().is_ipv6())) {
        (Some(mtu), Some(ip)) if mtu < IPV6_MTU => {
            Err(not_available(format!("MTU {mtu} is too small for the subnet {}", ip.address))
                .with_details(IPV6_MTU_TOO_SMALL))
        }
        _ => Ok(()),
    }
}

/// Fails if `address` is an IPv6 address, and IPv6 is disabled on the host link `name`. If that link does not exist
/// yet, the host's default for new links applies.
fn refuse_disabled_ipv6(session: &mut Session<'_>, name: &str, address: IpNet) -> Result<(), Error> {
    if address.addr().is_ipv4() {
        return Ok(());
    }

    let disabled_by_default = session.kernel.sysctl(Netns::Host, "net/ipv6/conf/default/disable_ipv6")?;
    let place = match (session.link(Netns::Host, name)?, disabled_by_default) {
        (Some(link), _) if link.ipv6_off => name,
        (None, Some(disabled)) if disabled != "0" => "a new interface",
        // The IPv6 sysctl is missing: either the kernel has no IPv6, or `/proc/sys` is hidden from this process. If an
        // IPv4 sysctl is visible, the kernel is the cause.
        (_, None) if session.kernel.sysctl(Netns::Host, "net/ipv4/ip_forward")?.is_some() => {
            return Err(not_available("the running kernel lacks IPv6")
                .with_details("boot without ipv6.disable=1, or leave the IPv6 subnet out of ipam"));
        }
        _ => return Ok(()),
    };
    Err(not_available(format!("the address {address} cannot be added to {place}")).with_details(IPV6_DISABLED))
}

/// Fails if the host link `name` has an address that conflicts with `wanted`, a gateway address that ADD would add to
/// the link. `resources` contains all of the network's gateway addresses.
fn refuse_other_address(
    session: &mut Session<'_>,
    name: &str,
    wanted: IpNet,
    resources: &[SharedResource],
) -> Result<(), Error> {
    let Some(link) = session.link(Netns::Host, name)? else { return Ok(()) };
    let mut existing = session.kernel.addresses(Netns::Host, link.index)?;
    existing.retain(|other| address::are_competing(wanted, *other));

    // A network with several IPAM ranges has one gateway address per range. If the link already has the gateway address
    // of the new container's range, ADD succeeds in spite of other addresses. This check cannot know which range the
    // next container will use, so the gateway address of any range is good enough.
    let has_gateway = existing.iter().any(|net| address::has_address(resources, *net));
    match existing.first() {
        Some(other) if !has_gateway => Err(address::different_address(name, wanted, *other)),
        _ => Ok(()),
    }
}
