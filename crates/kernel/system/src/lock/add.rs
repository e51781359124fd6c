//! The locks that keep a clean-up from overlapping with a plugin's ADD, whichever runtime has called the plugin.
//!
//! A clean-up lists the containers, and then deletes what none of them uses. It would thus disconnect a container that
//! starts in between. So ADD holds shared locks, and a clean-up takes one of them exclusively before it lists.

use std::fs::File;
use std::io::ErrorKind;

use model::{KernelError, LockMode};

use super::{HOST_LOCK, Lock, lock_open_file, offset_of, open, open_and_lock};

/// The ADDs that a lock concerns.
#[derive(Debug, Clone, Copy)]
pub enum Adds<'a> {
    /// The ADDs to the network with this name.
    ToNetwork(&'a str),
    /// The ADDs to the bridge with this name, which several networks can share.
    ToBridge(&'a str),
    /// All ADDs, for `cnm uninstall`.
    All,
}

impl Adds<'_> {
    fn lock(self, mode: LockMode) -> Lock {
        let name = match self {
            Self::ToNetwork(name) => format!("add to network {name}"),
            Self::ToBridge(name) => format!("add to bridge {name}"),
            Self::All => "add".to_owned(),
        };
        Lock::Byte(offset_of(&name), mode)
    }
}

/// Waits for the running `adds`, and keeps further ones from starting until the returned file is closed.
///
/// # Errors
/// If the ADDs do not end within 30 seconds.
pub fn block(adds: Adds<'_>) -> Result<File, KernelError> {
    open_and_lock(HOST_LOCK, adds.lock(LockMode::Exclusive))
}

/// Waits for the clean-ups of a network and of its bridge, and keeps further ones from starting until the returned file
/// is closed. Returns `None` if this process can never open the lock file, as with a runtime that has its own `/run`.
///
/// # Errors
/// If a clean-up does not end within 30 seconds, or if cnm is being uninstalled.
pub fn begin(network: &str, bridge: Option<&str>) -> Result<Option<File>, KernelError> {
    let file = match open(HOST_LOCK) {
        Err(error) if !error.is_temporary() => return Ok(None),
        file => file?,
    };

    // Do not wait for `cnm uninstall`: it removes the plugins that the container would need.
    Adds::All.lock(LockMode::Shared).try_take(&file).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => KernelError::other("connect the container", "cnm is being uninstalled"),
        _ => KernelError::io(format!("lock {HOST_LOCK}"), &error),
    })?;
    lock_open_file(&file, HOST_LOCK, Adds::ToNetwork(network).lock(LockMode::Shared))?;
    if let Some(bridge) = bridge {
        lock_open_file(&file, HOST_LOCK, Adds::ToBridge(bridge).lock(LockMode::Shared))?;
    }
    Ok(Some(file))
}
