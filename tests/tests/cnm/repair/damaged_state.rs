//! State files after a power failure, and a full disk.

use cnm_tests::{Conf, Sandbox};

use crate::repair::connect;
use crate::test_host::{TestHost, has_link};

/// Connects two containers that have every kind of state file: addresses, DNS names, tuning values and saved results.
fn two_containers(host: &TestHost) -> [Sandbox; 2] {
    host.cnm("network create --subnet 10.80.0.0/24 web");
    let conflist = host.read_file("/run/conf/zz-web.conflist").unwrap();
    let mut conflist: serde_json::Value = serde_json::from_str(&conflist).unwrap();
    conflist["plugins"].as_array_mut().unwrap().push(serde_json::json!({"type": "tuning", "mtu": 1400}));
    host.write_file("/run/conf/zz-web.conflist", conflist.to_string());
    [connect(host, "one", 8080), connect(host, "two", 8081)]
}

#[test]
fn no_damaged_file_blocks_the_removal_of_a_network() {
    for content in [&b""[..], b"\0\0\0\0", b"{\"half\": \xff"] {
        let host = TestHost::new();
        let _outside = host.outside();
        let containers = two_containers(&host);
        let files = host.run("find /var/lib/cni /run -type f -size +0 ! -path /run/conf/* ! -path /run/netns/*");
        assert!(files.lines().count() >= 9, "{files}");
        files.lines().for_each(|file| host.write_file(file, content));

        let warnings = host.cnm_warnings("network rm --force web");
        assert!(warnings.contains("/var/lib/cni/results/web-"), "{warnings}");
        assert!(!containers.iter().any(|container| has_link(container, "eth0")));
        assert_eq!(host.ruleset().mentions("10.80.0."), Vec::<String>::new());

        host.run("find /var/lib/cni/results -type f -exec touch -d yesterday {} +");
        host.cnm("prune");
        assert_eq!(host.saved_results().is_empty(), content.is_empty(), "others are kept for the administrator");
        host.cnm("network create --subnet 10.80.0.0/24 web");
        host.cnm(r#"connect web one --cap {"portMappings":[{"hostPort":8080,"containerPort":80}]}"#);
    }
}

#[test]
fn del_succeeds_on_a_full_disk() {
    let host = TestHost::new();
    let _outside = host.outside();
    let containers = two_containers(&host);
    for container in &containers {
        for directory in ["/run", "/var/lib/cni"] {
            // Each directory is a tmpfs of this test host, so filling it does not affect the machine.
            host.run(&format!("mount -o remount,size=4m {directory}"));
            let filled = host
                .try_run(&format!("dd if=/dev/zero of={directory}/full bs=4k count=2000 oflag=append conv=notrunc"));
            assert!(filled.error_text().contains("No space left"), "{}", filled.error_text());
        }
        // A runtime does not free any space before it calls the last plugin.
        let names = Conf::new("dnsname", "web");
        let network =
            host.json(&format!("env NETCONFPATH=/run/conf {} inspect web", host.plugins().program("cnm").display()));
        for id in network[0]["Containers"].as_object().unwrap().keys().take(1).map(String::as_str).chain(["unknown"]) {
            host.call("DEL", &names, container).container(id).run().succeeds_silently();
        }
        host.cnm(&format!("disconnect web {}", container.name()));
        assert!(!has_link(container, "eth0"));
    }
    assert_eq!(host.reserved_addresses("web"), Vec::<String>::new());
    assert_eq!(host.ruleset().mentions("10.80.0."), Vec::<String>::new());
    assert_eq!(host.saved_results(), Vec::<String>::new());
}
