//! Enables IP forwarding on the host.
//!
//! While IPv6 forwarding is enabled, the kernel ignores router advertisements unless a link has `accept_ra` 2. So this
//! module also sets that value on the uplinks. It also finds the uplinks that appear later, so that `cnm repair` can
//! set the value on them.

use cni_protocol::Error;
use model::{Family, Kernel, Link, LinkKind, LinkName, Netns, Sysctl};

use crate::session::{CallState, Session};

/// Returns the sysctl that enables forwarding for the whole host.
pub(crate) fn sysctl(family: Family) -> Sysctl {
    let key = if family.is_v6() { "net/ipv6/conf/all/forwarding" } else { "net/ipv4/ip_forward" };
    Sysctl { netns: Netns::Host, key: key.to_owned(), value: "1".to_owned(), optional: false }
}

/// Enables IP forwarding on the host, for daemons such as `overlay-agent`. A plugin instead lists
/// `SharedResource::IpForwarding` among the resources that its network needs.
pub fn enable_forwarding(kernel: &mut dyn Kernel, family: Family) -> Result<(), Error> {
    ensure(&mut Session::new(kernel, &mut CallState::default()), family)
}

/// Enables the host's IP forwarding for `family`, if it is off. Only `cnm uninstall` turns it off again.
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

/// The link on which cnm leaves a marker when it enables IPv6 forwarding. The marker is `accept_ra` 2, which has no
/// effect on `lo`.
///
/// The marker tells `cnm repair` who has enabled forwarding:
///
/// - If cnm did, `cnm repair` sets `accept_ra` to 2 on new uplinks, so that they accept router advertisements.
/// - If an administrator did, new uplinks stay unchanged. The administrator may want them to ignore the advertisements.
const MARKED_LINK: &str = "lo";

/// Sets `accept_ra` to 2 on the uplinks, so that the host keeps its IPv6 routes when forwarding is enabled. With
/// `accept_ra` 1, the kernel would delete the routes learnt from router advertisements, and ignore new advertisements.
fn keep_accepting_advertisements(session: &mut Session<'_>) -> Result<(), Error> {
    let may_be_uplink = |link: &Link| !matches!(link.kind, LinkKind::Bridge { .. });
    for link in find_uplinks(session.kernel, &may_be_uplink)? {
        session.write_sysctl(&accept_advertisements(&link.name))?;
    }
    session.write_sysctl(&accept_advertisements(MARKED_LINK))
}

/// Returns the uplinks that have appeared since cnm has enabled IPv6 forwarding. They still have `accept_ra` 1, with
/// which a forwarding host ignores router advertisements.
pub fn uplinks_without_advertisements(kernel: &mut dyn Kernel) -> Result<Vec<Link>, Error> {
    // Continue only if cnm enabled IPv6 forwarding, and forwarding is still on.
    for Sysctl { key, value, .. } in [accept_advertisements(MARKED_LINK), sysctl(Family::V6)] {
        if kernel.sysctl(Netns::Host, &key)? != Some(value) {
            return Ok(Vec::new());
        }
    }
    // Guess only physical network cards, which have an empty link kind.
    find_uplinks(kernel, &|link| link.kind == LinkKind::Other(String::new()))
}

/// Returns the sysctl that lets a link accept router advertisements although the host forwards packets.
#[must_use]
pub fn accept_advertisements(link: &str) -> Sysctl {
    Sysctl::optional(Netns::Host, &format!("net/ipv6/conf/{link}/accept_ra"), "2")
}

/// Returns the uplinks that have `accept_ra` 1, and so ignore router advertisements while forwarding is enabled.
///
/// An uplink is normally a link with a default route. But a host without an IPv4 default route may still be booting, so
/// its uplink may not have a route yet. On such a host, this function also guesses: a link counts as an uplink if it
/// has no master and `may_be_uplink` returns `true` for it.
///
/// All other links are left out. They may lead to containers, and the host must not accept router advertisements from
/// containers.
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
        // Select only links with `accept_ra` 1. The value 0 usually means that NetworkManager or systemd-networkd
        // handles router advertisements instead of the kernel.
        let value = kernel.sysctl(Netns::Host, &accept_advertisements(&link.name).key)?;
        if value.as_deref() == Some("1") && uplinks.iter().all(|other| other.index != link.index) {
            uplinks.push(link);
        }
    }
    Ok(uplinks)
}
