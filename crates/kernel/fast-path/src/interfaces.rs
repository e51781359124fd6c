//! Chooses the interfaces whose connections may take the fast path.

use std::collections::{BTreeMap, BTreeSet};

use model::{KernelError, Link, LinkKind, is_endpoint_group, is_shared_group};
use netlink::{Message, Netlink, read_u32, refused};
use nix::libc::{RTM_GETQDISC, RTM_NEWQDISC};

/// The length of `struct tcmsg`.
const QDISC_HEADER: usize = 20;
/// The parent of a qdisc `ingress` or `clsact`.
const TC_H_INGRESS: u32 = 0xffff_fff1;
const LOOPBACK_INDEX: u32 = 1;

/// An interface whose connections may take the fast path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) name: String,
    /// Whether the interface is a bridge or a veth of cnm.
    pub(crate) has_containers: bool,
}

/// The host's interfaces, by index.
pub(crate) struct Interfaces {
    pub(crate) suitable: BTreeMap<u32, Interface>,
    pub(crate) unsuitable: BTreeSet<u32>,
}

impl Interfaces {
    pub(crate) fn list() -> Result<Self, KernelError> {
        let links = linux::list_host_links()?;
        let qdiscs = list_qdiscs()?;
        let tunnels = links.iter().filter(|link| matches!(link.kind, LinkKind::Vxlan(_)));
        let overlay_bridges = BTreeSet::from_iter(tunnels.map(|tunnel| tunnel.master));

        let mut interfaces = Self { suitable: BTreeMap::new(), unsuitable: BTreeSet::new() };
        for link in links {
            let has_containers = has_containers(&link);
            // The flowtable gives no packet its stamp, and no mark by which a filter or a rate limit may classify it.
            let has_filters = qdiscs.contains(&Qdisc { link: link.index, is_ingress: true });
            let has_limit = has_containers && qdiscs.contains(&Qdisc { link: link.index, is_ingress: false });
            if is_routing_ethernet(&link) && !overlay_bridges.contains(&link.index) && !has_filters && !has_limit {
                interfaces.suitable.insert(link.index, Interface { name: link.name, has_containers });
            } else {
                interfaces.unsuitable.insert(link.index);
            }
        }
        Ok(interfaces)
    }
}

fn has_containers(link: &Link) -> bool {
    match link.kind {
        LinkKind::Veth => is_endpoint_group(link.group),
        LinkKind::Bridge { .. } => is_shared_group(link.group),
        _ => false,
    }
}

/// Whether the host routes Ethernet frames through the link. That leaves out VPNs, and the ports of bridges and VRFs.
fn is_routing_ethernet(link: &Link) -> bool {
    let forwards_nothing = link.index == LOOPBACK_INDEX || matches!(link.kind, LinkKind::Ifb | LinkKind::Dummy);
    link.mac.is_some() && link.master == 0 && !link.is_vpn() && !forwards_nothing
}

/// A qdisc that a program has created.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Qdisc {
    pub(crate) link: u32,
    /// Whether it is an `ingress` or a `clsact`.
    is_ingress: bool,
}

impl Qdisc {
    /// Parses `RTM_NEWQDISC`. Returns `None` for the kernel's default qdiscs, which have no handle.
    pub(crate) fn parse(message: &Message<'_>) -> Option<Self> {
        let (header, _) = message.parts(RTM_NEWQDISC, QDISC_HEADER)?;
        let [link, handle, parent] = [4, 8, 12].map(|offset| read_u32(&header[offset..]));
        (handle != 0).then_some(Self { link, is_ingress: parent == TC_H_INGRESS })
    }
}

fn list_qdiscs() -> Result<BTreeSet<Qdisc>, KernelError> {
    const WHAT: &str = "list the qdiscs";
    let mut socket = Netlink::open(netlink::ROUTE).map_err(|error| KernelError::io(WHAT, &error))?;
    let qdiscs = socket.dump(
        |batch| batch.list(RTM_GETQDISC, &[0; QDISC_HEADER]),
        |qdiscs: &mut Vec<Qdisc>, message| qdiscs.extend(Qdisc::parse(&message)),
    );
    qdiscs.map(BTreeSet::from_iter).map_err(|refusal| refused(WHAT, refusal))
}
