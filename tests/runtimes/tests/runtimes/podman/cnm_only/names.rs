//! Containers find each other by name: podman adds the plugin `dnsname` to its networks if it is installed.
//! Debian has the reference plugin of this name in a package of its own.

use std::net::Ipv4Addr;

use cnm_runtime_tests::{C_LIBRARIES, LOOKUP_VOLUME, Podman, install_lookup_programs};
use cnm_tests::Lan;

/// Returns what `nslookup` prints in a container.
#[track_caller]
fn resolve(podman: &Podman, container: &str, name: &str) -> String {
    podman.try_command(&format!("exec {container} nslookup {name}")).text()
}

#[test]
fn an_internal_network_leaves_the_hosts_server_to_a_container_of_the_default_network() {
    let podman = Podman::new();
    install_lookup_programs(&podman);
    let lan = Lan::new(&podman);
    let _server = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    podman.write_file("/etc/resolv.conf", "nameserver 10.1.2.1\n");
    let internal = r#"{"cniVersion": "0.4.0", "name": "back", "plugins": [
        {"type": "bridge", "bridge": "br-back", "isGateway": true, "internal": true,
         "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.7.0.0/24"}]]}},
        {"type": "dnsname", "domainName": "dns.podman", "capabilities": {"aliases": true}}]}"#;
    podman.write_file(&podman.file("net.d/back.conflist"), internal);

    for (name, networks, found) in [("both", "podman,back", "192.0.2.1"), ("inner", "back", "unknown")] {
        drop(podman.run_container(name, &format!("--network {networks} {LOOKUP_VOLUME}")));
        for library in C_LIBRARIES {
            let printed = podman.command(&format!("exec {name} /lookup/{library} www.example."));
            assert_eq!(printed, format!("www.example.={found}\n"), "{networks}, {library}");
        }
        podman.remove_container(name);
    }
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
