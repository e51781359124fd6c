//! Finds the host's end of a veth pair from its end in the sandbox.

use cni::Error;
use model::{Kernel, Link, LinkKind, LinkName, Netns};

/// Returns the host's end of a veth pair whose other end is `inner`, a link of the sandbox. `None` if `inner` is no
/// veth, or its other end is not on the host.
///
/// A veth's `parent` is the index of its peer. Comparing indices is not enough, because root in a container can create
/// a veth pair with any indices. So the host link's `parent_netns` must also be this sandbox.
pub(crate) fn host_end(kernel: &mut dyn Kernel, inner: &Link) -> Result<Option<Link>, Error> {
    if inner.kind != LinkKind::Veth {
        return Ok(None);
    }
    let link = kernel.link(Netns::Host, &LinkName::Index(inner.parent))?;
    let Some(outer) = link.filter(|outer| outer.kind == LinkKind::Veth && outer.parent == inner.index) else {
        return Ok(None);
    };
    let sandbox = kernel.sandbox_id()?;
    Ok(Some(outer).filter(|outer| sandbox.is_some() && outer.parent_netns == sandbox))
}
