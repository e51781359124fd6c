//! The files that the daemon `cnm-kubernetes` writes, and the readiness and liveness probes that read its state file.
//!
//! `/run/pod` is a volume of the daemon's pod, and survives the restart of a container.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use serde_json::Value;
use system::file::{Access, Durability};

/// The daemon's state file, which the probes read. It contains the reason why the node is not ready, and is empty while
/// the node is ready.
const STATE: &str = "/run/pod/state";
/// The pod network's CNI configuration. kubelet reports the node as ready when this file exists.
pub const INSTALLED_CONFLIST: &str = "/etc/cni/net.d/10-cnm.conflist";
/// The liveness probe fails if the daemon has not touched its state file for this time. The limit exceeds 30 seconds,
/// because a healthy daemon may wait that long for a lock.
const MAX_SILENCE: Duration = Duration::from_secs(45);

/// Reads the node's CNI configuration. `None` if the file is missing, or is not JSON.
pub fn read_installed_conflist() -> anyhow::Result<Option<Value>> {
    Ok(read(INSTALLED_CONFLIST)?.and_then(|text| serde_json::from_str(&text).ok()))
}

/// Updates the state file for kubelet's probes. Its content is `unready_reason`, the reason why the node is not ready.
/// Its modification time shows that the daemon is alive.
pub fn report_readiness(unready_reason: Option<&str>) -> anyhow::Result<()> {
    write(STATE, unready_reason.unwrap_or_default(), Access::Private)?;
    File::open(STATE).and_then(|file| file.set_modified(SystemTime::now())).with_context(|| format!("touch {STATE}"))
}

/// The readiness probe. It fails with the reason why the node is not ready, which kubelet shows as a Kubernetes Event.
pub fn check_ready() -> anyhow::Result<()> {
    let unready_reason =
        read(STATE)?.context("the daemon has not started yet; if this lasts, see the log of cnm's pod")?;
    ensure!(unready_reason.is_empty(), unready_reason);
    Ok(())
}

/// The liveness probe. It fails if the daemon has not touched its state file for `MAX_SILENCE`.
pub fn check_alive() -> anyhow::Result<()> {
    let silence = fs::metadata(STATE)?.modified()?.elapsed().unwrap_or_default();
    ensure!(
        silence < MAX_SILENCE,
        "the daemon has been unresponsive for {} seconds; kubelet restarts it if this lasts",
        silence.as_secs()
    );
    Ok(())
}

/// Reads a file. `None` if it does not exist.
pub fn read(path: &str) -> anyhow::Result<Option<String>> {
    match fs::read(path) {
        Ok(content) => Ok(Some(String::from_utf8_lossy(&content).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {path}")),
    }
}

/// Replaces the file at `path` atomically. Does nothing if the file already contains `content`.
pub fn write(path: &str, content: &str, access: Access) -> anyhow::Result<()> {
    if read(path).is_ok_and(|old| old.as_deref() == Some(content)) {
        return Ok(());
    }
    let path = Path::new(path);
    system::file::replace(path, &path.with_extension("new"), content.as_bytes(), access, Durability::Synced)
        .with_context(|| format!("write {}", path.display()))
}

/// Deletes a file if it exists.
pub fn remove(path: &str) -> anyhow::Result<()> {
    system::file::remove(Path::new(path)).with_context(|| format!("delete {path}"))
}
