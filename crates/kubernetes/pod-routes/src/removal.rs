//! Finds and deletes what a [`Router`](crate::Router) has left on a node.

use anyhow::Context;
use linux::Linux;
use linux::routing_table::RoutingTable;
use model::pod_admission::SOCKET;
use pod_tables::pod_table::PodTable;

use crate::device::{self, VXLAN_DEVICE, WIREGUARD_DEVICE};
use crate::entries::{Entries, NO_LINK};
use crate::{accept, pod_subnets, status};

/// Whether a router has created its tunnel since the boot.
pub fn has_tunnel() -> anyhow::Result<bool> {
    let kernel = &mut Linux::open(None)?;
    Ok(device::find(kernel, VXLAN_DEVICE)?.is_some() || device::find(kernel, WIREGUARD_DEVICE)?.is_some())
}

/// Whether the node has something that [`remove`] deletes. The file of the pod subnets outlives a reboot.
pub fn has_state() -> anyhow::Result<bool> {
    Ok(has_tunnel()? || std::fs::exists(pod_subnets::FILE).with_context(|| format!("examine {}", pod_subnets::FILE))?)
}

/// Deletes everything that a router has created, and the rules of NetworkPolicies. IP forwarding stays enabled.
pub fn remove() -> anyhow::Result<()> {
    let kernel = &mut Linux::open(None)?;
    device::delete(kernel, VXLAN_DEVICE)?;
    device::delete(kernel, WIREGUARD_DEVICE)?;
    // Deleting the tunnel device has deleted the routes through it. Delete the remaining routes, too: the routes that
    // reach a node without the tunnel, and the `unreachable` routes.
    let main_routes = RoutingTable::open()?.main_routes()?;
    let deleted_tunnel = NO_LINK;
    Entries::from_routes(&main_routes).replace(kernel, deleted_tunnel, &Entries::default())?;
    pod_subnets::synchronize(kernel, &[], &main_routes)?;
    accept::remove(kernel)?;
    PodTable::open()?.delete()?;
    crate::policies::remove()?;
    for file in [SOCKET, pod_subnets::FILE, status::FILE, netfilter::settings::CLUSTER_FILE] {
        system::file::remove(file.as_ref()).with_context(|| format!("delete {file}"))?;
    }
    Ok(())
}
