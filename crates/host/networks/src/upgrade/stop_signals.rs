//! COMPAT(0.5.0): that release's watcher has saved a stop signal only as the health in the container's DNS line.

use std::time::SystemTime;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use engine_client::owner::docker_id;
use model::Readiness;
use resolver_client::Directory;

use crate::store::stop_signals;

/// Saves a stop signal for each of Docker's containers that is stopping, and has none.
pub fn save_stop_signals(saved_results: &[SavedResult]) -> Result<(), Error> {
    let directory = Directory::unlocked();
    for network in directory.list_networks()? {
        let file = directory.network_file(&network)?.unwrap_or_default();
        for line in file.containers().filter(|line| line.is_local && line.readiness == Readiness::Stopping) {
            if let Some(id) = saved_results.iter().find(|saved| saved.id.container == line.id).and_then(docker_id)
                && stop_signals::read(id)?.is_none()
            {
                stop_signals::write(id, SystemTime::now())?;
            }
        }
    }
    Ok(())
}
