//! Remembers which container had each address last, so that a restarted or replaced container gets its address back.
//!
//! The file `.<network>.ips` lists the holders, and only decides which free address ADD prefers. It reserves nothing,
//! so a missing or damaged file never makes a CNI call fail.
//!
//! The holders must survive a power cut, but a restart should not wait for the disk. So changes are appended, and are
//! synced only if an address gets a new holder.

use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;

use cni_protocol::{Request, print_to_stderr};
use model::configuration::NAME_KEYS;
use system::file::Durability;

use crate::address::Address;
use crate::file_system::FileSystem;
use crate::locked_store::LockedStore;

/// The maximum number of released addresses that a network remembers.
pub(crate) const MAX_RELEASED: usize = 1000;
/// The number of outdated lines at which the file is replaced, instead of appended to.
pub(crate) const MAX_OUTDATED_LINES: usize = 200;
/// The maximum length of a saved container id or name, in characters. Longer values are truncated.
const MAX_WORD: usize = 255;
/// The keys of `CNI_ARGS` that distinguish containers with the same name in Kubernetes and Nomad.
const SCOPE_KEYS: [&str; 3] = ["K8S_POD_NAMESPACE", "NOMAD_NAMESPACE", "NOMAD_JOB_ID"];

/// A container's id and name, which let a later ADD recognize the container. A restarted container has the same id, and
/// a recreated container has the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Identity {
    /// The container's id, or an empty string if it is unknown.
    pub id: String,
    /// The container's name, or an empty string if it is unknown.
    pub name: String,
    /// Whether the container has a Docker restart policy.
    ///
    /// If Docker requests an address without naming the container, cnm's Docker driver has to guess the container. This
    /// field narrows the choice while dockerd is starting, because dockerd then starts only the containers that have a
    /// restart policy.
    pub has_restart_policy: bool,
}

impl Identity {
    /// Creates an identity from a container's id and name. Removes whitespace and truncates long values, because both
    /// are saved as fields of a space-separated line.
    #[must_use]
    pub fn new(id: &str, name: &str) -> Self {
        let to_word = |text: &str| text.chars().filter(|character| !character.is_whitespace()).take(MAX_WORD).collect();
        Self { id: to_word(id), name: to_word(name), has_restart_policy: false }
    }

    /// Returns the container's id and name from a CNI request. Ignores invalid `CNI_ARGS`, which must not make DEL
    /// fail.
    pub(crate) fn of_request(request: &Request) -> Self {
        let arguments = request.cni_args(&NAME_KEYS).unwrap_or_default();
        // cnm's Docker driver passes the endpoint's id as `CNI_CONTAINERID`, and the container's id as
        // `K8S_POD_INFRA_CONTAINER_ID`.
        let id = arguments.get("K8S_POD_INFRA_CONTAINER_ID").unwrap_or(&request.container_id);
        let name = NAME_KEYS.iter().find_map(|key| arguments.get(key)).filter(|name| !name.is_empty());
        let Some(name) = name else { return Self::new(id, "") };

        // Prefix the name with its namespace or job, as in `default/web`, because the name alone is not unique.
        let mut parts: Vec<&str> = SCOPE_KEYS.iter().filter_map(|key| arguments.get(key)).collect();
        parts.push(name);
        Self::new(id, &parts.join("/"))
    }

    /// Whether two identities have the same id or the same name.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        self.has_same_id(other) || (!self.name.is_empty() && self.name == other.name)
    }

    pub(crate) fn has_same_id(&self, other: &Self) -> bool {
        !self.id.is_empty() && self.id == other.id
    }
}

/// How a runtime has requested an address.
///
/// cnm's Docker driver needs this information for Docker before version 29, which requests an address without naming
/// the container. The driver then guesses which container is restarting, and assigns that container's previous address.
/// The guess can be wrong, so the driver considers only addresses that were last requested as `Anonymous`. Thus it
/// never gives away a static address, or the address of a podman container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum RequestKind {
    /// The runtime's request said which container the address is for.
    Named,
    /// Docker has requested a static address.
    Static,
    /// The runtime's request said neither which address it wants, nor which container the address is for. Docker before
    /// version 29 sends such requests.
    Anonymous,
}

/// An address and its *holder*: the container that has the address, or had it last. It is saved as a line like
/// `10.1.2.3 released named ID NAME`, followed by `restart` if the container has a restart policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    /// The address that the container has or had.
    pub address: IpAddr,
    /// The container's id and name.
    pub identity: Identity,
    /// How the runtime has requested this address.
    pub request_kind: RequestKind,
    is_released: bool,
}

impl Holder {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let address = words.next()?.parse().ok()?;
        let is_released = words.next()? == "released";
        let request_kind = words.next()?.parse().unwrap_or(RequestKind::Named);
        let id = words.next()?.to_owned();
        let name = words.next()?.to_owned();
        let identity = Identity { id, name, has_restart_policy: words.next() == Some("restart") };
        Some(Self { address, identity, request_kind, is_released })
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_released { "released" } else { "reserved" };
        let Identity { id, name, has_restart_policy } = &self.identity;
        let restart = if *has_restart_policy { " restart" } else { "" };
        writeln!(f, "{} {state} {} {id} {name}{restart}", self.address, self.request_kind)
    }
}

/// The holders of a network's addresses. Each address has at most one entry.
#[derive(Debug, Default)]
pub(crate) struct Holders {
    /// The released addresses, ordered from the oldest release to the newest.
    pub(crate) released: Vec<Holder>,
    pub(crate) reserved: Vec<Holder>,
    /// Whether the file could not be read. It may then have other holders, and must not be replaced.
    is_incomplete: bool,
    /// The number of lines in the file. `None` if nothing can be appended, because the last line is not complete.
    line_count: Option<usize>,
    /// The entries that have changed since the file was read.
    changes: Vec<Holder>,
    /// Whether one of the `changes` gives an address a new holder.
    has_new_holder: bool,
}

impl Holders {
    /// Reads the network's `.ips` file.
    ///
    /// A reboot or GC frees addresses without updating this file, so the file may list a free address as reserved. Such
    /// addresses are treated as the most recently released ones.
    pub(crate) fn read<F: FileSystem>(store: &mut LockedStore<'_, F>) -> Self {
        match store.read_holders() {
            Ok(content) => Self::parse(&content, store),
            Err(error) => {
                print_to_stderr(format!("warning: the container may not get its earlier address back: {error}"));
                Self { is_incomplete: true, ..Self::default() }
            }
        }
    }

    /// Parses the lines that list the holders of the network of `store`.
    pub(crate) fn parse<F: FileSystem>(content: &str, store: &mut LockedStore<'_, F>) -> Self {
        // Use only the last line of each address.
        let mut addresses = HashSet::new();
        let mut newest_first: Vec<Holder> = content.lines().rev().filter_map(Holder::parse).collect();
        newest_first.retain(|holder| addresses.insert(holder.address));
        let (released, reserved) = newest_first.into_iter().rev().partition(|holder| holder.is_released);
        let line_count = content.ends_with('\n').then(|| content.lines().count());
        let mut holders = Self { released, reserved, line_count, ..Self::default() };

        let freed = holders.reserved.extract_if(.., |holder| store.is_free(holder.address.into()));
        holders.changes.extend(freed.map(|holder| Holder { is_released: true, ..holder }));
        holders.released.extend_from_slice(&holders.changes);
        holders.released.drain(..holders.released.len().saturating_sub(MAX_RELEASED));
        holders
    }

    /// Makes `identity` the holder of an address that ADD has reserved.
    pub(crate) fn reserve(&mut self, address: IpAddr, identity: &Identity, request_kind: RequestKind) {
        let earlier = self.remove(address);
        self.has_new_holder |= earlier.is_none_or(|earlier| earlier.identity != *identity);
        let holder = Holder { address, identity: identity.clone(), request_kind, is_released: false };
        self.changes.push(holder.clone());
        self.reserved.push(holder);
    }

    /// Makes `identity` the holder of the reserved `address`, in place of the identity that ADD has stored.
    pub(crate) fn identify(&mut self, address: IpAddr, identity: &Identity) {
        let holder = self.reserved.iter().chain(&self.released).find(|holder| holder.address == address);
        let request_kind = holder.map_or(RequestKind::Named, |holder| holder.request_kind);
        self.reserve(address, identity, request_kind);
    }

    /// Marks an address as released by DEL, and remembers which container had it.
    ///
    /// Normally that container is already stored with the reserved address, and `identity` is ignored. `identity` is
    /// the fallback if no container is stored, for example because an older cnm version ran the ADD.
    pub(crate) fn release(&mut self, address: Address, identity: &Identity) {
        let address = IpAddr::from(address);
        let holder = match self.remove(address) {
            Some(holder) if !holder.is_released => Holder { is_released: true, ..holder },
            _ => Holder { address, identity: identity.clone(), request_kind: RequestKind::Named, is_released: true },
        };
        self.changes.push(holder.clone());
        self.released.push(holder);
    }

    fn remove(&mut self, address: IpAddr) -> Option<Holder> {
        [&mut self.reserved, &mut self.released].into_iter().find_map(|holders| {
            let position = holders.iter().position(|holder| holder.address == address)?;
            Some(holders.remove(position))
        })
    }

    /// Saves the changes in the network's `.ips` file.
    pub(crate) fn write<F: FileSystem>(&self, store: &mut LockedStore<'_, F>) {
        let max_lines = self.released.len() + self.reserved.len() + MAX_OUTDATED_LINES;
        let can_append = self.line_count.is_some_and(|count| count + self.changes.len() <= max_lines);
        let durability = if self.has_new_holder { Durability::Synced } else { Durability::Volatile };
        let lines: String = self.changes.iter().map(Holder::to_string).collect();
        if !can_append || !store.append_holders(&lines, durability) {
            self.rewrite(store);
        }
    }

    /// Replaces the network's `.ips` file.
    pub(crate) fn rewrite<F: FileSystem>(&self, store: &mut LockedStore<'_, F>) {
        if self.is_incomplete {
            return;
        }
        // Ignore a write error: at worst, a restarted container gets a different address.
        let _unwritten = store.write_holders(&self.to_lines());
    }

    /// Returns the lines of all reserved addresses, and of the [`MAX_RELEASED`] most recently released ones.
    pub(crate) fn to_lines(&self) -> String {
        let released = &self.released[self.released.len().saturating_sub(MAX_RELEASED)..];
        released.iter().chain(&self.reserved).map(Holder::to_string).collect()
    }
}

/// Describes who has reserved an address, for an error message. A container's name is known only from the holders.
pub(crate) fn describe_holder<F: FileSystem>(store: &LockedStore<'_, F>, address: Address) -> String {
    let content = store.read_holders().unwrap_or_default();
    let holder = content.lines().rev().filter_map(Holder::parse).find(|holder| holder.address == IpAddr::from(address));
    // Compare the ids, because another program can reserve an address without changing its holder.
    let identity = holder.map(|holder| holder.identity).filter(|identity| store.is_reserved_for(address, &identity.id));
    store.describe_reservation(address, identity.map(|identity| identity.name).filter(|name| !name.is_empty()))
}
