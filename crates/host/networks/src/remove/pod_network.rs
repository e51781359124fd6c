//! Removes what only the Kubernetes pod network has on a node, also after its configuration file is gone.

use cni_protocol::Error;
use cni_runtime::runtime::{Runtime, lock_network};
use linux::Linux;
use model::{Firewall, LockMode};
use netfilter::HostFirewall;
use pod_routes::NETWORK;
use system::lock::add::{self, Adds};
use system::lock::lock_host;

use super::pruner::{PruneOptions, Pruner};
use super::{IfInUse, refuse_connected, refuse_running};

/// Removes the pod network from a node without its configuration file, which cnm's pod deletes when the node leaves the
/// cluster. Returns `false` if `name` is another network, or if the node has nothing of the pod network.
///
/// # Errors
/// If a pod is connected, unless [`IfInUse::Force`] can disconnect it with its saved result.
pub fn remove_without_file(runtime: &Runtime, name: &str, if_in_use: IfInUse) -> Result<bool, Error> {
    if name != NETWORK || !pod_routes::has_state().map_err(|error| Error::internal(format!("{error:#}")))? {
        return Ok(false);
    }

    let _lock = lock_network(NETWORK, LockMode::Exclusive)?;
    if if_in_use == IfInUse::Refuse {
        refuse_running(NETWORK, &runtime.saved_results_of(NETWORK)?)?;
    }
    let options = PruneOptions { all: if_in_use == IfInUse::Force, ..PruneOptions::default() };
    Pruner::new(runtime, &options, NETWORK)?.prune_without_configuration(NETWORK)?;
    let _add_lock = add::block(Adds::ToNetwork(NETWORK))?;
    refuse_connected(NETWORK)?;
    host_local::delete_network(None, NETWORK)?;
    delete_routes()?;
    delete_unused_tables(runtime)?;
    Ok(true)
}

/// Deletes the tunnel, the routes to other nodes' pods, and the tables that only the pod network uses.
pub(super) fn delete_routes() -> Result<(), Error> {
    pod_routes::remove()
        .map_err(|error| Error::internal(format!("cannot delete the routes to other nodes' pods: {error:#}")))
}

/// Deletes the tables that all of cnm's networks share, unless another network uses them. On other hosts, that is the
/// job of `cnm uninstall`.
pub(super) fn delete_unused_tables(runtime: &Runtime) -> Result<(), Error> {
    let mut host = Linux::open(None)?;
    let mut firewall = HostFirewall::new(linux::is_own_address);
    // ADD creates its link first, and holds this lock while it writes rules.
    let _lock = lock_host(LockMode::Exclusive)?;
    let is_unused = lifecycle::connected_endpoints(&mut host, None)?.is_empty()
        && firewall.rule_owners()?.is_empty()
        && firewall.pending_zone_removals()?.is_empty();
    if is_unused && !firewall.delete_tables()? {
        runtime.note("table inet cnm is kept, because its chain `admin` has your rules");
    }
    Ok(())
}
