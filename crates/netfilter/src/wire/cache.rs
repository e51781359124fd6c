//! Caches the lists of chains and set elements to save repeated netlink dumps. A list is valid until the generation
//! changes: the counter that nf_tables increases with every transaction.
//!
//! Only processes that handle many containers enable the cache. They must not list dynamic sets, because an element
//! that a packet adds does not change the generation.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use model::KernelError;

use crate::wire::object::Table;
use crate::wire::read::ListedChain;
use crate::wire::set::Element;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// The elements of a set, by its table and name.
pub(super) static ELEMENTS: Cache<(Table, &str), Element> = Cache::new();
/// The chains of a table, or of all tables.
pub(super) static CHAINS: Cache<Option<Table>, ListedChain> = Cache::new();
/// The names of the tasks that `Nft::once_per_generation` has run since the ruleset last changed.
pub(super) static TASKS: Cache<&str, ()> = Cache::new();

/// Makes each [`HostFirewall`](crate::HostFirewall) of this process reuse the lists of chains and set elements until
/// nf_tables changes. The process must use the firewall of only one network namespace.
pub fn cache_lists() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

pub(crate) fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

/// Cached lists of objects `T`, such as chains, by a key `K`, such as their table.
pub(crate) struct Cache<K, T>(Mutex<Vec<Entry<K, T>>>);

struct Entry<K, T> {
    key: K,
    generation: u32,
    objects: Arc<[T]>,
}

impl<K: PartialEq, T> Cache<K, T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Returns the cached list for `key`. Calls `list` if the cache has no entry from this `generation`.
    pub(crate) fn get(
        &self,
        key: K,
        generation: u32,
        list: impl FnOnce() -> Result<Vec<T>, KernelError>,
    ) -> Result<Arc<[T]>, KernelError> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|entry| entry.generation == generation);
        if let Some(entry) = entries.iter().find(|entry| entry.key == key) {
            return Ok(entry.objects.clone());
        }

        let objects: Arc<[T]> = list()?.into();
        entries.push(Entry { key, generation, objects: objects.clone() });
        Ok(objects)
    }
}
