//! The path of a network namespace does not identify a container: it can be invisible, or be reused.

use cnm_tests::{Plugins, Running, Sandbox, Watcher};

use super::{PORT, add_lan, add_web, cnm_with, states, wait_for_port};
use crate::test_host::{TestHost, cnm_program};

/// Starts a process in a sandbox. Returns it with its path of the network namespace.
fn start_process(sandbox: &Sandbox) -> (Running, String) {
    let process = sandbox.start("sleep", &["1000"]);
    let path = format!("/proc/{}/ns/net", process.pid());
    (process, path)
}

/// Like Apptainer, whose path exists only in its own mount namespace.
#[test]
fn a_container_whose_path_is_not_visible_is_repaired_and_kept() {
    let host = TestHost::new();
    let outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 web");
    add_lan(&host, "host-local");
    let instance = host.sandbox("instance");
    let (_process, _server) = (start_process(&instance), instance.echo_on(80));
    host.cnm(&format!("connect web instance {PORT}"));
    host.cnm("connect lan instance");
    instance.unmount();

    assert!(!host.cnm("graph").contains("deleted"), "{}", host.cnm("graph"));
    host.cnm("prune --force");
    host.assert_refuses("network rm web", "network web is used by");
    let watcher = Watcher::start(&host, "/run/conf");
    host.run("nft flush ruleset");
    watcher.wait_for("repaired 1 connection in web");
    wait_for_port(&outside);
    drop(watcher);
    let id = host.cnm_json("inspect web")[0]["Endpoints"][0]["containerID"].as_str().unwrap().to_owned();
    host.cnm(&format!("check web {id}"));

    instance.run("ip address flush dev eth1");
    assert_eq!(states(&host.cnm_json("repair")), ["repaired", "intact"]);
    assert!(instance.run("ip address show dev eth1").contains("10.71.0.2"));
}

#[test]
fn a_process_that_has_the_id_of_a_dead_container_is_left_alone() {
    let host = TestHost::new();
    let _outside = host.outside();
    add_web(&host);
    add_lan(&host, "host-local");
    // Another engine's container, with the same name for its interface.
    let other = host.sandbox("other");
    host.run("ip link add link eth0 name new0 address 02:00:00:00:00:01 netns other type macvlan");
    other.run("ip link set new0 name eth0");
    let (_process, other_path) = start_process(&other);
    let on_host = host.start("sleep", &["1000"]);
    let host_path = format!("/proc/{}/ns/net", on_host.pid());

    let cases = [("web", &other_path), ("lan", &other_path), ("web", &host_path), ("lan", &host_path)];
    for (number, (network, reused)) in cases.into_iter().enumerate() {
        let dead = host.sandbox(&format!("dead{number}"));
        let (_process, path) = start_process(&dead);
        host.cnm(&format!("connect {network} {path} --id dead{number}"));
        dead.run("ip link delete eth0");
        host.run(&format!("sed -i s,{path},{reused},g /var/lib/cni/results/{network}-dead{number}-eth0"));
    }

    let before = other.run("ip address");
    assert_eq!(host.cnm_error("repair").matches("its network namespace was deleted").count(), 4);
    host.cnm("upgrade");
    assert!(!host.run_cnm("status").text().contains("cut off"));
    host.cnm("disconnect lan dead1");
    host.cnm("prune --force");
    assert_eq!(other.run("ip address"), before);
    assert_eq!(host.saved_results(), Vec::<String>::new());
    assert!(host.reserved_addresses("web").is_empty() && host.reserved_addresses("lan").is_empty());
}

#[test]
fn a_container_that_has_moved_its_interface_keeps_its_port() {
    let host = TestHost::new();
    let _outside = host.outside();
    add_web(&host);
    let [one, _inner] = [host.sandbox("one"), host.sandbox("inner")];
    host.cnm(&format!("connect web one {PORT}"));
    one.run("ip link set eth0 netns inner");

    host.cnm("prune web");
    host.run("nft flush ruleset");
    let watcher = Watcher::start(&host, "/run/conf");
    watcher.wait_for("repaired 1 connection");
    assert_ne!(host.ruleset().mentions("8080"), Vec::<String>::new());
}

/// A host without a clock battery boots with a time that is earlier than its files' timestamps.
#[test]
fn addresses_are_free_after_a_boot_with_a_clock_that_is_behind() {
    // Whether a program changes the directory before the first call, and whether the new boot id comes from a real
    // reboot.
    for (is_touched, is_rebooted) in [(false, true), (true, true), (false, false)] {
        let host = TestHost::new();
        add_web(&host);
        let [old, _new] = ["old", "new"].map(|name| host.sandbox(name));
        host.cnm("connect web old --ip 10.80.0.53");
        host.delete(old);
        host.run("rm -r /var/lib/cni/results");
        let future = "touch -d '+40 minutes' /var/lib/cni/networks/web";
        let script = format!("{future}/10.80.0.53; {}", if is_touched { future } else { "" });
        let _ = host.start("sh", &["-ec", &script]).finish().expect_success();

        host.write_file("/run/boot_id", "11111111-2222-3333-4444-555555555555\n");
        host.run("mount --bind /run/boot_id /proc/sys/kernel/random/boot_id");
        // Under LXC, the host and its containers see different boot ids, but the same clocks.
        let clock = if is_rebooted { "unshare --time --fork --boottime 2000" } else { "" };
        let variables = format!("NETCONFPATH=/run/conf CNI_PATH={}", host.plugins().directory());
        let connected =
            host.try_run(&format!("env {variables} {clock} {} connect web new --ip 10.80.0.53", cnm_program()));
        assert_eq!(connected.status.success(), is_rebooted, "{is_touched}: {}", connected.error_text());
    }
}

#[test]
fn a_reservation_is_restored_without_releasing_another_one() {
    let host = TestHost::new();
    host.cnm("network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 web");
    let _one = host.sandbox("one");
    host.cnm("connect web one");
    host.run("rm /var/lib/cni/networks/web/fd00:80::2");
    assert_eq!(states(&host.cnm_json("repair")), ["repaired"]);

    host.run("rm /var/lib/cni/networks/web/fd00:80::2");
    host.write_file("/var/lib/cni/networks/web/fd00:80::2", "other\r\neth0");
    assert!(host.cnm_error("repair").contains("fd00:80::2 cannot be reserved again: container other has it"));
    assert_eq!(host.reserved_addresses("web").len(), 2);
}

#[test]
fn another_container_with_the_mac_address_of_a_dead_one_is_left_alone() {
    let host = TestHost::new();
    let _outside = host.outside();
    add_lan(&host, "host-local");
    let [dead, other] = [host.sandbox("dead"), host.sandbox("other")];
    host.cnm("connect lan dead --mac-address 02:00:00:00:44:01");
    dead.run("ip link delete eth0");
    host.delete(dead);
    host.run("ip link add link eth0 name new0 address 02:00:00:00:44:01 netns other type macvlan");
    other.run("ip link set new0 name eth0");
    let _process = start_process(&other);

    host.cnm("prune lan");
    assert_eq!((host.saved_results().len(), other.links().len()), (0, 2));
}

#[test]
fn prune_keeps_the_address_of_a_link_that_it_does_not_find_on_the_host() {
    let host = TestHost::new();
    let _outside = host.outside();
    add_web(&host);
    add_lan(&host, "host-local");
    let [_renamed, moved, _inner, unnamed] = ["renamed", "moved", "inner", "unnamed"].map(|name| host.sandbox(name));
    let reference = Plugins::reference();
    let result = cnm_with(&host, reference.directory(), "connect web renamed --json");
    let veth = result.split('"').find(|word| word.starts_with("veth")).unwrap();
    host.ip_batch(&[format!("link set {veth} down"), format!("link set {veth} name other up")]);
    host.cnm("connect lan moved");
    moved.run("ip link set eth0 netns inner");
    cnm_with(&host, reference.directory(), "connect web unnamed");
    unnamed.unmount();

    host.cnm("prune --force");
    assert_eq!(host.saved_results().len(), 3);
    assert_eq!((host.reserved_addresses("web").len(), host.reserved_addresses("lan").len()), (2, 1));
}

#[test]
fn a_macvlan_of_the_reference_plugins_is_found_without_its_path() {
    let host = TestHost::new();
    let _outside = host.outside();
    add_lan(&host, "host-local");
    let unnamed = host.sandbox("unnamed");
    let _process = start_process(&unnamed);
    cnm_with(&host, Plugins::reference().directory(), "connect lan unnamed");
    unnamed.unmount();

    host.cnm("prune --force");
    assert_eq!(host.reserved_addresses("lan").len(), 1);
    // The link stays, because it may belong to a later container with the same addresses.
    host.cnm("network rm --force lan");
    assert_eq!(unnamed.links().len(), 2);
}

/// After a reboot, a new container can have the names of a dead container.
#[test]
fn another_container_with_the_names_of_a_dead_one_is_left_alone() {
    for command in ["prune --force", "disconnect lan web", "network rm --force lan"] {
        let host = TestHost::new();
        let _outside = host.outside();
        add_lan(&host, "host-local");
        let web = host.sandbox("web");
        host.cnm("connect lan web");
        web.run("ip link delete eth0");
        host.run("ip link add link eth0 name new0 netns web type macvlan");
        web.run("ip link set new0 name eth0");

        host.cnm(command);
        assert_eq!((host.saved_results().len(), web.links().len()), (0, 2), "{command}");
    }
}
