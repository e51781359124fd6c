//! ADD and DEL with an error at each system call, and killed at each system call.

use std::fs;
use std::path::Path;

use cni_protocol::AttachmentId;

use super::faulty_files::{Fault, FaultyFiles};
use super::{is_index_used, reservations, store};
use crate::allocate::{NextSearch, Preferences, allocate};
use crate::file_system::{FileSystem, HostFiles};
use crate::range::{RangeConf, RangeSet};
use crate::store::Store;

/// An upper bound for the number of system calls in one ADD or DEL.
const MAX_CALLS: usize = 200;

fn sets() -> Vec<RangeSet> {
    ["10.7.0.0/29", "fd00:7::/125"]
        .map(|subnet| {
            let conf = RangeConf { subnet: subnet.parse().expect("a subnet"), start: None, end: None, gateway: None };
            RangeSet::new(&[conf]).expect("a set")
        })
        .to_vec()
}

fn add<F: FileSystem>(store: &Store<F>, container: &str) -> Result<usize, cni_protocol::Error> {
    allocate(
        &mut store.lock()?,
        &sets(),
        &[],
        NextSearch::AfterRequested,
        &Preferences::default(),
        &AttachmentId::new("net", container, "eth0"),
    )
    .map(|ips| ips.len())
}

fn del<F: FileSystem>(store: &Store<F>, container: &str) -> Result<(), cni_protocol::Error> {
    let Some(mut store) = store.lock_existing()? else { return Ok(()) };
    let attachment = AttachmentId::new("net", container, "eth0");
    let owned = store.owned_by(&attachment)?;
    owned.with_ifname.into_iter().for_each(|address| store.release(address, &attachment));
    crate::combine(&store.errors)
}

/// What is in the network's directory before the fault.
#[derive(Debug, Clone, Copy)]
enum Before {
    /// The directory is missing.
    NoDirectory,
    /// Two containers, and an index.
    Index,
    /// Two containers, but no index.
    NoIndex,
    /// Two containers, incomplete files for the next addresses, and a `last_reserved_ip.0` whose content is longer than
    /// the next address.
    IncompleteFiles,
}

const ALL: [Before; 4] = [Before::NoDirectory, Before::Index, Before::NoIndex, Before::IncompleteFiles];

fn prepare(data: &Path, before: Before) {
    let store = store(data, HostFiles);
    let directory = &store.paths.directory;
    if matches!(before, Before::NoDirectory) {
        return;
    }
    add(&store, "one").expect("free");
    add(&store, "two").expect("free");
    match before {
        Before::NoDirectory | Before::Index => {}
        Before::NoIndex => fs::remove_file(&store.paths.index).expect("an index"),
        Before::IncompleteFiles => {
            fs::write(directory.join("10.7.0.4"), "").expect("written");
            fs::write(directory.join("fd00:7::4"), "\0\0\0").expect("written");
            fs::write(directory.join("last_reserved_ip.0"), "10.7.0.3 and some rubbish").expect("written");
        }
    }
}

/// Checks the directory after a fault: all files are complete, every address can be reserved, and the index is right or
/// not used.
fn assert_usable(data: &Path, context: &str) {
    for (name, content) in reservations(data) {
        let contents = ["one\r\neth0", "two\r\neth0", "new\r\neth0", "", "\0\0\0"];
        assert!(contents.contains(&content.as_str()), "{context}: {name} holds {content:?}");
    }
    is_index_used(data);
    let store = store(data, HostFiles);
    for container in ["one", "two", "new"] {
        del(&store, container).unwrap_or_else(|error| panic!("{context}: DEL {container}: {error}"));
    }
    for number in 0..5 {
        let added = add(&store, &format!("later{number}"));
        added.unwrap_or_else(|error| panic!("{context}: address {number} is not free: {error}"));
    }
    let error = add(&store, "surplus").expect_err(&format!("{context}: more addresses than there are"));
    assert!(error.to_string().contains("no IP addresses available"), "{context}: {error}");
    assert!(is_index_used(data), "{context}: the index is not used");
    assert_eq!(reservations(data).len(), 10, "{context}");
    assert!(!store.paths.temporary.exists(), "{context}: an unfinished file is left");
}

/// Runs `act` with a fault at its first system call, at its second, and so on until it makes no more calls. Does so for
/// each initial content of the directory.
fn at_every_call(verb: &str, fault: Fault, act: impl Fn(&Path, &Store<FaultyFiles>, &str)) {
    for before in ALL {
        for at in 0..=MAX_CALLS {
            assert!(at < MAX_CALLS, "too many calls");
            let data = tempfile::tempdir().expect("a directory");
            prepare(data.path(), before);
            let context = format!("{verb}, {before:?}, {fault:?} at call {at}");
            let store = store(data.path(), FaultyFiles::new(at, fault));
            act(data.path(), &store, &context);
            let has_failed = store.files.has_failed();
            assert_usable(data.path(), &context);
            if !has_failed {
                break;
            }
        }
    }
}

/// Counts the reservations with this content.
fn count_owned(data: &Path, expected: &str) -> usize {
    reservations(data).values().filter(|content| *content == expected).count()
}

#[test]
fn add_can_be_killed_at_every_call() {
    at_every_call("ADD", Fault::Kill, |_, store, _| {
        let _killed = add(store, "new");
    });
}

#[test]
fn del_can_be_killed_at_every_call() {
    at_every_call("DEL", Fault::Kill, |_, store, _| {
        let _killed = del(store, "one");
    });
}

#[test]
fn add_leaves_nothing_after_an_error_at_any_call() {
    const EIO: i32 = 5;
    const ENOSPC: i32 = 28;
    for errno in [EIO, ENOSPC] {
        at_every_call("ADD", Fault::Error(errno), |data, store, context| {
            let result = add(store, "new");
            assert_eq!(count_owned(data, "new\r\neth0"), result.unwrap_or(0), "{context}");
        });
    }
}

#[test]
fn del_can_be_repeated_after_an_error_at_any_call() {
    at_every_call("DEL", Fault::Error(5), |data, store, context| {
        let result = del(store, "one");
        let left = count_owned(data, "one\r\neth0");
        assert!(result.is_err() || left == 0, "{context}: success with {left} left");
    });
}
