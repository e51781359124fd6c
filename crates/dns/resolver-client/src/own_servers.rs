//! The files in `/run/cnm-dns/servers`. Each lists the upstream servers that one attachment's container has asked its
//! engine for, as with `podman run --dns`.

use std::net::IpAddr;

use model::{AttachmentId, KernelError, KernelNames};

use crate::container_line::{join, parse_addresses};
use crate::directory::{Directory, read, replace};

/// The first item of a file while the engine is being asked.
const PENDING: &str = "pending";

/// What is known about a container's own upstream servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnServers {
    /// The engine is being asked. If it takes too long, these servers are assumed.
    Pending(Vec<IpAddr>),
    /// The container has these servers, or none.
    Known(Vec<IpAddr>),
}

impl OwnServers {
    /// Reads the servers of the attachment `tag`. `None` if it has none.
    pub fn read(tag: &str) -> Result<Option<Self>, KernelError> {
        let Some(text) = read(&Directory::unlocked().own_servers_path(tag))? else { return Ok(None) };
        let servers = parse_addresses(&text).collect();
        Ok(Some(if text.starts_with(PENDING) { Self::Pending(servers) } else { Self::Known(servers) }))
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
            Self::Pending(servers) => format!("{PENDING},{}", join(servers)),
            Self::Known(servers) if servers.is_empty() => return directory.remove_own_servers(&tag),
            Self::Known(servers) => join(servers),
        };
        replace(&directory.own_servers_path(&tag), &directory.temporary(), &text)
    }
}
