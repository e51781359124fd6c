//! Follows the `allowTo` that the plugin `firewall` has saved for each network.

mod rate_limit;
mod writer;

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;

use model::{KernelError, OwnerTag};
use netfilter::{ALLOW_LISTS_DIRECTORY, SavedLists};
use system::user_namespace::run_path;

use self::rate_limit::TokenBucket;
pub(crate) use self::writer::ListWriter;
use crate::networks::FileVersion;

/// A cache of the saved lists. Each use checks their directory, so a change applies to the next query.
#[derive(Debug)]
pub(crate) struct AllowLists {
    directory: PathBuf,
    host_bucket: Rc<TokenBucket>,
    cache: RefCell<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    directory_version: Option<FileVersion>,
    by_network: HashMap<String, Rc<[Rc<ListWriter>]>>,
    by_path: HashMap<PathBuf, (Option<FileVersion>, Rc<ListWriter>)>,
}

impl Default for AllowLists {
    fn default() -> Self {
        Self {
            directory: run_path(ALLOW_LISTS_DIRECTORY),
            host_bucket: TokenBucket::for_host().into(),
            cache: RefCell::default(),
        }
    }
}

impl AllowLists {
    /// Returns the lists of a network, usually one or none. `network` is its name, or the hash of a long name.
    pub(crate) fn of(&self, network: &str) -> Result<Rc<[Rc<ListWriter>]>, KernelError> {
        let mut cache = self.cache.borrow_mut();
        let version = FileVersion::of(&self.directory)?;
        if version != cache.directory_version || version.is_some_and(|version| version.is_recent) {
            cache.directory_version = version;
            cache.by_network.clear();
            cache.by_path.retain(|path, (version, _)| FileVersion::of(path) == Ok(*version));
        }
        if version.is_none() {
            return Ok(Rc::default());
        }
        if let Some(lists) = cache.by_network.get(network) {
            return Ok(Rc::clone(lists));
        }

        let hash = OwnerTag::network_hash(network);
        let mut paths = SavedLists::list_paths(&hash)?;
        if network.len() == hash.len() {
            paths.extend(SavedLists::list_paths(network)?);
        }
        let mut lists = Vec::new();
        for path in paths {
            let version = FileVersion::of(&path)?;
            if !cache.by_path.contains_key(&path)
                && let Some(saved) = SavedLists::read(&path)?
            {
                cache.by_path.insert(path.clone(), (version, ListWriter::new(network, saved, &self.host_bucket)));
            }
            lists.extend(cache.by_path.get(&path).map(|(_, list)| Rc::clone(list)));
        }
        Ok(Rc::clone(cache.by_network.entry(network.to_owned()).or_insert(lists.into())))
    }
}
