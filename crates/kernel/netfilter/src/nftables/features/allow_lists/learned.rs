//! The addresses that a network has learned for the names in `allowTo`, and the sets that follow from them.
//!
//! Their file has a line `NAME ADDRESS` for each record. Its writers hold [`system::lock::lock_learned_addresses`].

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use model::{AllowEntry, AllowList, Family, KernelError, PortRange};
use nf_tables::definition::set;
use nf_tables::wire::{DataType, Element, Key, Set, intern};
use system::file::{self, Access, Durability};

use super::{ListsId, state_files};

/// An A or AAAA record: a queried name, and an address that the resolver has given for it.
pub(crate) type AddressRecord = (String, IpAddr);

/// Returns the names that a network has learned, each with an address.
pub fn learned_addresses(network: &str) -> Result<Vec<(String, IpAddr)>, KernelError> {
    let mut records = Vec::new();
    for id in state_files::list_ids(network)? {
        records.extend(RecordFile::read(&id)?.records);
    }
    Ok(records)
}

/// The content of a network's file.
#[derive(Debug)]
pub(crate) struct RecordFile {
    path: PathBuf,
    /// The records, in the order in which they were learned.
    pub(crate) records: Vec<AddressRecord>,
    /// The length of the complete lines. A line that a full disk has cut off could name another address.
    length: u64,
}

impl RecordFile {
    pub(crate) fn empty(id: &ListsId) -> Self {
        let path = state_files::lists_path(id).with_added_extension("learned");
        Self { path, records: Vec::new(), length: 0 }
    }

    pub(crate) fn read(id: &ListsId) -> Result<Self, KernelError> {
        let file = Self::empty(id);
        let mut bytes = state_files::read_file(&file.path)?.unwrap_or_default();
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        let text = String::from_utf8_lossy(&bytes);
        let fields = text.lines().filter_map(|line| line.split_once(' '));
        let records = fields.filter_map(|(name, address)| Some((name.to_owned(), address.parse().ok()?))).collect();
        Ok(Self { records, length: bytes.len() as u64, ..file })
    }

    /// Whether the file has another length than when it was read. The plugin only ever shortens it.
    pub(crate) fn has_changed(&self) -> bool {
        fs::metadata(&self.path).map_or(0, |metadata| metadata.len()) != self.length
    }

    pub(crate) fn append(&mut self, records: &[AddressRecord]) -> Result<(), KernelError> {
        let text = format(records);
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&self.path);
        let written = file.and_then(|file| {
            file.set_len(self.length)?;
            file.write_all_at(text.as_bytes(), self.length).inspect_err(|_| drop(file.set_len(self.length)))
        });
        written.map_err(|error| self.write_error(&error))?;
        self.length += text.len() as u64;
        self.records.extend_from_slice(records);
        Ok(())
    }

    pub(crate) fn replace(&mut self, records: Vec<AddressRecord>) -> Result<(), KernelError> {
        let text = format(&records);
        let temporary = self.path.with_extension("learned.new");
        let written = if records.is_empty() {
            file::remove(&self.path)
        } else if std::fs::read(&self.path).is_ok_and(|old| old == text.as_bytes()) {
            // A repair must work without free space.
            Ok(())
        } else {
            file::replace(&self.path, &temporary, text.as_bytes(), Access::Private, Durability::Volatile)
        };
        written.map_err(|error| self.write_error(&error))?;
        self.length = text.len() as u64;
        self.records = records;
        Ok(())
    }

    fn write_error(&self, error: &io::Error) -> KernelError {
        KernelError::io(format!("write {}", self.path.display()), error)
    }
}

fn format(records: &[AddressRecord]) -> String {
    records.iter().map(|(name, address)| format!("{name} {address}\n")).collect()
}

/// The names of a list that share a set for each address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NameGroup {
    pub(crate) is_wildcard: bool,
    pub(crate) ports: Option<PortRange>,
}

impl NameGroup {
    fn of(entry: &AllowEntry) -> Self {
        Self { is_wildcard: entry.is_wildcard(), ports: entry.ports }
    }

    pub(crate) fn all(list: &AllowList) -> BTreeSet<Self> {
        list.names().iter().map(Self::of).collect()
    }

    /// Returns the group's set. It is no interval set, because adding to those is far slower.
    pub(crate) fn set(self, version: &str, family: Family) -> &'static Set {
        let kind = if self.is_wildcard { "wildcards" } else { "names" };
        let (number, key): (_, &[DataType]) =
            if family.is_v6() { (6, &[DataType::Ipv6]) } else { (4, &[DataType::Ipv4]) };
        let ports = self.ports.map(|PortRange { protocol, first, last }| format!("-{protocol}-{first}-{last}"));
        intern(format!("{version}-{kind}{number}{}", ports.unwrap_or_default()), |name| set(name, key))
    }
}

/// Returns the elements that `records` give the sets of a list, each once.
pub(crate) fn elements(version: &str, list: &AllowList, records: &[AddressRecord]) -> Vec<Element> {
    let mut members = BTreeSet::new();
    for (name, address) in records {
        members.extend(list.entries_for(name).map(|entry| (NameGroup::of(entry), *address)));
    }
    let to_element = |(group, address): (NameGroup, IpAddr)| {
        Element::new(group.set(version, Family::of(address)), Key::default().address(address))
    };
    members.into_iter().map(to_element).collect()
}
