//! Tests of the harness `cnm_tests::cluster`.

mod clean_up;
mod cnm_only;
mod command;
mod faults;
mod underlay;

use std::fs::{self, File};

use cnm_tests::Namespace;

/// Returns the target of `/proc/<pid>/ns/net` for a namespace.
fn net_link(namespace: &Namespace) -> String {
    namespace.run("readlink /proc/self/ns/net").trim().to_owned()
}

/// Opens the network namespace of a process. As long as it is open, no other test gets a namespace for which
/// [`net_link`] is the same.
fn open_net(pid: &str) -> File {
    let path = format!("/proc/{pid}/ns/net");
    File::open(&path).unwrap_or_else(|error| panic!("open {path}: {error}"))
}

/// Returns the ids of the processes in a network namespace, given as by [`net_link`]. The namespace must be open.
fn processes_in(net: &str) -> Vec<String> {
    let entries = fs::read_dir("/proc").expect("a /proc").flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|pid| fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|link| link.as_os_str() == net)).collect()
}
