//! Forwarding of IP packets by the host.

use cni::Error;
use model::{Family, Kernel, Link, LinkKind, LinkName, Netns, Sysctl};

use crate::session::{CallState, Session};

/// Returns the sysctl that enables forwarding for the whole host.
pub(crate) fn sysctl(family: Family) -> Sysctl {
    let key = if family.is_v6() { "net/ipv6/conf/all/forwarding" } else { "net/ipv4/ip_forward" };
    Sysctl { netns: Netns::Host, key: key.to_owned(), value: "1".to_owned(), optional: false }
}

/// Enables IP forwarding on the host. For callers other than plugins, which describe it as a resource.
pub fn enable_forwarding(kernel: &mut dyn Kernel, family: Family) -> Result<(), Error> {
    ensure(&mut Session::new(kernel, &mut CallState::default()), family)
}

/// Enables forwarding if it is off. It is never disabled again.
pub(crate) fn ensure(session: &mut Session<'_>, family: Family) -> Result<(), Error> {
    let sysctl = sysctl(family);
    if session.kernel.sysctl(Netns::Host, &sysctl.key)?.as_ref() == Some(&sysctl.value) {
        return Ok(());
    }
    if family.is_v6() {
        keep_accepting_advertisements(session)?;
    }
    session.write_sysctl(&sysctl)
}

/// The link on which cnm sets `accept_ra` to 2, to record that it was cnm that enabled IPv6 forwarding. The value has
/// no effect on `lo`. If an administrator enabled forwarding, uplinks may ignore router advertisements on purpose.
const MARKED_LINK: &str = "lo";

/// Lets the host accept IPv6 router advertisements where it did before. When forwarding is enabled, the kernel deletes
/// the routes that it has learnt from them and ignores further ones, except on links with `accept_ra` 2.
fn keep_accepting_advertisements(session: &mut Session<'_>) -> Result<(), Error> {
    let may_be_uplink = |link: &Link| !matches!(link.kind, LinkKind::Bridge { .. });
    for link in find_uplinks(session.kernel, &may_be_uplink)? {
        session.write_sysctl(&accept_advertisements(&link.name))?;
    }
    session.write_sysctl(&accept_advertisements(MARKED_LINK))
}

/// Returns the uplinks that have appeared since cnm has enabled IPv6 forwarding, and so ignore router advertisements.
pub fn uplinks_without_advertisements(kernel: &mut dyn Kernel) -> Result<Vec<Link>, Error> {
    for Sysctl { key, value, .. } in [accept_advertisements(MARKED_LINK), sysctl(Family::V6)] {
        if kernel.sysctl(Netns::Host, &key)? != Some(value) {
            return Ok(Vec::new());
        }
    }
    // Select only network cards, which have no link kind. New virtual links may lead to containers.
    find_uplinks(kernel, &|link| link.kind == LinkKind::Other(String::new()))
}

/// Returns the sysctl that lets a link accept router advertisements although the host forwards packets.
#[must_use]
pub fn accept_advertisements(link: &str) -> Sysctl {
    Sysctl::optional(Netns::Host, &format!("net/ipv6/conf/{link}/accept_ra"), "2")
}

/// Returns the uplinks with `accept_ra` 1, which ignore router advertisements while forwarding is enabled.
///
/// Links without a default route may lead to containers, which must not configure the host. At boot, the host may have
/// no default route yet: then every link without a master counts if `may_be_uplink` selects it.
fn find_uplinks(kernel: &mut dyn Kernel, may_be_uplink: &dyn Fn(&Link) -> bool) -> Result<Vec<Link>, Error> {
    let routes = kernel.default_routes(Netns::Host)?;
    let mut links = Vec::new();
    for route in &routes {
        links.extend(kernel.link(Netns::Host, &LinkName::Index(route.link))?);
    }
    if routes.iter().all(|route| route.family.is_v6()) {
        links.extend(kernel.select_links(&|link| link.master == 0 && link.name != "lo" && may_be_uplink(link))?);
    }

    let mut uplinks: Vec<Link> = Vec::new();
    for link in links {
        // With 0, NetworkManager or systemd-networkd handles advertisements, not the kernel.
        let value = kernel.sysctl(Netns::Host, &accept_advertisements(&link.name).key)?;
        if value.as_deref() == Some("1") && uplinks.iter().all(|other| other.index != link.index) {
            uplinks.push(link);
        }
    }
    Ok(uplinks)
}
