//! Finds the allow-lists that were last applied to each network. Their files outlive a flush of the firewall.
//!
//! A repair uses them if it cannot read the network's file, and `cnm-resolver` learns of `allowTo=none` from them.
//! A file's first line has the lists' hash, and the rest has the lists as JSON.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;

use cni_protocol::json::{Json, Node};
use model::{AllowLists, KernelError, OwnerTag};
use nf_tables::definition::INET;
use nf_tables::wire::{Element, Key, Nft, Request};
use system::file::{self, Access, Durability};
use system::user_namespace::run_path;

use super::{INTERFACES, ListsId};

/// The directory with the allow-lists that were last applied to each network.
pub const ALLOW_LISTS_DIRECTORY: &str = "/run/cnm-allow-lists";
/// The end of the name of an empty file which says that `allowTo` is `none`.
const NO_WAY_OUT: &str = ".none";
/// The end of the name of a file that is being written.
const TEMPORARY: &str = ".new";

/// Returns the lists that were last applied to a network.
pub fn applied_allow_lists(network: &str, bridge: Option<&str>) -> Result<Option<AllowLists>, KernelError> {
    let Some(content) = read(&ListsId::new(network, bridge))? else { return Ok(None) };
    let json = content.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default();
    let lists = Json::parse(json).and_then(|conf| AllowLists::read(&Node::root(&conf)));
    lists.map(Some).map_err(|error| {
        let message = format!("{error}; delete the network's file there, and run `cnm repair`");
        KernelError::other(format!("read {ALLOW_LISTS_DIRECTORY}"), message)
    })
}

/// Whether a network has a file or rules for allow-lists.
pub fn has_allow_lists(network: &str, bridge: Option<&str>) -> Result<bool, KernelError> {
    // A host that has never had lists may not use nftables at all.
    if !run_path(ALLOW_LISTS_DIRECTORY).exists() {
        return Ok(false);
    }
    let id = ListsId::new(network, bridge);
    Ok(read(&id)?.is_some() || exists_in_kernel(Request::Chain(INET, &id.name("sources")))?)
}

/// Whether the kernel applies any allow-lists to the host's interface `name`.
pub fn is_interface_restricted(name: &str) -> Result<bool, KernelError> {
    exists_in_kernel(Request::Element(&Element::new(&INTERFACES, Key::default().ifname(name))))
}

fn exists_in_kernel(request: Request<'_>) -> Result<bool, KernelError> {
    let (_, view) = Nft::open(&[request])?;
    Ok(view.replies[0].exists())
}

/// Whether `allowTo=none` applies to a network, or that is unknown. `network` is its name, or the hash of a long name.
#[must_use]
pub fn may_have_no_way_out(network: &str) -> bool {
    let Ok(names) = file::file_names(&run_path(ALLOW_LISTS_DIRECTORY)) else { return true };
    let mut hashes = names.iter().filter_map(|name| name.strip_suffix(NO_WAY_OUT)?.split('.').next());
    hashes.any(|hash| hash == network || hash == OwnerTag::network_hash(network))
}

/// Returns the content of the file for `lists`.
fn format(lists: &AllowLists) -> String {
    let mut conf = Json::Object(Vec::new());
    lists.write(&mut conf);
    format!("{}\n{conf}\n", lists.hash())
}

/// Whether a network's file has the lists with this [`AllowLists::hash`].
pub(crate) fn has_hash(id: &ListsId, hash: &str) -> Result<bool, KernelError> {
    Ok(read(id)?.is_some_and(|content| content.starts_with(hash.as_bytes())))
}

pub(crate) fn read(id: &ListsId) -> Result<Option<Vec<u8>>, KernelError> {
    let path = run_path(ALLOW_LISTS_DIRECTORY).join(&id.0);
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        content => content.map(Some).map_err(|error| KernelError::io(format!("read {}", path.display()), &error)),
    }
}

/// Saves a network's lists. The caller holds the host lock exclusively.
pub(crate) fn write(id: &ListsId, lists: &AllowLists) -> Result<(), KernelError> {
    let directory = run_path(ALLOW_LISTS_DIRECTORY);
    let path = |suffix: &str| directory.join(format!("{}{suffix}", id.0));
    let io = |error| KernelError::io(format!("write {}", path("").display()), &error);
    file::replace(&path(""), &path(TEMPORARY), format(lists).as_bytes(), Access::Public, Durability::Volatile)
        .map_err(io)?;
    if lists.has_no_way_out() { fs::write(path(NO_WAY_OUT), "") } else { file::remove(&path(NO_WAY_OUT)) }.map_err(io)
}

/// Returns the ids of a network's lists that have a file.
pub(crate) fn list_ids(network: &str) -> Result<BTreeSet<ListsId>, KernelError> {
    let directory = run_path(ALLOW_LISTS_DIRECTORY);
    let io = |error| KernelError::io(format!("read {}", directory.display()), &error);
    let hash = OwnerTag::network_hash(network);
    let mut ids = BTreeSet::new();
    for name in file::file_names(&directory).map_err(io)?.iter().filter(|name| name.starts_with(&hash)) {
        ids.insert(ListsId(name.trim_end_matches(NO_WAY_OUT).trim_end_matches(TEMPORARY).to_owned()));
    }
    Ok(ids)
}

/// Deletes the files whose names begin with `prefix`, which is a [`ListsId`] or the hash of a network's name.
pub(crate) fn delete(prefix: &str) -> Result<(), KernelError> {
    let directory = run_path(ALLOW_LISTS_DIRECTORY);
    let io = |error| KernelError::io(format!("clean up {}", directory.display()), &error);
    for name in file::file_names(&directory).map_err(io)?.iter().filter(|name| name.starts_with(prefix)) {
        file::remove(&directory.join(name)).map_err(io)?;
    }
    Ok(())
}
