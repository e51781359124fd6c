//! Containers find each other by name: podman adds the plugin `dnsname` to its networks if it is installed.
//! Debian has the reference plugin of this name in a package of its own.

use cnm_runtime_tests::Podman;

/// Returns what `nslookup` prints in a container.
#[track_caller]
fn resolve(podman: &Podman, container: &str, name: &str) -> String {
    podman.try_command(&format!("exec {container} nslookup {name}")).text()
}

mod smoke {
    use super::*;

    mod real_root {
        use super::*;

        #[test]
        fn containers_of_a_created_network_find_each_other_by_name_and_alias() {
            let podman = Podman::new();
            podman.command("network create --subnet 10.89.31.0/24 web");
            drop(podman.run_container("a", "--network web --network-alias db"));
            drop(podman.run_container("b", "--network web"));
            let settings = podman.command("exec b cat /etc/resolv.conf");
            assert!(settings.contains("nameserver 127.0.0.11") && settings.contains("search dns.podman"), "{settings}");
            for name in ["a", "db", "a.dns.podman", "a.web"] {
                let answer = resolve(&podman, "b", name);
                assert!(answer.contains("10.89.31.2"), "{name}: {answer}");
            }
            podman.remove_container("a");
            let answer = resolve(&podman, "b", "a");
            assert!(!answer.contains("10.89.31.2"), "{answer}");
            podman.remove_container("b");
            podman.command("network rm web");
            podman.assert_no_processes(&[]);
        }
    }
}
