//! The files in `/run/cnm-dns/servers`. Each lists the upstream servers that one attachment's container has asked its
//! engine for, as with `podman run --dns`.

use std::fs::File;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use itertools::Itertools;
use model::{AttachmentId, KernelError, KernelNames};

use crate::container_line::parse_addresses;
use crate::directory::{Directory, read, replace};

/// The first item of a file while the engine is being asked.
const PENDING: &str = "pending";

/// How long a file stays pending without a sign of life from the process that asks the engine.
pub const PENDING_TIMEOUT: Duration = Duration::from_secs(20);

/// What is known about a container's own upstream servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnServers {
    /// The engine is being asked. These servers are known to come first in the container's list.
    Pending(Vec<IpAddr>),
    /// The container has these servers, or none.
    Known(Vec<IpAddr>),
}

impl OwnServers {
    /// Reads the servers of the attachment `tag`. `None` if it has none.
    pub fn read(tag: &str) -> Result<Option<Self>, KernelError> {
        let path = Directory::unlocked().own_servers_path(tag);
        let Some(text) = read(&path)? else { return Ok(None) };
        let servers = parse_addresses(&text).collect();
        if !text.starts_with(PENDING) {
            return Ok(Some(Self::Known(servers)));
        }

        let age = path.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
        let is_abandoned = age.is_some_and(|age| age >= PENDING_TIMEOUT);
        Ok(Some(if is_abandoned { Self::Known(servers) } else { Self::Pending(servers) }))
    }

    /// Shows that the engine is still being asked about an attachment.
    pub fn keep_pending(attachment: &AttachmentId) {
        let path = Directory::unlocked().own_servers_path(&attachment.tag().to_string());
        // Ignore the error: the attachment may be gone, or have no container DNS.
        let _ = File::open(path).and_then(|file| file.set_modified(SystemTime::now()));
    }

    /// Saves the servers of an attachment, unless it has no container DNS.
    pub fn write(&self, attachment: &AttachmentId) -> Result<(), KernelError> {
        let tag = attachment.tag().to_string();
        let directory = Directory::lock()?;
        if !directory.has_sandbox(&tag)? {
            return Ok(());
        }
        let text = match self {
            Self::Pending(servers) if servers.is_empty() => PENDING.to_owned(),
            Self::Pending(servers) => format!("{PENDING},{}", servers.iter().join(",")),
            Self::Known(servers) if servers.is_empty() => return directory.remove_own_servers(&tag),
            Self::Known(servers) => servers.iter().join(","),
        };
        replace(&directory.own_servers_path(&tag), &directory.temporary(), &text)
    }
}
