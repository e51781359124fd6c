//! Caches the lists of nftables chains, rules and set elements, to avoid repeated netlink dumps.
//!
//! A cached list is valid as long as the ruleset's generation stays the same.
//!
//! Only processes that handle many containers enable the cache. They must not list dynamic sets, because a packet can
//! add an element to such a set without changing the generation.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use model::KernelError;

use crate::wire::object::Table;
use crate::wire::read::{ListedChain, ListedRule};
use crate::wire::set::{Element, StoredKey};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// The cached elements of sets. The key is the set's table and name.
pub(super) static ELEMENTS: Cache<(Table, &str), Element> = Cache::new();
/// The cached keys of sets with ranges, by the set's table and name.
pub(super) static STORED_KEYS: Cache<(Table, &str), StoredKey> = Cache::new();
/// The cached lists of chains. The key is a table, or `None` for the chains of all tables.
pub(super) static CHAINS: Cache<Option<Table>, ListedChain> = Cache::new();
/// The cached rules of chains. The key is the chain's table and name.
pub(super) static RULES: Cache<(Table, &str), ListedRule> = Cache::new();
/// The tasks, such as deleting unused chains, that have run since the ruleset last changed. `Nft::once_per_generation`
/// skips these tasks.
///
/// This `Cache` is used as a set of task names: the names are the keys, and the cached lists are always empty.
pub(super) static TASKS: Cache<String, ()> = Cache::new();

/// Enables caching for this process: after a `HostFirewall` has read a list of nftables chains
/// or set elements, the list is reused until the ruleset changes.
///
/// The process must use the firewall of only one network namespace.
pub fn cache_lists() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

pub fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

/// Cached lists of objects `T`, such as chains, by a key `K`, such as their table.
pub struct Cache<K, T>(Mutex<Vec<Entry<K, T>>>);

struct Entry<K, T> {
    key: K,
    generation: u32,
    objects: Arc<[T]>,
}

impl<K: PartialEq, T> Cache<K, T> {
    #[expect(clippy::new_without_default, reason = "caches are statics")]
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Returns the cached list for `key`, or else calls `list` and caches the result. Lists that were cached at another
    /// `generation` are discarded.
    pub fn get(
        &self,
        key: K,
        generation: u32,
        list: impl FnOnce() -> Result<Vec<T>, KernelError>,
    ) -> Result<Arc<[T]>, KernelError> {
        if let Some(objects) = self.find(&key, generation) {
            return Ok(objects);
        }
        let objects: Arc<[T]> = list()?.into();
        self.insert(key, generation, objects.clone());
        Ok(objects)
    }

    pub(super) fn find(&self, key: &K, generation: u32) -> Option<Arc<[T]>> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|entry| entry.generation == generation);
        entries.iter().find(|entry| entry.key == *key).map(|entry| entry.objects.clone())
    }

    pub(super) fn insert(&self, key: K, generation: u32, objects: Arc<[T]>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Entry { key, generation, objects });
    }
}
