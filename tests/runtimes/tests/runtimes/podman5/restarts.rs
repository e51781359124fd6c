//! Containers that end without `teardown`, and the addresses of rootless containers.
//!
//! A systemd unit with `PrivateTmp=yes` runs each command in a new mount namespace. Only `podman run` then sees the
//! container's network namespace at its path, so netavark calls no driver for `podman rm`.

use cnm_runtime_tests::{Podman, RootlessPodman};
use cnm_tests::{UPLINK, eventually};

use super::{attachment, with_bridge};
use crate::assert_answers;

const MAC: &str = "02:00:00:00:00:99";

/// Starts a container in a mount namespace of its own.
#[track_caller]
fn start_unit(podman: &Podman, name: &str, options: &str) {
    let group = podman.control_group();
    let run = format!("podman run -d --cgroup-parent={group} --name {name} {options} local/busybox sleep 1000");
    let script = podman.file("unit");
    std::fs::write(podman.path("unit"), format!("{}\n{run}\n", podman.shell_function())).expect("a new file");
    // podman would otherwise mount `/run/netns` only in the unit's mount namespace.
    podman.shell("mkdir -p /run/netns; mountpoint -q /run/netns || mount --bind /run/netns /run/netns");
    podman.shell(&format!("mount --make-rshared /; unshare --mount --propagation slave sh {script}"));
}

/// Removes a container from outside of its mount namespace.
#[track_caller]
fn stop_unit(podman: &Podman, name: &str) {
    // systemd kills conmon, too, which would otherwise clean up in the unit's mount namespace.
    podman.shell(&format!("kill -9 {}", podman.inspect(name)["State"]["ConmonPid"]));
    let id = podman.inspect(name)["Id"].as_str().expect("an id").to_owned();
    // A quadlet has this command as `ExecStop` and `ExecStopPost`. It fails for the dead conmon, and for netavark.
    podman.shell(&format!("{}; for step in 1 2; do podman rm -f -i -t 0 {name} || :; done", podman.shell_function()));
    let results = podman.shell("ls /var/lib/cni/results");
    assert!(results.contains(&id), "netavark has called the driver: {results}");
}

/// Returns the response of container DNS to the container `other`.
fn resolve(podman: &Podman, name: &str) -> String {
    podman.try_command(&format!("exec other /bin/busybox nslookup -type=a {name}")).text()
}

#[test]
fn a_start_gets_the_port_addresses_and_names_of_its_dead_predecessor() {
    let (podman, outside, _) = with_bridge("--subnet 10.89.80.0/24");
    podman.command("network create -d overlay --subnet 10.95.0.0/16 shop");
    podman.command("network create -d cnm-macvlan -o parent=eth0 --subnet 10.89.81.0/24 lan");
    podman.run_container("other", "--network web --network shop --network lan");
    let options =
        format!("--network web:ip=10.89.80.9 --network shop --network lan:mac={MAC} -p 8080:80 -p 8080:80/udp");
    let addresses = || ["web", "shop", "lan"].map(|network| attachment(&podman, "app", network)["IPAddress"].clone());
    start_unit(&podman, "app", &options);
    let earlier = addresses();

    stop_unit(&podman, "app");
    start_unit(&podman, "app", &options);

    assert_eq!(addresses(), earlier);
    assert_eq!(attachment(&podman, "app", "lan")["MacAddress"], MAC);
    assert_eq!(resolve(&podman, "app.web").matches("10.89.80.9").count(), 1);
    let app = podman.sandbox_of_process("app", podman.inspect("app")["State"]["Pid"].as_i64().expect("a process"));
    let _echo = app.echo_on(80);
    assert_answers(&outside, (UPLINK[0], 8080));
}

#[test]
fn a_start_gets_the_address_and_port_of_a_dead_container_with_another_name() {
    let (podman, _outside, before) = with_bridge("--subnet 10.89.82.0/24");
    podman.command("network create -d cnm-bridge --subnet 10.89.83.0/24 old");
    podman.run_container("other", "--network web");
    start_unit(&podman, "app", "--network old --network web:ip=10.89.82.9 -p 8080:80");
    stop_unit(&podman, "app");

    podman.run_container("new", "--network web:ip=10.89.82.9 -p 8080:80");
    podman.remove_container("new");
    podman.remove_container("other");

    let kept = ["file /var/lib/cni"];
    let before = before.without(&kept);
    eventually("something is left", || before.compare(&podman.snapshot().without(&kept)));
}

#[test]
fn a_dead_container_loses_its_names_and_its_namespace_without_a_command() {
    let (podman, _outside, _) = with_bridge("--subnet 10.89.84.0/24");
    podman.run_container("other", "--network web");
    start_unit(&podman, "app", "--network web:ip=10.89.84.9");
    assert!(resolve(&podman, "app.web").contains("10.89.84.9"));

    stop_unit(&podman, "app");

    eventually("the container is kept", || {
        let state = resolve(&podman, "app.web") + &podman.run("ip -brief link");
        if state.contains("10.89.84.9") || state.matches("veth").count() > 1 { Err(state) } else { Ok(()) }
    });
    let _ = podman.try_cnm(&[], "prune --force web").expect_success();
    assert_eq!(podman.shell("ls /var/lib/cni/results").lines().count(), 1);
}

/// Such a container looks like a dead one: it has no process, and its path shows no namespace.
#[test]
fn a_container_that_starts_in_another_mount_namespace_stays_connected() {
    let (podman, _outside, _) = with_bridge("--subnet 10.89.85.0/24");
    podman.command("network create -d cnm-macvlan -o parent=eth0 --subnet 10.89.86.0/24 lan");
    podman.run_container("other", "--network lan");
    start_unit(&podman, "app", "--network lan:ip=10.89.86.9");
    let state = &podman.inspect("app")["State"];
    // A stopped conmon keeps the mount namespace, and does not clean up.
    podman.shell(&format!("kill -STOP {}; kill -9 {}", state["ConmonPid"], state["Pid"]));

    podman.run_container("third", "--network lan");

    // The command makes the resolver look for ended containers.
    let _ = podman.try_cnm(&[], "prune --dry-run").expect_success();
    assert!(resolve(&podman, "app.lan").contains("10.89.86.9"));
    assert_eq!(podman.shell("ls /var/lib/cni/results").lines().count(), 3);

    // The mount ends with conmon. Its mount point stays, as it does with podman 4.
    podman.shell(&format!("kill -9 {}", state["ConmonPid"]));
    eventually("the name stays", || {
        let response = resolve(&podman, "app.lan");
        if response.contains("10.89.86.9") { Err(response) } else { Ok(()) }
    });
}

#[test]
fn a_container_in_another_mount_namespace_gets_and_releases_its_dhcp_lease() {
    let (podman, outside, _) = with_bridge("--subnet 10.89.87.0/24");
    let options = "--no-daemon --conf-file=/dev/null --port=0 --interface=eth0 --bind-interfaces --no-ping --user=root \
                   --dhcp-leasefile=/run/dnsmasq.leases --dhcp-range=198.51.100.100,198.51.100.110,2m";
    let _server = outside.start("dnsmasq", &Vec::from_iter(options.split_whitespace()));
    podman.command("network create -d cnm-macvlan -o parent=eth0 --ipam-driver dhcp lan");
    podman.run_container("other", "--network lan");
    start_unit(&podman, "app", &format!("--network lan:mac={MAC}"));
    let earlier = attachment(&podman, "app", "lan")["IPAddress"].clone();

    stop_unit(&podman, "app");
    start_unit(&podman, "app", &format!("--network lan:mac={MAC}"));
    assert_eq!(attachment(&podman, "app", "lan")["IPAddress"], earlier);

    // A new daemon finds the container, too, or else it could not release the lease.
    podman.shell("kill -9 $(ss -Hxlp src /run/cni/dhcp.sock | grep -o 'pid=[0-9]*' | cut -d = -f 2)");
    let _ = podman.try_cnm(&[], "repair").expect_success();
    stop_unit(&podman, "app");
    eventually("the address is not given back", || {
        let leases = outside.read_file("/run/dnsmasq.leases").unwrap_or_default();
        if leases.contains(MAC) { Err(leases) } else { Ok(()) }
    });
}

#[test]
fn a_rootless_network_keeps_its_addresses_until_it_is_removed() {
    const COPIES: &str = "/home/joe/.local/share/containers/storage/networks/cnm";
    let podman = RootlessPodman::new();
    let _outside = podman.outside();
    let run = |name: &str, network: &str| {
        podman.try_command(&format!("run -d --replace --name {name} --network {network} local/busybox sleep 1000"))
    };
    let address_of_app = || podman.command("inspect --format {{.NetworkSettings.Networks.web.IPAddress}} app");
    podman.command("network create -d cnm-bridge --subnet 10.89.88.0/24 web");
    let _ = run("proxy", "web:ip=10.89.88.2").expect_success();
    let _ = run("app", "web").expect_success();
    let refusal = run("rival", "web:ip=10.89.88.2").error_text();
    assert!(refusal.contains("container proxy ("), "{refusal}");

    podman.command("stop --time 0 --all");
    podman.command("start app");
    podman.command("start proxy");
    assert_eq!(address_of_app().trim(), "10.89.88.3");

    podman.lose_power();
    podman.shell("rm -rf /run/user/1000 /tmp/*-1000; install -d -o joe /run/user/1000");
    podman.command("start app");
    podman.command("start proxy");
    assert_eq!(address_of_app().trim(), "10.89.88.3", "after a power cut");

    podman.command("rm --force --time 0 --all");
    podman.command("network rm web");
    podman.command("network create -d cnm-bridge --subnet 10.89.88.0/24 web");
    assert!(!podman.try_shell(&format!("ls {COPIES}")).status.success());
    let _ = run("app", "web").expect_success();
    assert_eq!(address_of_app().trim(), "10.89.88.2");
    podman.command("rm --force --time 0 app");
}
