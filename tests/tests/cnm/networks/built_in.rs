//! The built-in network `bridge` takes neither a file's place nor anything of the host.

use serde_json::json;

use crate::test_host::{TestHost, has_link};

#[test]
fn no_other_network_stands_in_for_an_invalid_file() {
    let host = TestHost::new();
    let job = host.sandbox("job");
    let invalid = |name: &str| format!(r#"{{"name": "{name}", "plugins": [{{"type": "bridge", "internal": true}},]}}"#);
    host.write_file("/run/conf/mine.conflist", invalid("bridge"));
    host.assert_refuses("connect bridge job", "network bridge: its file /run/conf/mine.conflist cannot be used");
    assert!(!has_link(&job, "eth0"));

    host.write_file("/run/conf/mine.conflist", invalid("other"));
    host.cnm_warnings("connect bridge job");
    assert!(has_link(&job, "eth0"));
}

#[test]
fn a_second_file_of_a_network_is_ignored_unless_it_restricts_the_containers() {
    let host = TestHost::new();
    let job = host.sandbox("job");
    host.add_bridge_network("net");
    let write_second = |plugins| {
        let list = json!({"cniVersion": "1.0.0", "name": "net", "plugins": plugins});
        host.write_file("/run/conf/second.conflist", list.to_string());
    };
    for plugins in [
        json!([{"type": "bridge", "internal": true}]),
        json!([{"type": "bridge"}, {"type": "firewall", "allowTo": ["none"]}]),
    ] {
        write_second(plugins);
        host.assert_refuses("connect net job", "its file /run/conf/second.conflist cannot be used");
    }

    write_second(json!([{"type": "bridge"}]));
    host.cnm_warnings("connect net job");
    assert!(has_link(&job, "eth0"));
}

#[test]
fn the_first_container_takes_no_route_and_no_dns_server_from_the_host() {
    let host = TestHost::new();
    let _outside = host.outside();
    let [web, _db] = ["web", "db"].map(|name| host.sandbox(name));
    host.run("ip route add 10.90.0.0/16 dev eth0 metric 50");
    host.assert_refuses("connect bridge web", "overlaps the route to 10.90.0.0/16 by eth0");

    host.run("ip route delete 10.90.0.0/16");
    host.run("ip route add 10.0.0.0/8 dev eth0");
    host.write_file("/etc/resolv.conf", "nameserver 10.90.0.53\n");
    host.assert_refuses("connect bridge web", "overlaps the host's DNS server 10.90.0.53");
    assert!(!has_link(&web, "eth0"));

    // This container is the server.
    host.cnm_warnings("connect bridge web --ip 10.90.0.53");
    host.cnm_warnings("connect bridge db");
}
