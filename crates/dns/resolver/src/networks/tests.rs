use std::net::IpAddr;

use cnm_tests::{Host, eventually};
use nix::libc::ELOOP;
use resolver_client::RemoteEntry;

use super::*;
use crate::testing::while_unreadable;

/// Runs a test with the network `web`, which has no containers.
fn with_network(test: impl FnOnce(&Directory, &Networks) + Send) {
    Host::new().enter(|| {
        let directory = Directory::unlocked();
        directory.create().unwrap();
        fs::write(&directory.network_paths("web")[0], "10.1.0.1\n").unwrap();
        test(&directory, &Networks::new(Directory::unlocked()));
    });
}

fn db(host: u8, number: u8) -> RemoteEntry {
    let (host, addresses) = ([192, 0, 2, host].into(), vec![[10, 1, host, number].into()]);
    RemoteEntry {
        host,
        round_trip: Duration::ZERO,
        id: "one".into(),
        addresses,
        names: vec!["db".into()],
        readiness: model::Readiness::Ready,
    }
}

#[track_caller]
fn assert_db_has(networks: &Networks, numbers: &[u8]) {
    eventually(&format!("the addresses of db end in {numbers:?}"), || {
        let network = networks.get("web").unwrap().unwrap();
        let ips: Vec<IpAddr> = network.replicas("db").iter().map(|address| address.ip).collect();
        let last_bytes = ips.iter().map(|ip| model::address_bits(*ip) % 256);
        if last_bytes.eq(numbers.iter().copied().map(u128::from)) { Ok(()) } else { Err(format!("{ips:?}")) }
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_names_of_other_hosts_are_right_after_each_of_many_changes() {
    with_network(|directory, networks| {
        for number in 10..40 {
            directory.set_remote("web", &[db(2, number)], |_| false).unwrap();
            assert_db_has(networks, &[number]);
        }
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_deleted_files_and_directories_take_their_names_with_them() {
    with_network(|directory, networks| {
        directory.set_remote("web", &[db(2, 7), db(3, 7)], |_| false).unwrap();
        assert_db_has(networks, &[7, 7]);
        directory.set_remote("web", &[db(3, 7)], |_| false).unwrap();
        assert_db_has(networks, &[7]);
        directory.remove_remote_except([]).unwrap();
        assert_db_has(networks, &[]);
        directory.set_remote("web", &[db(2, 8)], |_| false).unwrap();
        assert_db_has(networks, &[8]);

        fs::remove_file(&directory.network_paths("web")[0]).unwrap();
        networks.expire();
        assert!(networks.watched.borrow().is_empty() && networks.get("web").unwrap().is_none());
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_change_does_not_read_the_files_of_other_hosts() {
    with_network(|directory, networks| {
        directory.set_remote("web", &[db(2, 7)], |_| false).unwrap();
        let file = fs::File::options().write(true).open(directory.hosts_of("web").join("10.1.2.0")).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_db_has(networks, &[7]);

        // Other content with the same version shows whether the file is read again.
        std::os::unix::fs::FileExt::write_at(&file, b"9", "@192.0.2.2/one 10.1.2.".len() as u64).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        directory.change_remote("web", &[], &[db(3, 8)]).unwrap();
        fs::write(&directory.network_paths("web")[0], "10.1.0.1\nc0ffee 10.1.2.1  db,tag\n").unwrap();
        assert_db_has(networks, &[1, 7, 8]);
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_names_stay_while_a_file_or_directory_cannot_be_read() {
    for path in ["networks", "networks/web", "domains/web", "hosts", "hosts/web", "hosts/web/10.1.2.0"] {
        with_network(|directory, networks| {
            let local_file = directory.networks().join("web");
            fs::write(directory.path().join("domains/web"), "lan\n").unwrap();
            directory.set_remote("web", &[db(2, 7)], |_| false).unwrap();
            assert_db_has(networks, &[7]);

            // These changes make the resolver read every file again.
            fs::write(&local_file, "10.1.0.1,10.1.0.2\n").unwrap();
            directory.change_remote("web", &[], &[db(3, 8)]).unwrap();
            while_unreadable(&directory.path().join(path), || {
                networks.expire();
                let network = networks.get("web").unwrap().unwrap();
                assert!(networks.has_failed(), "{path}");
                assert!(network.has_container_at([10, 1, 2, 7].into()), "{path}");
                assert_eq!(network.domain.as_deref(), Some("lan"), "{path}");
            });

            assert_db_has(networks, &[7, 8]);
            networks.expire();
            assert_eq!(networks.get("web").unwrap().unwrap().gateways.len(), 2, "{path}");
            assert!(!networks.has_failed(), "{path}");
        });
    }
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_network_whose_file_was_never_read_is_unknown_and_not_missing() {
    with_network(|directory, networks| {
        while_unreadable(&directory.networks().join("web"), || {
            assert_eq!(networks.get_all(&["web".to_owned()]).err().map(|error| error.errno), Some(ELOOP));
        });
        networks.expire();
        assert_eq!(networks.get_all(&["web".to_owned(), "deleted".to_owned()]).unwrap().len(), 1);
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_network_becomes_internal_although_its_new_file_cannot_be_read() {
    with_network(|directory, networks| {
        assert!(!networks.get("web").unwrap().unwrap().internal);
        let [regular_path, internal_path] = directory.network_paths("web");
        fs::create_dir(internal_path).unwrap();
        fs::remove_file(regular_path).unwrap();
        networks.expire();
        assert!(networks.get("web").unwrap().unwrap().internal);
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_reported_file_is_reloaded_at_once_and_unreported_files_follow() {
    with_network(|directory, networks| {
        let has = |number: u8| networks.get("web").unwrap().unwrap().has_container_at([10, 1, 2, number].into());
        let report = || networks.reload_host("web", OsStr::new("10.1.2.0"));
        assert_db_has(networks, &[]);
        for number in 10..40 {
            directory.set_remote("web", &[db(2, number)], |_| false).unwrap();
            report();
            assert!(has(number) && !has(number - 1), "{number}");
        }

        while_unreadable(&directory.hosts_of("web").join("10.1.2.0"), || {
            report();
            assert!(has(39) && networks.has_failed());
        });
        report();
        assert!(has(39) && !networks.has_failed());

        directory.set_remote("web", &[db(3, 8)], |_| false).unwrap();
        report();
        assert!(!has(39));
        assert_db_has(networks, &[8]);
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_reported_file_does_not_postpone_the_check_that_a_plugin_has_asked_for() {
    with_network(|directory, networks| {
        assert_db_has(networks, &[]);
        fs::write(&directory.network_paths("web")[0], "10.1.0.1\nc0ffee 10.1.2.1  db,tag\n").unwrap();
        networks.expire();
        directory.set_remote("web", &[db(2, 7)], |_| false).unwrap();
        networks.reload_host("web", OsStr::new("10.1.2.0"));
        assert_eq!(networks.get("web").unwrap().unwrap().replicas("db").len(), 2);
    });
}
