//! The DNS server ([`model::DnsServer`]) in memory.

use std::collections::BTreeMap;
use std::net::IpAddr;

use model::{AttachmentId, DnsEntry, DnsServer, KernelError, KernelNames};

/// The entries of the server, and whether it runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FakeDnsServer {
    /// Entries by the tag of their attachment.
    entries: BTreeMap<String, DnsEntry>,
    is_running: bool,
    is_missing: bool,
}

impl FakeDnsServer {
    /// Ends the server, as if somebody had killed it.
    pub const fn kill(&mut self) {
        self.is_running = false;
    }

    /// Uninstalls the server.
    pub const fn uninstall(&mut self) {
        self.is_missing = true;
    }

    /// Returns one line for each entry, and one for the server, for a snapshot.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let entries = self.entries.values().map(|entry| {
            let DnsEntry { attachment, names, addresses, servers, forward, internal, .. } = entry;
            let AttachmentId { network, container, .. } = attachment;
            format!(
                "dns entry of {container} in {network}: {names:?} {addresses:?} at {servers:?}, forward {forward:?}, \
                 internal {internal}"
            )
        });
        let mut lines: Vec<String> = entries.collect();
        if self.is_running {
            lines.push("dns server runs".to_owned());
        }
        lines.into_iter()
    }

    fn end_if_unused(&mut self) {
        self.is_running &= !self.entries.is_empty();
    }
}

impl DnsServer for FakeDnsServer {
    fn usable(&mut self) -> Result<(), KernelError> {
        if self.is_missing { Err(KernelError::other("look for the DNS server", "it is not installed")) } else { Ok(()) }
    }

    fn add(&mut self, entry: &DnsEntry) -> Result<(), KernelError> {
        let tag = entry.attachment.tag().to_string();
        // Keep the stored upstream servers if the new entry does not specify them, as in a REPAIR.
        let known = self.entries.get(&tag).and_then(|entry| entry.forward.clone());
        let forward = Some(entry.forward.clone().or(known).unwrap_or_default());
        self.entries.insert(tag, DnsEntry { forward, ..entry.clone() });
        self.usable()?;
        self.is_running = true;
        Ok(())
    }

    fn compare(&mut self, entry: &DnsEntry) -> Result<Option<String>, KernelError> {
        let stored = self.entries.get(&entry.attachment.tag().to_string());
        Ok(match stored {
            None => Some(format!("the DNS server has no entry for {}", entry.attachment.container)),
            Some(stored) if *stored != DnsEntry { forward: stored.forward.clone(), ..entry.clone() } => {
                Some(format!("the DNS server has another entry: {stored:?}"))
            }
            Some(_) if !self.is_running => Some("the DNS server does not run".to_owned()),
            Some(_) => None,
        })
    }

    fn remove(&mut self, attachment: &AttachmentId, _addresses: &[IpAddr]) -> Result<(), KernelError> {
        self.entries.remove(&attachment.tag().to_string());
        self.end_if_unused();
        Ok(())
    }

    fn remove_invalid(&mut self, network: &str, valid: &[AttachmentId]) -> Result<(), KernelError> {
        self.entries.retain(|_, entry| entry.attachment.network != network || valid.contains(&entry.attachment));
        self.end_if_unused();
        Ok(())
    }
}
