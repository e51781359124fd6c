//! The files in `/run/cnm-dns/servers`. Each lists the upstream servers that one attachment's container has asked its
//! engine for, as with `podman run --dns`.

use std::net::IpAddr;
use std::time::Duration;

use model::{AttachmentId, KernelError, KernelNames};

use crate::container_line::{join, parse_addresses};
use crate::directory::{Directory, read, replace};

/// The content of a file while the engine is being asked.
const PENDING: &str = "pending";

/// How long the engine may take to start the container, and to answer.
pub const PENDING_TIMEOUT: Duration = Duration::from_secs(20);

/// What is known about a container's own upstream servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnServers {
    /// The engine is being asked.
    Pending,
    /// The container has these servers, or none.
    Known(Vec<IpAddr>),
}

impl OwnServers {
    /// Reads the servers of the attachment `tag`. `None` if it has none, or the engine has never answered.
    pub fn read(tag: &str) -> Result<Option<Self>, KernelError> {
        let path = Directory::unlocked().own_servers_path(tag);
        let Some(text) = read(&path)? else { return Ok(None) };
        if text != PENDING {
            return Ok(Some(Self::Known(parse_addresses(&text).collect())));
        }
        let age = path.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
        Ok(age.is_some_and(|age| age < PENDING_TIMEOUT).then_some(Self::Pending))
    }

    /// Saves the servers of an attachment, unless it has no container DNS.
    pub fn write(&self, attachment: &AttachmentId) -> Result<(), KernelError> {
        let tag = attachment.tag().to_string();
        let directory = Directory::lock()?;
        if !directory.has_sandbox(&tag)? {
            return Ok(());
        }
        let text = match self {
            Self::Pending => PENDING.to_owned(),
            Self::Known(servers) if servers.is_empty() => return directory.remove_own_servers(&tag),
            Self::Known(servers) => join(servers),
        };
        replace(&directory.own_servers_path(&tag), &directory.temporary(), &text)
    }
}
