//! Finds the host's end of a veth pair from its end in the sandbox.

use cni::Error;
use model::{Kernel, Link, LinkKind, LinkName, Netns};

/// Returns the host's end of a veth pair whose other end is `sandbox_end`, a link of the sandbox. `None` if
/// `sandbox_end` is no veth, or its other end is not on the host.
///
/// A veth's `parent` is the index of its peer. Comparing indices is not enough, because root in a container can create
/// a veth pair with any indices. So the host link's `parent_netns` must also be this sandbox.
pub(crate) fn host_end(kernel: &mut dyn Kernel, sandbox_end: &Link) -> Result<Option<Link>, Error> {
    if sandbox_end.kind != LinkKind::Veth {
        return Ok(None);
    }
    let link = kernel.link(Netns::Host, &LinkName::Index(sandbox_end.parent))?;
    let Some(host_veth) =
        link.filter(|host_veth| host_veth.kind == LinkKind::Veth && host_veth.parent == sandbox_end.index)
    else {
        return Ok(None);
    };
    let sandbox = kernel.sandbox_id()?;
    Ok(Some(host_veth).filter(|host_veth| sandbox.is_some() && host_veth.parent_netns == sandbox))
}
