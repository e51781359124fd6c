//! DEL, CHECK, GC and STATUS, and unusual files in the directory.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime};

use cni_protocol::{AttachmentId, Code, Command, Error, Plugin};

use super::add_tests::{DUAL, V4, add, addresses, conf, del};
use super::{request, reservations};
use crate::{BROKEN_STORE, DRIFT, DUPLICATE, HostLocal};

fn check(container: &str, conf: &str) -> Result<(), Error> {
    HostLocal.check(&request(Command::Check, container, conf))
}

fn status(conf: &str) -> Result<(), Error> {
    HostLocal.status(&super::status_request(conf))
}

fn attachment(container: &str, ifname: &str) -> AttachmentId {
    AttachmentId::new("net", container, ifname)
}

/// Backdates a reservation to before the boot. As after a real boot, the existing index is not used.
fn make_older_than_boot(data: &Path, name: &str) {
    let before = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    let file = File::options().write(true).open(data.join("net").join(name)).expect("a reservation");
    file.set_modified(before).expect("works");
    let _gone_already = fs::remove_file(data.join(".net.idx"));
}

#[test]
fn reservations_without_an_interface_name_are_found() {
    let data = tempfile::tempdir().expect("a directory");
    let conf = conf(data.path(), V4, "");
    fs::create_dir(data.path().join("net")).expect("made");
    fs::write(data.path().join("net/10.7.0.3"), "old\n").expect("written");
    check("old", &conf).expect("found by its id alone");
    assert_eq!(add("old", &conf).expect_err("has one").code, DUPLICATE);
    // If there is a reservation for id and interface, only that is released.
    fs::write(data.path().join("net/10.7.0.4"), "old\r\neth0").expect("written");
    del("old", &conf).expect("works");
    assert_eq!(reservations(data.path()).into_keys().collect::<Vec<_>>(), ["10.7.0.3"]);
    del("old", &conf).expect("works");
    assert!(reservations(data.path()).is_empty());
}

#[test]
fn del_releases_addresses_outside_the_ranges() {
    let data = tempfile::tempdir().expect("a directory");
    add("a", &conf(data.path(), DUAL, "")).expect("a free address");
    add("b", &conf(data.path(), DUAL, "")).expect("a free address");
    del("a", &conf(data.path(), r#""subnet":"192.0.2.0/24""#, "")).expect("works");
    del("b", &conf(data.path(), r#""subnet":"nonsense""#, "")).expect("works");
    assert!(reservations(data.path()).is_empty());
}

#[test]
fn only_add_creates_the_directory() {
    let data = tempfile::tempdir().expect("a directory");
    let conf = conf(data.path(), V4, "");
    del("a", &conf).expect("absent is success");
    let error = check("a", &conf).expect_err("absent");
    assert_eq!(error.msg, "host-local: Failed to find address added by container a");
    assert_eq!(error.code, DRIFT);
    HostLocal.gc(&request(Command::Gc, "", &conf), &[]).expect("nothing to do");
    status(&conf).expect("will be made");
    assert_eq!(fs::read_dir(data.path()).expect("there").count(), 0);
}

#[test]
fn check_finds_addresses_that_are_not_reserved() {
    let data = tempfile::tempdir().expect("a directory");
    add("a", &conf(data.path(), DUAL, "")).expect("a free address");
    let prev = |addresses: &str| format!(r#","prevResult":{{"cniVersion":"1.1.0","ips":[{addresses}]}}"#);
    let right = prev(r#"{"address":"10.7.0.2/29"},{"address":"fd00:7::2/64"},{"address":"192.0.2.1/24"}"#);
    check("a", &conf(data.path(), DUAL, &right)).expect("all reserved, and one of another plugin");
    check("a", &conf(data.path(), DUAL, "")).expect("prevResult is optional");
    let wrong = prev(r#"{"address":"10.7.0.3/29"}"#);
    let error = check("a", &conf(data.path(), DUAL, &wrong)).expect_err("another address");
    assert_eq!(error.msg, "host-local: Failed to find address added by container a");
    assert!(error.details.contains("10.7.0.3"), "{error}");
    fs::remove_file(data.path().join("net/fd00:7::2")).expect("there");
    let error = check("a", &conf(data.path(), DUAL, &right)).expect_err("half of it is gone");
    assert!(error.to_string().contains("fd00:7::2 (from prevResult) is not reserved"), "{error}");
}

#[test]
fn gc_keeps_valid_attachments_and_notes() {
    let data = tempfile::tempdir().expect("a directory");
    let conf = conf(data.path(), r#""subnet":"10.7.0.0/24""#, "");
    for id in ["a", "b", "c"] {
        add(id, &conf).expect("a free address");
    }
    let file = |name: &str| data.path().join("net").join(name);
    fs::write(file("10.7.0.50"), "legacy").expect("written");
    fs::write(file("10.7.0.51"), "gone").expect("written");
    fs::write(file("10.7.0.52"), "").expect("written");
    fs::write(file("10.7.0.53"), "the router of the lab").expect("written");
    fs::write(file("notes.txt"), "a\r\neth0").expect("written");
    fs::write(file(".new"), "unfinished").expect("written");
    let valid = [attachment("a", "eth0"), attachment("b", "eth1"), attachment("legacy", "net7")];
    HostLocal.gc(&request(Command::Gc, "", &conf), &valid).expect("all removable");
    let left: Vec<String> = reservations(data.path()).into_keys().collect();
    assert_eq!(left, ["10.7.0.2", "10.7.0.50", "10.7.0.53"]);
    assert!(file("notes.txt").exists() && file("lock").exists() && !file(".new").exists());
    HostLocal.gc(&request(Command::Gc, "", &conf), &[]).expect("all removable");
    assert_eq!(reservations(data.path()).into_keys().collect::<Vec<_>>(), ["10.7.0.53"]);
}

/// After a power failure, a container gets its static address again, whether the runtime keeps its id or not.
#[test]
fn reservations_from_before_the_boot_are_free_at_once() {
    for id in ["a", "new"] {
        let data = tempfile::tempdir().expect("a directory");
        let static_address = conf(data.path(), DUAL, r#","runtimeConfig":{"ips":["10.7.0.2"]}"#);
        add("a", &static_address).expect("a free address");
        add("b", &conf(data.path(), DUAL, "")).expect("a free address");
        for old in ["10.7.0.2", "fd00:7::2"] {
            make_older_than_boot(data.path(), old);
        }
        assert_eq!(addresses(&add(id, &static_address)), ["10.7.0.2/29", "fd00:7::4/64"]);
        let left: Vec<String> = reservations(data.path()).into_keys().collect();
        assert_eq!(left, ["10.7.0.2", "10.7.0.3", "fd00:7::3", "fd00:7::4"], "b was added after the boot");
    }
}

/// A single word is the id of a container whose reservation is from the reference plugin 0.7, or a note.
#[test]
fn a_single_word_from_before_the_boot_reserves_an_address_until_no_other_is_free() {
    let data = tempfile::tempdir().expect("a directory");
    let conf = conf(data.path(), V4, "");
    add("a", &conf).expect("a free address");
    for old in ["10.7.0.3", "10.7.0.5"] {
        fs::write(data.path().join("net").join(old), "reserved").expect("written");
        make_older_than_boot(data.path(), old);
    }
    assert_eq!(addresses(&add("b", &conf)), ["10.7.0.4/29"]);
    assert_eq!(addresses(&add("c", &conf)), ["10.7.0.6/29"]);
    status(&conf).expect("ADD can release them");
    assert_eq!(addresses(&add("d", &conf)), ["10.7.0.3/29"]);
    assert_eq!(addresses(&add("e", &conf)), ["10.7.0.5/29"]);
    assert_eq!(add("f", &conf).expect_err("none is old").code, Code::TryAgain);
    assert_eq!(status(&conf).expect_err("full").code, Code::NotAvailable);
}

#[test]
fn an_administrators_note_is_never_released() {
    let data = tempfile::tempdir().expect("a directory");
    let conf = conf(data.path(), V4, "");
    for id in ["a", "b", "c", "d"] {
        add(id, &conf).expect("a free address");
    }
    fs::write(data.path().join("net/10.7.0.6"), "the router of the lab").expect("written");
    make_older_than_boot(data.path(), "10.7.0.6");
    assert_eq!(add("e", &conf).expect_err("full").code, Code::TryAgain);
    assert_eq!(status(&conf).expect_err("full, and nothing to reclaim").code, Code::NotAvailable);
    assert_eq!(reservations(data.path()).len(), 5);
}

#[test]
fn status_fails_if_add_would_fail() {
    let data = tempfile::tempdir().expect("a directory");
    let conf_v4 = conf(data.path(), V4, "");
    for id in ["a", "b", "c", "d", "e"] {
        status(&conf_v4).expect("a free address");
        add(id, &conf_v4).expect("a free address");
    }
    for index in ["with index", "without index"] {
        let error = status(&conf_v4).expect_err(index);
        assert_eq!(error.code, Code::NotAvailable, "{index}");
        assert_eq!(error.msg, "no IP addresses available in range set: 10.7.0.1-10.7.0.6", "{index}");
        let _gone_already = fs::remove_file(data.path().join(".net.idx"));
    }
    fs::write(data.path().join("net/10.7.0.4"), "").expect("written");
    status(&conf_v4).expect("an empty file does not reserve the address");
    let gateway_only = r#""subnet":"10.7.0.0/24","rangeStart":"10.7.0.1","rangeEnd":"10.7.0.1""#;
    let error = status(&conf(data.path(), gateway_only, "")).unwrap_err();
    assert!(error.to_string().contains("no IP addresses available"), "{error}");
    let error = add("z", &conf(data.path(), gateway_only, "")).unwrap_err();
    assert!(error.to_string().contains("no IP addresses available"), "{error}");
    let file = data.path().join("file");
    fs::write(&file, "").expect("written");
    let error = status(&conf(&file, V4, "")).expect_err("not a directory");
    assert_eq!(error.code, Code::NotAvailable);
    assert!(error.msg.contains("not a directory"), "{error}");
    let error = status(&conf(data.path(), r#""subnet":"10.9.0.0/24","resolvConf":"/nonexistent""#, ""))
        .expect_err("no resolvers");
    assert!(error.to_string().contains("read resolvConf /nonexistent"), "{error}");
}

#[test]
fn a_file_instead_of_the_directory_has_its_own_error_code() {
    let data = tempfile::tempdir().expect("a directory");
    fs::write(data.path().join("net"), "a file").expect("written");
    let conf = conf(data.path(), V4, "");
    let error = add("a", &conf).expect_err("a file");
    assert_eq!(error.code, BROKEN_STORE, "{error}");
    assert_eq!(del("a", &conf).expect_err("a file").code, BROKEN_STORE);
}

#[test]
fn directories_sockets_and_large_files_reserve_their_address() {
    let data = tempfile::tempdir().expect("a directory");
    let conf = conf(data.path(), V4, "");
    let directory = data.path().join("net");
    fs::create_dir_all(directory.join("10.7.0.2")).expect("made");
    let _socket = std::os::unix::net::UnixListener::bind(directory.join("10.7.0.3")).expect("bound");
    std::os::unix::fs::symlink("/nonexistent", directory.join("10.7.0.4")).expect("made");
    fs::write(directory.join("10.7.0.5"), "x".repeat(100_000)).expect("written");
    let fifo = directory.join("10.7.0.6");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).expect("made");
    // The symbolic link leads nowhere, and the FIFO is empty.
    assert_eq!(addresses(&add("a", &conf)), ["10.7.0.4/29"]);
    assert_eq!(addresses(&add("b", &conf)), ["10.7.0.6/29"]);
    assert_eq!(add("c", &conf).expect_err("full").code, Code::TryAgain);
    del("a", &conf).expect("works");
    assert_eq!(addresses(&add("c", &conf)), ["10.7.0.4/29"]);
}

#[test]
fn del_releases_all_addresses_of_a_container() {
    let data = tempfile::tempdir().expect("a directory");
    for number in 10..60 {
        let rest = format!(r#","runtimeConfig":{{"ips":["10.7.0.{number}"]}}"#);
        add("a", &conf(data.path(), r#""subnet":"10.7.0.0/24""#, &rest)).expect("free");
    }
    let conf = conf(data.path(), r#""subnet":"10.7.0.0/24""#, "");
    add("b", &conf).expect("a free address");
    assert_eq!(add("a", &conf).expect_err("has fifty").code, DUPLICATE);
    del("a", &conf).expect("works");
    assert_eq!(reservations(data.path()).into_keys().collect::<Vec<_>>(), ["10.7.0.60"]);
}

#[test]
fn status_needs_no_ranges_if_the_runtime_passes_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let conf = |keys: &str| format!(r#"{{{keys}"ipam":{{"dataDir":{:?}}}}}"#, directory.path());
    HostLocal.status(&super::status_request(&conf(r#""capabilities":{"ipRanges":true},"#))).expect("they come later");
    let error = HostLocal.status(&super::status_request(&conf(""))).expect_err("no ranges");
    assert!(error.to_string().contains("no IP ranges specified"), "{error}");
}
