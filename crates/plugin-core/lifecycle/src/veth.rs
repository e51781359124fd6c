//! Examines one end of a veth pair, given the other end.

use cni_protocol::Error;
use model::{Kernel, Link, LinkKind, LinkName, Netns};

/// Returns the host's end of a veth pair whose other end is `sandbox_end`, a link of the sandbox. `None` if
/// `sandbox_end` is no veth, or its other end is not on the host.
///
/// Each end of a veth pair has the interface index of its peer in the field `parent`. But matching indices do not prove
/// that two links are peers: an index is unique only within one namespace, and root in a container can create a veth
/// pair with any indices. So this function also checks that the host link's peer is in this sandbox (`parent_netns`).
pub(crate) fn host_end(kernel: &mut dyn Kernel, sandbox_end: &Link) -> Result<Option<Link>, Error> {
    if sandbox_end.kind != LinkKind::Veth {
        return Ok(None);
    }
    let is_peer = |link: &Link| link.kind == LinkKind::Veth && link.parent == sandbox_end.index;
    let link = kernel.link(Netns::Host, &LinkName::Index(sandbox_end.parent))?;
    let Some(host_veth) = link.filter(is_peer) else { return Ok(None) };
    let sandbox_id = kernel.sandbox_id()?;
    Ok(Some(host_veth).filter(|host_veth| sandbox_id.is_some() && host_veth.parent_netns == sandbox_id))
}

/// Returns the [`host_end`] of the sandbox's interface `ifname`. `None` also if the sandbox or the interface is gone.
pub(crate) fn find_host_end(kernel: &mut dyn Kernel, ifname: &str) -> Result<Option<Link>, Error> {
    if !kernel.has_sandbox() {
        return Ok(None);
    }
    let Some(sandbox_end) = kernel.link_named(Netns::Sandbox, ifname)? else { return Ok(None) };
    host_end(kernel, &sandbox_end)
}

/// Whether `link`, a link of the host, is a veth whose peer is in a dead network namespace. A busy kernel may take
/// seconds to delete such a veth.
pub(crate) fn has_dead_peer(kernel: &mut dyn Kernel, link: &Link) -> Result<bool, Error> {
    if !names_dead_netns(kernel, link)? {
        return Ok(false);
    }
    // `link` may be outdated: the peer may have moved to another namespace before the old one died.
    match kernel.link(Netns::Host, &LinkName::Index(link.index))? {
        Some(current) => names_dead_netns(kernel, &current),
        None => Ok(true),
    }
}

fn names_dead_netns(kernel: &mut dyn Kernel, link: &Link) -> Result<bool, Error> {
    match link.parent_netns {
        Some(id) if link.kind == LinkKind::Veth => Ok(!kernel.is_netns_alive(id)?),
        _ => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use fake_kernel::FakeKernel;
    use model::{LinkSpec, Peer};

    use super::*;

    #[test]
    fn an_outdated_netns_id_does_not_make_a_peer_dead() {
        let mut memory = FakeKernel::new();
        let peer = Peer { name: "eth0".into(), netns: Netns::Sandbox, mac: None };
        memory.create(&LinkSpec::veth("veth0", peer)).unwrap();
        let link = memory.link(Netns::Host, &LinkName::Name("veth0".into())).unwrap().unwrap();
        let outdated = Link { parent_netns: Some(99), ..link.clone() };
        assert!(!has_dead_peer(&mut memory, &outdated).unwrap());

        memory.abandon_sandbox();
        assert!(has_dead_peer(&mut memory, &link).unwrap());
    }
}
