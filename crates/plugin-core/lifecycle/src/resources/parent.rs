//! Finds, creates and deletes parent interfaces: the links on which containers' macvlan, ipvlan and VLAN links are
//! stacked.
//!
//! cnm creates a parent only if it is a missing VLAN interface, like `eth0.10`. The underlying interface, here `eth0`,
//! is called the trunk.
//!
//! Error messages call the parent "master", after its configuration key. The field `Link::master` is unrelated: it is
//! the device, such as a bridge, to which a link is enslaved.

use cni_protocol::Error;
use model::configuration::MAX_LINK_NAME;
use model::quote;
use model::{ALL_LINKS, Change, Kernel, KernelError, Link, LinkInOtherNetns, LinkName, LinkSpec, Netns, SearchResult};

use super::link::{self, is_created_by_cnm};
use super::link_errors::check_mtu;
use crate::errors::missing;
use crate::session::Session;

/// Makes sure that the parent interface `name` exists, so that a container's link, such as a macvlan, can be stacked on
/// it.
///
/// If the parent is missing, `created_as` specifies the link to create, such as the VLAN interface `eth0.10`. Without
/// `created_as`, a missing parent is an error. It is also an error if the parent's MTU is less than `mtu`.
pub(super) fn ensure(
    session: &mut Session<'_>,
    network: &str,
    netns: Netns,
    name: &str,
    mtu: Option<u32>,
    created_as: Option<&LinkSpec>,
) -> Result<(), Error> {
    let link = match (session.link(netns, name)?, created_as) {
        (Some(link), _) => link,
        (None, Some(spec)) => {
            if let Some(trunk) = spec.attached_to()
                && session.link(netns, trunk)?.is_none()
            {
                return Err(not_found(name).with_details(format!(
                    "cannot create the VLAN interface {name}, because {trunk} is missing; set `master` to an \
                     interface from `ip link show`"
                )));
            }
            link::create(session, network, spec)?
        }
        (None, None) => {
            let limit = if name.len() > MAX_LINK_NAME { ", and a new one's name has at most 15 bytes" } else { "" };
            return Err(not_found(name).with_details(format!(
                "there is no such interface {netns}{limit}; set `master` to an interface from `ip link show`"
            )));
        }
    };
    if let Some(spec) = created_as
        && is_created_by_cnm(&link)
    {
        complete(session, network, &link, spec)?;
    }
    check_mtu(mtu, link.mtu)
}

/// Finishes the setup of a parent interface that cnm has created: sets its alias and, if the parent is still down,
/// writes its sysctls and brings it up.
fn complete(session: &mut Session<'_>, network: &str, link: &Link, spec: &LinkSpec) -> Result<(), Error> {
    link::set_alias(session, network, link)?;
    if link.up {
        return Ok(());
    }
    session.write_initial_sysctls(spec)?;
    session.apply(Netns::Host, Change::Up(LinkName::Index(link.index), true)).map_err(|error| {
        let trunk = spec.attached_to().unwrap_or_default();
        Error::internal(format!("{} does not come up: {error}", spec.name))
            .with_details(format!("is {trunk} up? bring it up with: ip link set {} up", quote(trunk)))
    })
}

/// Returns the reference plugin's error for a missing parent.
fn not_found(name: &str) -> Error {
    Error::internal(format!("failed to lookup master {name:?}: Link not found"))
}

/// Checks that the parent interface `name` exists, and that its MTU is at least `mtu`.
pub(super) fn check(session: &mut Session<'_>, netns: Netns, name: &str, mtu: Option<u32>) -> Result<(), Error> {
    let link = session.link(netns, name)?.ok_or_else(|| missing(format!("master {name} {netns}")))?;
    check_mtu(mtu, link.mtu)
}

/// Deletes a parent interface if cnm has created it and nothing uses it. A parent is in use if a link in any namespace
/// is stacked on it, or if it is enslaved to a device such as a bridge.
///
/// The caller must hold the host lock exclusively.
pub(crate) fn delete_unused(kernel: &mut dyn Kernel, parent: &Link) -> Result<(), KernelError> {
    if !is_created_by_cnm(parent) {
        return Ok(());
    }

    // `link.parent` is the index of a host link only if `link.parent_netns` is `None`.
    let uses = |link: &Link| link.parent_netns.is_none() && link.parent == parent.index;
    // If the links of a namespace cannot be listed, assume that the parent is in use.
    let used = parent.master != 0
        || kernel.links(Netns::Host, ALL_LINKS)?.iter().any(uses)
        || kernel.find_in_other_netns(None, &mut |other: &LinkInOtherNetns| uses(&other.link))?
            != SearchResult::NotFound;
    if used {
        return Ok(());
    }
    kernel.apply(Netns::Host, &[Change::DeleteLink(LinkName::Index(parent.index))]).into_iter().collect()
}
