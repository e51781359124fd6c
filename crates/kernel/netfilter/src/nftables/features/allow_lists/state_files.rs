//! The files in [`ALLOW_LISTS_DIRECTORY`], which hold the values that were last applied to each network: its
//! allow-lists, and the other [keys that reach running containers](model::keys::live), such as `peers`.
//!
//! A repair uses them if it cannot read the network's file, and `cnm-resolver` reads `allowTo` from them. The files
//! outlive a flush of the firewall, and are deleted with the network's last container. `ID` is a [`ListsId`]:
//!
//! | file | content |
//! |---|---|
//! | `ID` | Both allow-lists. The first line has their hash, and the rest has them as JSON. |
//! | `ID.key.NAME` | The value of the key `NAME`, as JSON. |
//! | `ID.replaced` | The hashes of the lists that a repair or `cnm network update` has replaced, one in each line. |
//! | `ID.learned` | The addresses of the names in `allowTo`. The module `learned` writes this file. |

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_protocol::json::{Json, Node};
use model::keys::firewall::ALLOW_TO;
use model::{AllowList, AllowLists, KernelError, OwnerTag};
use system::file::{self, Access, Durability};
use system::lock::{lock_learned_addresses, lock_live_keys};
use system::user_namespace::run_path;

use super::ListsId;
use super::refusals::{self, Refusal, RefusalKind};

/// The directory with the values that were last applied to each network.
pub const ALLOW_LISTS_DIRECTORY: &str = "/run/cnm-allow-lists";
const REPLACED_SUFFIX: &str = ".replaced";
const KEY_SEPARATOR: &str = ".key.";

/// The key for the names of `allowTo`, which are apart from its other entries.
const NAMES_KEY: &str = "names";
const VERSION_KEY: &str = "version";
const REFUSALS_KEY: &str = "refusals";

/// The content of a network's file of allow-lists.
#[derive(Debug)]
pub struct SavedLists {
    pub(crate) id: ListsId,
    /// The lists that were applied.
    pub lists: AllowLists,
    /// The prefix of the names of the lists' nftables sets. It changes with the lists.
    pub(crate) version: String,
    /// The plugin's [`refusals::directory`]. The resolver lacks the environment to find it.
    refusals_directory: Option<PathBuf>,
}

impl SavedLists {
    /// Returns the files of allow-lists for a network's name. There can be several, because the networks of two
    /// runtimes may have the same name.
    pub fn list_paths(network_hash: &str) -> Result<Vec<PathBuf>, KernelError> {
        Ok(list_ids_by_hash(network_hash)?.iter().map(lists_path).collect())
    }

    /// Reads a file that [`Self::list_paths`] has returned. `None` if it is gone.
    pub fn read(path: &Path) -> Result<Option<Self>, KernelError> {
        Self::read_by_id(&ListsId(path.file_name().unwrap_or_default().to_string_lossy().into_owned()))
    }

    /// Saves the names of refused DNS queries for `cnm refused`.
    pub fn save_refused_names(&self, names: Vec<Refusal>) -> Result<(), KernelError> {
        let directory = self.refusals_directory.clone().unwrap_or_else(refusals::directory);
        refusals::save(&directory, self.id.network_hash(), RefusalKind::Name, names)
    }

    pub(crate) fn read_by_id(id: &ListsId) -> Result<Option<Self>, KernelError> {
        let Some(content) = read_lists(id)? else { return Ok(None) };
        let json = content.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default();
        Json::parse(json).and_then(|conf| Self::parse(id, &Node::root(&conf))).map(Some).map_err(|error| {
            let message = format!("{error}; delete the network's file there, and run `cnm repair`");
            KernelError::other(format!("read {ALLOW_LISTS_DIRECTORY}"), message)
        })
    }

    fn parse(id: &ListsId, conf: &Node<'_>) -> Result<Self, Error> {
        let mut lists = AllowLists::read(conf)?;
        if let (Some(list), Some(names)) = (&mut lists.to, conf.text(NAMES_KEY)?) {
            list.0.extend(AllowList::parse_option(ALLOW_TO.name, names)?.0);
        }
        let version = conf.text(VERSION_KEY)?.unwrap_or_default().to_owned();
        Ok(Self { id: id.clone(), lists, version, refusals_directory: conf.text(REFUSALS_KEY)?.map(PathBuf::from) })
    }
}

pub(crate) fn lists_path(id: &ListsId) -> PathBuf {
    run_path(ALLOW_LISTS_DIRECTORY).join(&id.0)
}

/// Returns the lists that were last applied to a network.
pub fn applied_allow_lists(network: &str, bridge: Option<&str>) -> Result<Option<AllowLists>, KernelError> {
    Ok(SavedLists::read_by_id(&ListsId::new(network, bridge))?.map(|saved| saved.lists))
}

/// Returns the value that was last applied for a key other than the lists. `null` means that the key was unset.
/// `None` means that no value is saved, as for a key that was never set.
pub fn applied_value(network: &str, bridge: Option<&str>, key: &str) -> Result<Option<Json>, KernelError> {
    let content = read_file(&key_path(network, bridge, key))?;
    // A damaged file counts as `false`, which opens nothing.
    Ok(content.map(|content| Json::parse(&content).unwrap_or(Json::Bool(false))))
}

/// Saves the value of a key other than the lists. Saves nothing for a key that was never set.
pub fn save_applied_value(
    network: &str,
    bridge: Option<&str>,
    key: &str,
    value: Option<&Json>,
) -> Result<(), KernelError> {
    match applied_value(network, bridge, key) {
        Ok(None) if value.is_none() => return Ok(()),
        Ok(Some(saved)) if saved == *value.unwrap_or(&Json::Null) => return Ok(()),
        _ => {}
    }
    let value = value.unwrap_or(&Json::Null);
    let _lock = lock_live_keys(network)?;
    write_file(&key_path(network, bridge, key), &value.to_string())
}

fn key_path(network: &str, bridge: Option<&str>, key: &str) -> PathBuf {
    run_path(ALLOW_LISTS_DIRECTORY).join(format!("{}{KEY_SEPARATOR}{key}", ListsId::new(network, bridge).0))
}

fn format_lists(lists: &AllowLists, version: &str) -> String {
    let mut conf = Json::Object(Vec::new());
    let mut without_names = lists.clone();
    if let Some(list) = &mut without_names.to {
        let names = list.0.split_off(list.0.len() - list.names().len());
        if !names.is_empty() {
            conf.set(NAMES_KEY, Json::String(AllowList(names).to_strings().join(",")));
        }
    }
    without_names.write(&mut conf);
    conf.set(VERSION_KEY, Json::String(version.to_owned()));
    conf.set(REFUSALS_KEY, Json::String(refusals::directory().display().to_string()));
    format!("{}\n{conf}\n", lists.hash())
}

/// Whether a network's file has the lists with this [`AllowLists::hash`].
pub(crate) fn has_hash(id: &ListsId, hash: &str) -> Result<bool, KernelError> {
    Ok(read_lists(id)?.is_some_and(|content| content.starts_with(hash.as_bytes())))
}

/// Notes that a network's saved lists are outdated, unless they are `new`. The caller holds the host lock exclusively.
pub(crate) fn mark_replaced(id: &ListsId, new: &AllowLists) -> Result<(), KernelError> {
    let content = read_lists(id)?.unwrap_or_default();
    let Some(old_hash) = String::from_utf8_lossy(&content).lines().next().map(str::to_owned) else { return Ok(()) };
    let mut hashes = read_replaced(id)?;
    if old_hash == new.hash() || !hashes.insert(old_hash) {
        return Ok(());
    }

    write_file(&replaced_path(id), &Vec::from_iter(hashes).join("\n"))
}

/// Returns a network's saved lists, if they have replaced `outdated`, which has an entry that they lack.
pub(crate) fn find_narrowed(id: &ListsId, outdated: &AllowLists) -> Result<Option<AllowLists>, KernelError> {
    if !read_replaced(id)?.contains(&outdated.hash()) {
        return Ok(None);
    }
    let Some(SavedLists { lists, .. }) = SavedLists::read_by_id(id)? else { return Ok(None) };
    let is_narrowed = [(&lists.to, &outdated.to), (&lists.from, &outdated.from)].into_iter().any(|pair| match pair {
        (Some(saved), Some(outdated)) => outdated.0.iter().any(|entry| saved.0.binary_search(entry).is_err()),
        (saved, _) => saved.is_some(),
    });
    Ok(is_narrowed.then_some(lists))
}

fn replaced_path(id: &ListsId) -> PathBuf {
    run_path(ALLOW_LISTS_DIRECTORY).join(format!("{}{REPLACED_SUFFIX}", id.0))
}

fn read_replaced(id: &ListsId) -> Result<BTreeSet<String>, KernelError> {
    let content = read_file(&replaced_path(id))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&content).lines().map(str::to_owned).collect())
}

/// Returns the bytes of a network's file of allow-lists. `None` if it does not exist.
pub(crate) fn read_lists(id: &ListsId) -> Result<Option<Vec<u8>>, KernelError> {
    read_file(&lists_path(id))
}

pub(super) fn read_file(path: &Path) -> Result<Option<Vec<u8>>, KernelError> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        content => content.map(Some).map_err(|error| KernelError::io(format!("read {}", path.display()), &error)),
    }
}

fn write_file(path: &Path, content: &str) -> Result<(), KernelError> {
    file::replace(path, &path.with_added_extension("new"), content.as_bytes(), Access::Public, Durability::Volatile)
        .map_err(|error| KernelError::io(format!("write {}", path.display()), &error))
}

/// Saves a network's lists. The caller holds the host lock exclusively.
pub(crate) fn write_lists(id: &ListsId, lists: &AllowLists, version: &str) -> Result<(), KernelError> {
    let content = format_lists(lists, version);
    // A repair must work without free space.
    if read_lists(id)?.is_some_and(|old| old == content.as_bytes()) {
        return Ok(());
    }
    write_file(&lists_path(id), &content)
}

/// Returns the ids of a network's lists that have a file.
pub(crate) fn list_ids(network: &str) -> Result<BTreeSet<ListsId>, KernelError> {
    list_ids_by_hash(&OwnerTag::network_hash(network))
}

/// Like [`list_ids`], for the networks whose hashes begin with `hash`.
pub(super) fn list_ids_by_hash(hash: &str) -> Result<BTreeSet<ListsId>, KernelError> {
    let directory = run_path(ALLOW_LISTS_DIRECTORY);
    let io = |error| KernelError::io(format!("read {}", directory.display()), &error);
    let mut ids = BTreeSet::new();
    for name in file::file_names(&directory).map_err(io)?.iter().filter(|name| name.starts_with(hash)) {
        // An id has one dot, and the suffix begins at the second.
        ids.insert(ListsId(Vec::from_iter(name.split('.').take(2)).join(".")));
    }
    Ok(ids)
}

/// Deletes the files whose names begin with `prefix`, which is a [`ListsId`] or the hash of a network's name.
pub(crate) fn delete(prefix: &str) -> Result<(), KernelError> {
    delete_selected(prefix, |_| true)
}

/// Deletes the files of a network's lists, and keeps the files of its other keys.
pub(crate) fn delete_lists(id: &ListsId) -> Result<(), KernelError> {
    delete_selected(&id.0, |name| !name.contains(KEY_SEPARATOR))
}

fn delete_selected(prefix: &str, select: impl Fn(&str) -> bool) -> Result<(), KernelError> {
    let directory = run_path(ALLOW_LISTS_DIRECTORY);
    let io = |error| KernelError::io(format!("clean up {}", directory.display()), &error);
    if list_ids_by_hash(prefix)?.is_empty() {
        return Ok(());
    }
    let _lock = lock_learned_addresses(ListsId(prefix.to_owned()).network_hash())?;
    for name in file::file_names(&directory).map_err(io)?.iter().filter(|name| name.starts_with(prefix) && select(name))
    {
        file::remove(&directory.join(name)).map_err(io)?;
    }
    Ok(())
}
