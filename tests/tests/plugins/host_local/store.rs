//! The files of reserved addresses. Their content must not change, because the reference plugin uses them, too.

use cnm_tests::{Conf, Host};

use crate::host_local::{STORE, add, call, pool};

#[test]
fn a_reservation_is_a_file_with_container_and_interface() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24").subnet("fd00:1:2::/64");
    let _ = add(&host, &conf, "c0ffee");
    for (name, content) in [
        ("10.1.2.2", "c0ffee\r\neth0"),
        ("fd00:1:2::2", "c0ffee\r\neth0"),
        ("last_reserved_ip.0", "10.1.2.2"),
        ("last_reserved_ip.1", "fd00:1:2::2"),
        ("lock", ""),
    ] {
        assert_eq!(host.read_file(&format!("{STORE}/{name}")).as_deref(), Some(content), "{name}");
    }
    let names = host.list_directory(STORE);
    assert_eq!(names, ["10.1.2.2", "fd00:1:2::2", "last_reserved_ip.0", "last_reserved_ip.1", "lock"]);
}

#[test]
fn data_dir_sets_the_directory() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24").ipam("dataDir", "/run/reservations");
    let _ = add(&host, &conf, "a");
    assert!(host.list_directory("/run/reservations/pool").contains(&"10.1.2.2".to_owned()));
    assert_eq!(host.list_directory("/var/lib/cni/networks"), Vec::<String>::new());
}

#[test]
fn del_releases_an_address_outside_the_current_ranges() {
    let host = Host::new();
    let _ = add(&host, &pool().subnet("10.1.2.0/24"), "a");
    call(&host, "DEL", &pool().subnet("10.9.0.0/24"), "a").succeeds_silently();
    assert_eq!(host.reserved_addresses("pool"), Vec::<String>::new());
}

#[test]
fn old_files_without_an_interface_are_accepted() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24");
    host.write_file(&format!("{STORE}/10.1.2.2"), "old");
    host.write_file(&format!("{STORE}/10.1.2.3"), "other");
    assert_eq!(add(&host, &conf, "new").ip().to_string(), "10.1.2.4");
    call(&host, "ADD", &conf, "old").fails().assert_contains(&["duplicate allocation"]);
    call(&host, "DEL", &conf, "old").succeeds_silently();
    assert_eq!(host.reserved_addresses("pool"), ["10.1.2.3", "10.1.2.4"]);
}

#[test]
fn an_invalid_last_reserved_ip_is_ignored() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24");
    host.write_file(&format!("{STORE}/last_reserved_ip.0"), "rubbish");
    assert_eq!(add(&host, &conf, "a").ip().to_string(), "10.1.2.2");
}

#[test]
fn del_is_idempotent() {
    let host = Host::new();
    let conf: Conf = pool().subnet("10.1.2.0/24");
    call(&host, "DEL", &conf, "unknown").succeeds_silently();
    let _ = add(&host, &conf, "a");
    call(&host, "DEL", &conf, "unknown").succeeds_silently();
    call(&host, "DEL", &conf, "a").succeeds_silently();
    call(&host, "DEL", &conf, "a").succeeds_silently();
}
