//! The number of system calls must not depend on the number of reservations.

use std::fs;
use std::path::Path;

use crate::support::{OURS, call, conf, start};

/// Runs the plugin and returns its system calls, from opening the lock file on.
fn trace(verb: &str, container: &str, conf: &str) -> Vec<String> {
    assert!(Path::new("/usr/bin/strace").exists(), "strace is missing; install it with: apt-get install strace");
    let log = tempfile::NamedTempFile::new().expect("a file");
    let name = log.path().to_str().expect("text");
    let child = start(&["/usr/bin/strace", "-o", name, *OURS], verb, container, conf, "", false);
    let output = child.wait_with_output().expect("waited for");
    assert!(output.status.success(), "{verb}: {}", String::from_utf8_lossy(&output.stdout));
    let log = fs::read_to_string(log.path()).expect("text");
    let is_on_files = |line: &&str| {
        // Debug builds call fcntl(F_GETFD) before each close. The others print the result and end the process.
        let others = ["F_GETFD", "write(1,", "sigaltstack", "munmap", "exit_group", "+++"];
        !others.iter().any(|other| line.contains(other))
    };
    log.lines().skip_while(|line| !line.contains("/net/lock\"")).filter(is_on_files).map(String::from).collect()
}

/// Creates reservations without an index.
fn create_reservations(data: &Path, count: u32) {
    let directory = data.join("net");
    fs::create_dir(&directory).expect("made");
    for number in 0..count {
        let address = std::net::Ipv4Addr::from_bits(0x0a07_0002 + number);
        fs::write(directory.join(address.to_string()), format!("old{number}\r\neth0")).expect("written");
    }
}

/// Counts the system calls of the plugin. It must not list the directory, nor make more calls than `limit`.
fn count_calls(verb: &str, container: &str, conf: &str, limit: usize) -> usize {
    let calls = trace(verb, container, conf);
    let text = calls.join("\n");
    assert!(!text.contains("getdents"), "{verb} {container} lists the directory\n{text}");
    assert!(calls.len() <= limit, "{verb} {container}: {} calls\n{text}", calls.len());
    calls.len()
}

#[test]
fn add_and_del_make_the_same_calls_with_0_and_20000_reservations() {
    let mut costs = Vec::new();
    for count in [0, 20_000] {
        let data = tempfile::tempdir().expect("a directory");
        let conf = conf(data.path(), r#""subnet":"10.7.0.0/16""#);
        create_reservations(data.path(), count);
        // The first call creates the index.
        call(*OURS, "ADD", "first", &conf, "").expect("a free address");
        let steps =
            [("ADD", "new", 24), ("CHECK", "new", 12), ("DEL", "new", 20), ("DEL", "never", 12), ("STATUS", "", 14)];
        for (verb, container, limit) in steps {
            let conf = if verb == "STATUS" { conf.replace("1.0.0", "1.1.0") } else { conf.clone() };
            let cost = count_calls(verb, container, &conf, limit);
            costs.push((verb, count, cost));
        }
        // The next free address is thousands of addresses after the last one.
        fs::write(data.path().join("net/last_reserved_ip.0"), "10.7.0.2").expect("written");
        count_calls("ADD", "far", &conf, 32);
    }
    for verb in ["ADD", "DEL"] {
        let of = |count| costs.iter().find(|cost| cost.0 == verb && cost.1 == count).expect("measured").2;
        // An index with thousands of reservations has more pages.
        assert!(of(20_000) <= of(0) + 4, "{verb}: {costs:?}");
    }
}
