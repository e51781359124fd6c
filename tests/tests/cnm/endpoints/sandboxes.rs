//! What `cnm connect` does for a sandbox in place of a container runtime: DNS settings and published ports.

use crate::test_host::{TestHost, cnm_program};

#[test]
fn a_sandbox_finds_names_beside_systemd_resolved_until_it_is_disconnected() {
    let host = TestHost::new();
    // With these files, a program asks only the host's resolver.
    for (name, text) in [("resolv.conf", "nameserver 127.0.0.53\n"), ("nsswitch.conf", "hosts: files resolve\n")] {
        host.write_file(&format!("/run/{name}"), text);
        host.run(&format!("mount --bind /run/{name} /etc/{name}"));
    }
    let _sandboxes = ["one", "two", "mine"].map(|name| host.sandbox(name));
    host.write_file("/etc/netns/mine/resolv.conf", "nameserver 192.0.2.53\n");
    for line in ["create web", "create db", "connect web one", "connect db one", "connect web two", "connect web mine"]
    {
        host.cnm(line);
    }
    assert!(host.run("ip netns exec one getent ahostsv4 two").starts_with("10.80.0.3 "));

    host.cnm("disconnect web one");
    assert!(host.run("ip netns exec one getent ahostsv4 one").starts_with("10.80.1.2 "));
    host.cnm("disconnect db one");
    assert_eq!(host.list_directory("/etc/netns"), ["mine", "two"]);
    host.cnm("rm -f web");
    assert_eq!(host.list_directory("/etc/netns"), ["mine"]);
    assert_eq!(host.list_directory("/etc/netns/mine"), ["resolv.conf"]);
    assert_eq!(host.read_file("/etc/netns/mine/resolv.conf").unwrap(), "nameserver 192.0.2.53\n");
}

#[test]
fn ports_are_published_with_the_syntax_of_docker() {
    let host = TestHost::new();
    let outside = host.outside();
    let [one, _two] = ["one", "two"].map(|name| host.sandbox(name));
    host.cnm("create --disable-dns web");
    let _busy = host.echo_on(9000);
    let printed = host.cnm("connect web one -p 8080:80 -p 127.0.0.1:8081:80/udp -p 80 --publish 9000-9001:80");
    let _server = one.echo_on(80);

    for port in [8080, 9001, 32800] {
        assert!(printed.contains(&format!("{port}/tcp  to port 80")), "{printed}");
        assert!(outside.query_tcp(("198.51.100.1", port)).is_some(), "port {port}");
    }
    assert!(host.query_udp(("127.0.0.1", 8081)).is_some());
    assert_eq!(outside.query_udp(("198.51.100.1", 8081)), None);

    host.assert_refuses("connect web two -p 8080:80", "published by another container, one");
    host.assert_refuses("connect web two -p 9000-9001:80", "no free port from 9000 to 9001");
    host.assert_refuses("connect none two -p 80", "network none cannot publish ports");
    assert!(host.cnm("connect web two -p 80").contains("32802/tcp"));
    host.cnm("rm -f web");
}

#[test]
fn a_port_that_cannot_be_tested_is_not_free() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.cnm("create --disable-dns web");

    // `listen` is the last step of the test, and `cnm connect` has no other use for it.
    let strace = "strace -o /dev/null -e inject=listen:error=ENOMEM";
    for ports in ["8080:80", "80"] {
        let line = format!("env NETCONFPATH=/run/conf {strace} {} connect web one -p {ports}", cnm_program());
        let error = host.try_run(&line).error_text();
        assert!(error.contains("cannot test whether port"), "{error}");
    }
}

#[test]
fn the_users_resolv_conf_is_kept_if_it_cannot_be_examined() {
    const FILE: &str = "/etc/netns/mine/resolv.conf";
    let host = TestHost::new();
    let _mine = host.sandbox("mine");
    host.write_file(FILE, "nameserver 192.0.2.53\n");
    host.cnm("create web");

    let connected = host.run_cnm_with_fault(FILE, "%%stat:error=EIO", "connect web mine");

    assert!(connected.error_text().contains("cannot update the DNS settings"), "{}", connected.error_text());
    assert_eq!(host.read_file(FILE).unwrap(), "nameserver 192.0.2.53\n");
}

#[test]
fn the_longest_network_name_works_with_the_longest_id_and_interface_name() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    let name = "n".repeat(174);
    host.assert_refuses(&format!("create {name}n"), "name is too long");
    host.cnm(&format!("create {name}"));
    host.cnm(&format!("connect {name} one --id {} --ifname {} -p 8080:80", "1".repeat(64), "i".repeat(15)));
    host.cnm(&format!("rm -f {name}"));
}

#[test]
fn a_free_host_port_follows_the_kernels_range_and_reserved_ports() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    host.set_sysctl("net/ipv4/ip_local_port_range", "50000 50999");
    // A list that needs more than a small buffer.
    let others: String = (0..100).map(|number| format!("{},", 20_000 + 2 * number)).collect();
    host.set_sysctl("net/ipv4/ip_local_reserved_ports", &format!("0-8000,9000-9001,{others}50000,50002-50999"));
    host.cnm("create --disable-dns web");

    host.assert_refuses("connect web one -p 80 -p 81", "no free port from 50000 to 50999");
    let printed = host.cnm("connect web one -p 80 -p 8000-8009:81 -p 9000-9001:82 -p 50000:83");
    for (host_port, port) in [(50001, 80), (8001, 81), (9000, 82), (50000, 83)] {
        assert!(printed.contains(&format!("{host_port}/tcp  to port {port}")), "{printed}");
    }
    host.cnm("rm -f web");
}
