//! Tests that run the whole crate on real files. The submodules have the tests, and this file has their helpers.
//!
//! A network's directory has one *reservation* file for each reserved address. The *index* is a cache file beside the
//! directory, which saves reading all these files.

mod add_tests;
mod fault_tests;
mod faulty_files;
mod history_tests;
mod holder_tests;
mod release_tests;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use cni_protocol::json::Json;
use cni_protocol::{Command, Request, Version};

use crate::address::Address;
use crate::boot::Boot;
use crate::file_system::{FileSystem, HostFiles};
use crate::index::Index;
use crate::store::{Paths, Store};

/// A request with this configuration, for the interface eth0.
pub(crate) fn request(command: Command, container: &str, conf: &str) -> Request {
    let conf = Json::parse(conf.as_bytes()).expect("a configuration");
    let root = cni_protocol::json::Node::root(&conf);
    let network = root.text("name").expect("text").unwrap_or("net").to_owned();
    let version = root.text("cniVersion").expect("text").map(|text| Version::from_text(text).expect("known"));
    Request {
        command,
        container_id: container.into(),
        netns: None,
        ifname: "eth0".into(),
        args: String::new(),
        path: String::new(),
        netns_override: false,
        is_repair: false,
        stdin: Vec::new(),
        conf,
        network,
        version: version.unwrap_or(Version::NEWEST),
    }
}

/// Returns a STATUS request that asks for all problems, as `cnm status` sends it.
pub(crate) fn status_request(conf: &str) -> Request {
    let mut request = request(Command::Status, "", conf);
    request.conf.set(cni_protocol::ALL_PROBLEMS, true.into());
    request
}

/// The store of network `net`.
pub(crate) fn store<F: FileSystem>(data_dir: &Path, files: F) -> Store<F> {
    let paths = Paths::new(data_dir, "net").expect("a plain name");
    Store::new(files, paths, Boot::at(1_000_000_000_000_000_000))
}

/// Reads the reservation files of the network `net`. Returns a map from each file's name (the address) to its content.
pub(crate) fn reservations(data_dir: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let Ok(entries) = fs::read_dir(data_dir.join("net")) else { return found };
    for entry in entries {
        let entry = entry.expect("an entry");
        let name = entry.file_name().into_string().expect("text");
        if Address::from_file_name(&name).is_some() {
            found.insert(name, fs::read_to_string(entry.path()).expect("readable"));
        }
    }
    found
}

/// Whether the next plugin call would trust the index, the cache file that lists the reserved addresses of the network
/// `net`. If so, also asserts that the index matches the reservation files.
pub(crate) fn is_index_used(data_dir: &Path) -> bool {
    let store = store(data_dir, HostFiles);
    let Ok(directory) = store.files.stat(&store.paths.directory) else { return false };
    let index = Index::open(&store.files, &store.paths.index, &directory, &store.boot);
    let Some(mut index) = index else { return false };
    // Build a second index from the reservation files, for comparison. The closure keeps every reservation.
    let (mut rebuilt, errors) = store.retain(&mut |_, _| true).expect("readable");
    assert!(errors.is_empty(), "{errors:?}");
    let is_same = index.entries() == rebuilt.entries();
    // The saved index must match the reservation files, unless it has detected that it is damaged. It detects damage
    // only while it is being read, so `is_damaged` must be checked after the call of `entries` above.
    assert!(is_same || index.is_damaged, "the index differs from the files");
    !index.is_damaged
}
