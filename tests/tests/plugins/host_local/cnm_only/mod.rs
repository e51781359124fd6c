//! Features that the reference plugin does not have: GC, STATUS, better errors, and addresses that were reserved before
//! a reboot.

mod deleted_reservations;
mod returning;

use cnm_tests::{Conf, Host, Plugins};
use serde_json::json;

use crate::host_local::{STORE, add, call, pool};

fn network() -> Conf {
    pool().version("1.1.0").subnet("10.1.2.0/24")
}

#[test]
fn host_local_ipam_is_another_name_of_the_plugin() {
    let host = Host::new();
    let add = |name: &str, id: &str| {
        host.call_plugin(name, "ADD").conf(&network()).container(id).ifname("eth0").netns("/run/netns/x").run().result()
    };
    assert_eq!(add("host-local", "a").ip().to_string(), "10.1.2.2");
    assert_eq!(add("host-local-ipam", "b").ip().to_string(), "10.1.2.3");
}

#[test]
fn gc_releases_addresses_that_are_not_listed() {
    let host = Host::new();
    for id in ["a", "b", "c"] {
        let _ = add(&host, &network(), id);
    }
    let keep_b = network().valid_attachments(&[("b", "eth0"), ("c", "net1")]);
    host.call_plugin("host-local", "GC").conf(&keep_b).run().succeeds_silently();
    assert_eq!(host.reserved_addresses("pool"), ["10.1.2.3"]);
    host.call_plugin("host-local", "GC").conf(&network()).run().succeeds_silently();
    assert_eq!(host.reserved_addresses("pool"), Vec::<String>::new());
}

#[test]
fn gc_keeps_the_addresses_that_were_reserved_after_cnm_prune_has_listed_the_containers() {
    let host = Host::new();
    for id in ["earlier", "later"] {
        let _ = add(&host, &network(), id);
    }
    let listed_at = host.run(&format!("date -r {STORE}/10.1.2.3 +%s%N"));
    host.run(&format!("touch -d -1second {STORE}/10.1.2.2"));

    let conf = network().with("cnm.dev/listed-at", listed_at.trim());
    host.call_plugin("host-local", "GC").conf(&conf).run().succeeds_silently();
    assert_eq!(host.reserved_addresses("pool"), ["10.1.2.3"]);
}

#[test]
fn a_full_subnet_fails_cnm_status_but_not_cni_status() {
    let host = Host::new();
    let small = pool().version("1.1.0").subnet("10.1.2.0/24").range_set(json!([{ "subnet": "10.9.0.0/30" }]));
    let of_cnm = small.clone().with("cnm.dev/all-problems", true);
    let status = || host.call_plugin("host-local", "STATUS").conf(&of_cnm).run();
    status().succeeds_silently();
    let _ = add(&host, &small, "a");
    status().fails_with(50, &["10.9.0"]);
    host.call_plugin("host-local", "STATUS").conf(&small).run().succeeds_silently();
    call(&host, "ADD", &small, "b").fails_with(11, &["no IP addresses available in range set: 10.9.0.1-10.9.0.2"]);
    assert_eq!(
        host.reserved_addresses("pool"),
        ["10.1.2.2", "10.9.0.2"],
        "b's address of the first range set is released"
    );
    call(&host, "DEL", &small, "a").succeeds_silently();
    status().succeeds_silently();
}

#[test]
fn an_empty_file_does_not_reserve_an_address() {
    let host = Host::new();
    host.write_file(&format!("{STORE}/10.1.2.2"), "");
    assert_eq!(add(&host, &network(), "a").ip().to_string(), "10.1.2.2");
}

/// The reservations may come from the reference plugin or from cnm.
#[test]
fn addresses_that_were_reserved_before_the_last_boot_are_free() {
    let host = Host::new();
    for n in 2..5 {
        host.write_file(&format!("{STORE}/10.1.2.{n}"), format!("old{n}\r\neth0"));
    }
    host.run(&format!("touch -d 2001-01-01 {STORE}/10.1.2.3"));
    assert_eq!(add(&host, &network(), "new").ip().to_string(), "10.1.2.3");
    assert_eq!(host.reserved_addresses("pool"), ["10.1.2.2", "10.1.2.3", "10.1.2.4"]);
}

#[test]
fn different_problems_have_different_error_codes() {
    let host = Host::new();
    let conf = network();
    let ask = |id: &str, ip: &str| {
        let call = host.call_plugin("host-local", "ADD").conf(&conf).container(id).ifname("eth0").netns("/run/netns/x");
        call.args(&format!("IP={ip}")).run().fails().code
    };
    let _ = add(&host, &conf, "a");
    let duplicate = call(&host, "ADD", &conf, "a").fails().code;
    let (outside, occupied) = (ask("b", "192.0.2.1"), ask("b", "10.1.2.2"));
    host.run("mkdir -p /run/broken");
    host.write_file("/run/broken/pool", "a file where a directory is expected");
    let broken = call(&host, "ADD", &conf.clone().ipam("dataDir", "/run/broken"), "b").fails().code;
    let mut codes = vec![duplicate, outside, occupied, broken];
    codes.sort();
    codes.dedup();
    assert_eq!(codes.len(), 4, "{codes:?}");
}

#[test]
fn network_names_with_slashes_are_refused() {
    let host = Host::new();
    for name in ["../../../run/out", "a/b", "..", ""] {
        call(&host, "ADD", &network().with("name", name), "a").fails_with(7, &["network name"]);
    }
    assert_eq!(host.list_directory("/var/lib/cni"), Vec::<String>::new());
}

#[test]
fn errors_name_the_key_of_the_invalid_value() {
    let host = Host::new();
    for (conf, words) in [
        (pool().range_set(json!([{ "subnet": "10.1.2.0" }])), &["ipam.ranges[0][0].subnet", "10.1.2.0"][..]),
        (pool().subnet("10.1.2.0/24").range_set(json!([{ "subnet": "x/8" }])), &["ipam.ranges[1][0].subnet", "x/8"]),
        (pool().range_set(json!([{ "subnet": "10.1.2.0/24", "gateway": "y" }])), &["ipam.ranges[0][0].gateway", "y"]),
        (
            pool().range_set(json!([{ "subnet": "10.1.2.0/24", "rangeStart": "z" }])),
            &["ipam.ranges[0][0].rangeStart", "z"],
        ),
        (network().ipam("routes", json!([{ "dst": "w" }])), &["ipam.routes[0].dst", "w"]),
        (network().with("runtimeConfig", json!({ "ips": ["v"] })), &["runtimeConfig.ips[0]", "v"]),
        (network().with("args", json!({ "cni": { "ips": ["u"] } })), &["args.cni.ips[0]", "u"]),
    ] {
        call(&host, "ADD", &conf, "a").fails().assert_contains(words);
    }
    assert_eq!(host.reserved_addresses("pool"), Vec::<String>::new());
}

#[test]
fn reservations_are_shared_with_the_reference_plugin() {
    let reference = Plugins::reference();
    let ours = Plugins::under_test();
    for (first, second) in [(&reference, &ours), (&ours, &reference)] {
        let host = Host::new();
        let conf = pool().subnet("10.1.2.0/24").subnet("fd00::/64");
        let call = |plugins: &Plugins, verb: &str, id: &str| {
            let call = host.call_plugin("host-local", verb).conf(&conf).container(id).ifname("eth0");
            call.netns("/run/netns/x").with_plugins(plugins).run()
        };
        call(first, "ADD", "a").succeeds();
        call(second, "ADD", "b").succeeds();
        call(first, "ADD", "c").succeeds();
        assert_eq!(
            host.reserved_addresses("pool"),
            ["10.1.2.2", "10.1.2.3", "10.1.2.4", "fd00::2", "fd00::3", "fd00::4"]
        );
        call(second, "ADD", "a").fails().assert_contains(&["duplicate allocation"]);
        call(second, "DEL", "a").succeeds_silently();
        call(first, "DEL", "b").succeeds_silently();
        assert_eq!(host.reserved_addresses("pool"), ["10.1.2.4", "fd00::4"]);
        call(second, "ADD", "d").succeeds();
        call(first, "DEL", "c").succeeds_silently();
        call(first, "DEL", "d").succeeds_silently();
        assert_eq!(host.reserved_addresses("pool"), Vec::<String>::new());
    }
}

#[test]
fn files_have_the_modes_of_the_newest_reference_plugin() {
    let host = Host::new();
    let _ = add(&host, &network(), "a");
    let modes = host.run(&format!("stat -c %a {STORE} {STORE}/10.1.2.2 {STORE}/last_reserved_ip.0"));
    assert_eq!(modes.split_whitespace().collect::<Vec<_>>(), ["755", "600", "600"]);
}

#[test]
fn del_works_with_ranges_that_add_refuses() {
    let host = Host::new();
    let _ = add(&host, &network(), "a");
    call(&host, "DEL", &pool().range_set(json!([{ "subnet": "10.1.2.7/24" }])), "a").succeeds_silently();
    assert_eq!(host.reserved_addresses("pool"), Vec::<String>::new());
}

/// The file in which the network of [`stable_network`] remembers its containers.
const HOLDERS: &str = "/var/lib/cni/.pool.ips";
/// The place of that file in 0.4.0.
const HOLDERS_IN_DATA_DIR: &str = "/var/lib/cni/networks/.pool.ips";

fn stable_network() -> Conf {
    network().ipam("args", json!({"stableAddresses": true}))
}

/// Connects containers to [`stable_network`] in this order, and returns their addresses.
fn add_stable<const N: usize>(host: &Host, containers: [&str; N]) -> [String; N] {
    containers.map(|container| add(host, &stable_network(), container).ip().to_string())
}

#[test]
fn stable_addresses_survive_a_boot_that_empties_the_data_directory() {
    let host = Host::new();
    host.run("mkdir -p /var/lib/cni/networks");
    host.run("mount -t tmpfs none /var/lib/cni/networks");
    assert_eq!(add_stable(&host, ["stopped", "running"]), ["10.1.2.2", "10.1.2.3"]);
    call(&host, "DEL", &stable_network(), "stopped").succeeds_silently();

    host.run("find /var/lib/cni/networks -mindepth 1 -delete");
    assert_eq!(add_stable(&host, ["new", "running", "stopped"]), ["10.1.2.4", "10.1.2.3", "10.1.2.2"]);
}

/// Runs a command of [`stable_network`], and returns its calls that sync or replace the holders, like `fsync PATH`.
fn trace_holders(host: &Host, verb: &str, container: &str) -> Vec<String> {
    let call = host.call_plugin("host-local", verb).conf(&stable_network()).container(container).ifname("eth0");
    let strace = "strace -y -o /run/trace -e trace=fsync,fdatasync,/^rename";
    assert!(call.netns("/run/netns/none").with_wrapper(strace).run().status.success());

    let trace = host.read_file("/run/trace").unwrap();
    let describe = |line: &str| {
        let path =
            line.split(['<', '>', '"']).find(|word| word.starts_with("/var/lib/cni") && !word.contains(STORE))?;
        Some(format!("{} {path}", if line.starts_with("rename") { "rename" } else { "sync" }))
    };
    trace.lines().filter_map(describe).collect()
}

#[test]
fn a_new_holder_is_on_the_disk_when_add_returns_and_a_restart_does_not_wait_for_the_disk() {
    let host = Host::new();
    let replaced = ["sync /var/lib/cni/.pool.new", "rename /var/lib/cni/.pool.new", "sync /var/lib/cni"];
    assert_eq!(trace_holders(&host, "ADD", "one"), replaced);
    assert_eq!(trace_holders(&host, "ADD", "two"), [format!("sync {HOLDERS}")]);

    // A file that is replaced without a sync may be empty after a power cut.
    assert_eq!(trace_holders(&host, "DEL", "one"), Vec::<String>::new());
    assert_eq!(trace_holders(&host, "ADD", "one"), Vec::<String>::new());
}

#[test]
fn the_holders_of_an_earlier_release_are_merged_and_win() {
    let host = Host::new();
    host.write_file(HOLDERS, "10.1.2.7 released named kept \n10.1.2.8 released named outdated \n");
    host.write_file(HOLDERS_IN_DATA_DIR, "10.1.2.8 released named newer \n");

    assert_eq!(add_stable(&host, ["outdated", "newer", "kept"]), ["10.1.2.2", "10.1.2.8", "10.1.2.7"]);
    assert_eq!(host.read_file(HOLDERS_IN_DATA_DIR), None);
}

#[test]
fn stable_addresses_need_no_writable_directory_but_the_data_directory() {
    let host = Host::new();
    host.run("mkdir -p /var/lib/cni/networks");
    host.run("mount -t tmpfs none /var/lib/cni/networks");
    host.run("mount -o remount,bind,ro /var/lib/cni");

    let earlier = add_stable(&host, ["api"]);
    call(&host, "DEL", &stable_network(), "api").succeeds_silently();
    assert_eq!(add_stable(&host, ["api"]), earlier);
}

#[test]
fn holders_that_cannot_be_read_are_not_replaced() {
    let host = Host::new();
    host.write_file(HOLDERS, "10.1.2.7 released named api \n");
    let strace = format!("strace -qq -o /dev/null -P {HOLDERS} -e inject=?open,openat:error=EIO");
    let conf = stable_network();
    let call = host.call_plugin("host-local", "ADD").conf(&conf).container("other").ifname("eth0");
    call.netns("/run/netns/none").with_wrapper(&strace).run().succeeds();

    assert_eq!(add_stable(&host, ["api"]), ["10.1.2.7"]);
}

#[test]
fn a_renamed_macvlan_does_not_get_the_hosts_address() {
    let host = Host::new();
    let _lan = cnm_tests::Lan::new(&host);
    let one = host.sandbox("one");
    let range = serde_json::json!([{"subnet": "10.1.2.0/24", "rangeStart": "10.1.2.10"}]);
    let conf = Conf::host_local("lan").range_set(range).with("type", "my-macvlan.v2");
    let result = host.call_plugin("host-local", "ADD").conf(&conf).sandbox(&one).run().result();
    assert_eq!(result["ips"][0]["address"], "10.1.2.11/24");
}
