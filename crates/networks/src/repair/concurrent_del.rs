//! Undoes a repair that has overlapped with a runtime's DEL.
//!
//! Runtimes do not know the locks of cnm, and delete the saved result after their last plugin. Until then, a port that
//! DEL has withdrawn looks like a difference, and REPAIR publishes it again. So the saved result of each repaired
//! attachment is watched for a moment. If it disappears, DEL is called once more.

use std::collections::HashSet;
use std::fs;
use std::time::{Duration, Instant};

use cni::Error;
use libcni::cache::Attachment;
use libcni::metadata::Origin;
use libcni::plugin_chain::{detach, network_of};
use libcni::runtime::Runtime;
use libcni::sandbox::{Sandbox, lock};
use system::running;

/// How long a runtime may need from one plugin to the next, and from the last one to the deletion of the result.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The longest wait for a DEL that is running.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two looks at the saved results.
const RESULT_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between two looks at the processes.
const PROCESS_INTERVAL: Duration = Duration::from_millis(300);

/// Waits whether runtimes disconnect some of the `repaired` attachments, and calls DEL for those. Returns their keys,
/// with the results of DEL.
pub(crate) fn undo_for_disconnected<K>(
    runtime: &Runtime,
    mut repaired: Vec<(K, Attachment)>,
) -> Vec<(K, Result<(), Error>)> {
    let mut plugins = HashSet::new();
    repaired.retain(|(_, attachment)| {
        let Ok(network) = network_of(runtime, attachment) else { return false };
        plugins.extend(network.plugins.into_iter().map(|plugin| plugin.kind));
        // The drivers of podman and Docker take the lock of the sandbox.
        !matches!(network.metadata.origin, Origin::Podman | Origin::Docker) || !runtime.cache.contains(attachment)
    });

    let start = Instant::now();
    let (mut last_del, mut last_search) = (start, start);
    let mut undone = Vec::new();
    loop {
        let disconnected = repaired.extract_if(.., |(_, attachment)| !runtime.cache.contains(attachment));
        undone.extend(disconnected.map(|(key, attachment)| (key, detach_again(runtime, &attachment))));
        if repaired.is_empty() || last_del.elapsed() > GRACE_PERIOD || start.elapsed() > TIMEOUT {
            return undone;
        }

        #[expect(clippy::disallowed_methods, reason = "no event reports that a runtime calls no further plugin")]
        std::thread::sleep(RESULT_INTERVAL);
        if last_search.elapsed() > PROCESS_INTERVAL {
            let containers = containers_in_del(&plugins);
            last_search = Instant::now();
            if repaired.iter().any(|(_, attachment)| containers.contains(&attachment.container_id)) {
                last_del = last_search;
            }
        }
    }
}

/// Calls DEL, unless the container is being connected again.
fn detach_again(runtime: &Runtime, attachment: &Attachment) -> Result<(), Error> {
    let _lock = lock(&attachment.netns)?;
    let has_interface = Sandbox::at(&attachment.netns).has_interface(&attachment.ifname).unwrap_or(false);
    if has_interface || runtime.cache.contains(attachment) { Ok(()) } else { detach(runtime, attachment) }
}

/// The ids of the containers for which one of the `plugins` is executing DEL.
fn containers_in_del(plugins: &HashSet<String>) -> Vec<String> {
    let mut containers = Vec::new();
    for process in running::list().into_iter().flatten() {
        // The kernel shortens the names of processes. Other environments are not read: that can block.
        let name = fs::read_to_string(process.path("comm")).unwrap_or_default();
        if !plugins.iter().any(|plugin| plugin.starts_with(name.trim_end())) {
            continue;
        }

        let environment = String::from_utf8_lossy(&fs::read(process.path("environ")).unwrap_or_default()).into_owned();
        let mut variables = environment.split('\0');
        if variables.clone().any(|variable| variable == "CNI_COMMAND=DEL") {
            containers.extend(variables.find_map(|variable| variable.strip_prefix("CNI_CONTAINERID=")).map(Into::into));
        }
    }
    containers
}
