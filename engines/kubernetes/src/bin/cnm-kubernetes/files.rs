//! The files of the pod's own volume, which survives the restart of a container.

use std::fs;
use std::path::Path;

use anyhow::Context;
use system::file::{Access, Durability};

/// The configuration of `overlay-agent`.
pub(crate) const AGENT: &str = "/run/pod/overlay-agent.toml";
/// The next configuration of `overlay-agent`, while it is checked.
pub(crate) const UNCHECKED_AGENT: &str = "/run/pod/unchecked.toml";
/// The last valid value of the Secret.
pub(crate) const KEY: &str = "/run/pod/key";
/// The configuration that the network should have.
pub(crate) const NETWORK: &str = "/run/pod/network.json";
/// Exists when the node has the network.
pub(crate) const READY: &str = "/run/pod/ready";

/// The content of a file. `None` if it does not exist.
pub(crate) fn read(path: &str) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// Replaces a file, unless it has this content.
pub(crate) fn write(path: &str, content: &str, access: Access) -> anyhow::Result<()> {
    if read(path).as_deref() == Some(content) {
        return Ok(());
    }
    let path = Path::new(path);
    system::file::replace(path, &path.with_extension("new"), content.as_bytes(), access, Durability::Synced)
        .with_context(|| format!("write {}", path.display()))
}

/// Deletes a file if it exists.
pub(crate) fn remove(path: &str) -> anyhow::Result<()> {
    system::file::remove(Path::new(path)).map(drop).with_context(|| format!("delete {path}"))
}
