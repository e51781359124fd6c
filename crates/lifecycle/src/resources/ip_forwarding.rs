//! Forwarding of IP packets by the host.

use cni::Error;
use model::{Family, Kernel, LinkKind, LinkName, Netns, Sysctl};

use crate::session::{CallState, Session};

/// The sysctl that enables forwarding for the whole host.
pub(super) fn sysctl(family: Family) -> Sysctl {
    let key = if family.is_v6() { "net/ipv6/conf/all/forwarding" } else { "net/ipv4/ip_forward" };
    Sysctl { netns: Netns::Host, key: key.to_owned(), value: "1".to_owned(), optional: false }
}

/// Lets the whole host forward packets, for programs that are no plugins.
///
/// # Errors
/// When a sysctl cannot be written.
pub fn enable_forwarding(kernel: &mut dyn Kernel, family: Family) -> Result<(), Error> {
    ensure(&mut Session::new(kernel, &mut CallState::default()), family)
}

/// Enables forwarding if it is off. It is never disabled again.
pub(super) fn ensure(session: &mut Session<'_>, family: Family) -> Result<(), Error> {
    let sysctl = sysctl(family);
    if session.kernel.sysctl(Netns::Host, &sysctl.key)?.as_ref() == Some(&sysctl.value) {
        return Ok(());
    }
    if family.is_v6() {
        keep_accepting_advertisements(session)?;
    }
    session.write_sysctl(&sysctl)
}

/// Lets the host accept IPv6 router advertisements where it did before. When forwarding is enabled, the kernel deletes
/// the routes that it has learnt from them and ignores further ones, except on links with `accept_ra` 2.
///
/// Links without a default route may lead to containers, which must not configure the host. At boot, the host may have
/// no default route yet: then all links count that are neither bridges nor their ports.
fn keep_accepting_advertisements(session: &mut Session<'_>) -> Result<(), Error> {
    let routes = session.kernel.default_routes(Netns::Host)?;
    let mut uplinks = Vec::new();
    for route in &routes {
        uplinks.extend(session.kernel.link(Netns::Host, &LinkName::Index(route.link))?);
    }
    if routes.iter().all(|route| route.family.is_v6()) {
        let mut links = session.kernel.links(Netns::Host, 0)?;
        links.retain(|link| link.master == 0 && !matches!(link.kind, LinkKind::Bridge { .. }) && link.name != "lo");
        uplinks.extend(links);
    }
    for link in uplinks {
        let key = format!("net/ipv6/conf/{}/accept_ra", link.name);
        // With 0, NetworkManager or systemd-networkd handles advertisements, not the kernel.
        if session.kernel.sysctl(Netns::Host, &key)?.as_deref() == Some("1") {
            session.write_sysctl(&Sysctl::optional(Netns::Host, &key, "2"))?;
        }
    }
    Ok(())
}
