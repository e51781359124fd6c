//! Remembers the parsed copies of saved configurations. All containers of a network have the same copy, and a command
//! needs it several times for each container.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::NetworkConfig;

/// The limit keeps a daemon from growing with each network that it has ever seen.
const MAX_NETWORKS: usize = 256;

static NETWORKS: Mutex<BTreeMap<Vec<u8>, NetworkConfig>> = Mutex::new(BTreeMap::new());

fn lock() -> MutexGuard<'static, BTreeMap<Vec<u8>, NetworkConfig>> {
    NETWORKS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the network that was parsed from `bytes`, unless it may have further plugins in a subdirectory of
/// `directory`.
pub(super) fn find(bytes: &[u8], directory: &Path) -> Option<NetworkConfig> {
    let network = lock().get(bytes)?.clone();
    matches!(directory.join(&network.name).try_exists(), Ok(false)).then_some(network)
}

/// Remembers a network, if `bytes` are its whole configuration.
pub(super) fn remember(bytes: &[u8], network: &NetworkConfig) {
    if network.bytes != bytes {
        return;
    }
    let mut networks = lock();
    if networks.len() >= MAX_NETWORKS {
        networks.clear();
    }
    networks.insert(bytes.to_vec(), network.clone());
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_remembered_network_follows_its_plugin_files() {
        let directory = tempfile::tempdir().unwrap();
        let list = br#"{"name": "web", "plugins": [{"type": "bridge"}]}"#;
        let count_plugins = || NetworkConfig::from_saved(list, directory.path()).unwrap().plugins.len();
        assert_eq!([count_plugins(), count_plugins()], [1, 1]);

        let subdirectory = directory.path().join("web");
        fs::create_dir(&subdirectory).unwrap();
        fs::write(subdirectory.join("ports.conf"), r#"{"type": "portmap"}"#).unwrap();
        assert_eq!(count_plugins(), 2);

        fs::remove_dir_all(subdirectory).unwrap();
        assert_eq!(count_plugins(), 1);
    }
}
