use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use cnm_tests::Host;
use tokio::runtime::Builder;
use tokio::task::LocalSet;

use super::*;
use crate::testing::while_unreadable;

const NETWORKS: &str = "/run/cnm-dns/networks";
const NETWORK_FILE: &str = "/run/cnm-dns/networks/web";
const SANDBOX_FILE: &str = "/run/cnm-dns/sandboxes/tag";
/// The saved path of the container's network namespace: a link, because a mount point cannot be renamed.
const NETNS: &str = "/run/netns-link";
/// Everything that an update reads.
const PATHS: [&str; 5] = [NETWORKS, NETWORK_FILE, "/run/cnm-dns/sandboxes", SANDBOX_FILE, NETNS];

/// Runs a test with a resolver that has not read the files of the host's only container yet.
fn with_container(test: impl FnOnce(&mut Sandboxes) + Send) {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    host.run("ip address add 10.1.0.1/24 dev lo");
    host.write_file(NETWORK_FILE, "10.1.0.1\nc0ffee 10.1.0.2  db,tag\n");
    host.write_file(SANDBOX_FILE, format!("{} web {NETNS}\n", sandbox.id().1));
    let netns = sandbox.path();

    host.enter(|| {
        symlink(netns, NETNS).unwrap();
        let runtime = Builder::new_current_thread().enable_io().build().unwrap();
        LocalSet::new().block_on(&runtime, async {
            test(&mut Sandboxes::new(InheritedSockets::default(), tokio::sync::mpsc::unbounded_channel().0));
        });
    });
}

/// Whether the resolver has sockets in the sandbox and at the gateway.
fn serves_container(sandboxes: &Sandboxes) -> bool {
    sandboxes.served.values().any(|sandbox| !sandbox.listeners.is_empty()) && !sandboxes.gateways.is_empty()
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_sockets_stay_open_while_something_cannot_be_read() {
    with_container(|sandboxes| {
        assert_eq!(sandboxes.update_all(), [""; 0]);
        for path in PATHS {
            while_unreadable(Path::new(path), || {
                // The request fails for some of the paths.
                let _ = sandboxes.update("tag", None);
                sandboxes.update_all();
                sandboxes.close_abandoned();
                assert!(serves_container(sandboxes) && sandboxes.needs_retry(), "{path}");
            });

            assert_eq!(sandboxes.update_all(), [""; 0], "{path}");
            assert_eq!(sandboxes.check("tag", None).err(), None, "{path}");
            assert!(!sandboxes.needs_retry(), "{path}");
        }
    });
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_resolver_that_cannot_read_at_its_start_keeps_running_and_tries_again() {
    for path in PATHS {
        with_container(|sandboxes| {
            while_unreadable(Path::new(path), || {
                sandboxes.update_all();
                assert!(!sandboxes.are_unused() && sandboxes.needs_retry(), "{path}");
            });

            assert_eq!(sandboxes.update_all(), [""; 0], "{path}");
            assert!(serves_container(sandboxes) && !sandboxes.needs_retry(), "{path}");
        });
    }
}

#[test]
#[ignore = "needs namespaces: make test"]
fn as_root_a_deleted_namespace_is_reported_and_not_tried_again() {
    with_container(|sandboxes| {
        fs::write(SANDBOX_FILE, "1 web /run/netns/deleted\n").unwrap();
        assert_eq!(sandboxes.update_all(), ["the network namespace /run/netns/deleted does not exist any more"]);
        assert!(!sandboxes.needs_retry());
    });
}
