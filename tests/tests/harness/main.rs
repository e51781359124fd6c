//! Tests of the harness and of the scripts that prepare the tests.

mod first_steps;
mod vm;
mod vm_check_results;
mod vm_run;
mod vm_script;

use cnm_tests::{Host, OUTSIDE, UPLINK, eventually};

#[test]
fn a_new_host_is_empty() {
    let host = Host::new();
    assert_eq!(host.links().len(), 1, "only lo");
    assert_eq!(host.sysctl("net/ipv4/ip_forward"), "0");
    assert!(host.ruleset().objects.is_empty() && host.ruleset().regular_chains().is_empty());
    assert!(host.list_directory("/var/lib/cni").is_empty());
    assert_eq!(host.list_directory("/etc/cni"), Vec::<String>::new());
    assert_eq!(host.processes(), []);
}

#[test]
fn the_machine_does_not_see_the_hosts_links_and_files() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    host.run("ip link add br0 type bridge");
    host.write_file("/var/lib/cni/networks/web/10.1.2.3", "x");
    host.write_file("/etc/cni/net.d/10-web.conf", "{}");
    assert!(host.has_link("br0"));
    assert!(!std::path::Path::new("/sys/class/net/br0").exists());
    assert!(!std::path::Path::new(sandbox.path()).exists());
    assert!(!std::path::Path::new("/var/lib/cni/networks/web/10.1.2.3").exists());
    assert!(!std::path::Path::new("/etc/cni/net.d/10-web.conf").exists());
}

#[test]
fn a_snapshot_finds_all_kinds_of_changes() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    let before = host.snapshot();
    assert_eq!(before.compare(&host.snapshot()), Ok(()));
    for (change, undo, key) in [
        ("ip link add x0 type bridge", "ip link del x0", "host link x0"),
        ("ip addr add 192.0.2.1/32 dev lo", "ip addr del 192.0.2.1/32 dev lo", "host address lo 192.0.2.1"),
        ("ip route add 192.0.2.0/24 dev lo", "ip route del 192.0.2.0/24 dev lo", "host route"),
        ("ip rule add pref 7 lookup 7", "ip rule del pref 7", "host rules -4"),
        ("nft add table inet t", "nft delete table inet t", "host firewall inet table t"),
        ("touch /run/left", "rm /run/left", "file /run/left"),
        ("ip -n one link set lo mtu 1400", "ip -n one link set lo mtu 65536", "one link lo"),
        ("sysctl -q -w net.ipv4.ip_forward=1", "sysctl -q -w net.ipv4.ip_forward=0", "host sysctl net/ipv4/ip_forward"),
    ] {
        host.run(change);
        let difference = before.compare(&host.snapshot()).expect_err(change);
        assert!(difference.contains(key), "{change}: {difference}");
        host.run(undo);
        host.assert_unchanged(&before);
    }
    drop(sandbox);
}

#[test]
fn ping_echo_server_and_capture_work() {
    let host = Host::new();
    let outside = host.outside();
    host.assert_reaches("198.51.100.2");
    host.assert_reaches("2001:db8:51::2");
    host.assert_cannot_reach("192.0.2.77");
    let echo = outside.echo();
    for (server, client) in OUTSIDE.into_iter().zip(UPLINK) {
        let seen = host.source_address_at(server, &echo);
        assert_eq!(seen.to_string(), client);
    }
    let mut capture = outside.capture();
    assert!(host.ping("198.51.100.2"));
    let mac = host.link("eth0").mac;
    capture.wait_for("a frame of the uplink", |frame| frame.source_mac() == mac);
}

#[test]
fn a_deleted_sandbox_has_no_path_and_no_namespace() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    host.run("ip link add here type veth peer name there netns one");
    sandbox.delete();
    assert_eq!(host.list_directory("/run/netns"), Vec::<String>::new());
    eventually("the kernel deletes the namespace and its veth", || {
        if host.has_link("here") { Err("here is still there".into()) } else { Ok(()) }
    });
}

#[test]
fn a_process_that_is_left_fails_the_test() {
    let host = Host::new();
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let host = Host::new();
        host.write_file("/run/leak", "setsid sleep 600 </dev/null >/dev/null 2>&1 &");
        host.run("sh /run/leak");
        // Before exec(2) the process has another command line, or none.
        eventually("the process runs", || match host.processes().as_slice() {
            [(_, line)] if line.contains("sleep") => Ok(()),
            other => Err(format!("{other:?}")),
        });
        drop(host);
    }));
    let message = outcome.expect_err("the host panics");
    let text = message.downcast_ref::<String>().cloned().unwrap_or_default();
    assert!(text.contains("sleep"), "{text}");
    eventually("the process was killed", || match host.processes().as_slice() {
        [] => Ok(()),
        left => Err(format!("{left:?}")),
    });
}

#[test]
fn the_result_of_a_process_is_kept_until_the_test_asks_for_it() {
    let host = Host::new();
    let process = host.start("echo", &["done"]);
    eventually("the process ends", || if process.is_running() { Err(String::new()) } else { Ok(()) });
    assert_eq!(process.finish().expect_success(), "done\n");
}

#[test]
fn snapshots_ignore_set_elements_that_packets_add() {
    let host = Host::new();
    host.run("nft add table inet t");
    host.run("nft add set inet t seen { typeof ip daddr; flags dynamic; size 16; }");
    host.run("nft add chain inet t out { type filter hook output priority 0; }");
    host.run("nft add rule inet t out add @seen { ip daddr }");
    let before = host.snapshot();
    assert!(host.ping("127.0.0.1"));
    assert!(host.run("nft list set inet t seen").contains("127.0.0.1"));
    assert_eq!(before.compare(&host.snapshot()), Ok(()));
    host.run("nft add element inet t seen { 192.0.2.1 }");
    host.run("nft flush chain inet t out");
    assert!(before.compare(&host.snapshot()).is_err(), "without a rule that adds elements, they belong to the state");
}
