//! The watcher follows podman 4, which calls the CNI plugins, and reports a health check when it begins.

use cnm_runtime_tests::Podman;
use cnm_tests::eventually;

use crate::services::host::DNS_FILE;

/// An OCI hook that runs after ADD and before conmon. It waits while the file `/run/hold` exists.
const HOOK: &str = r#"{"version": "1.0.0", "when": {"always": true}, "stages": ["precreate"],
    "hook": {"path": "/bin/sh", "args": ["sh", "-c", "while test -e /run/hold; do sleep 0.1; done; cat"]}}"#;

/// Waits until the container with this name has the readiness `expected` in the file of DNS names.
#[track_caller]
fn wait_for_readiness(podman: &Podman, name: &str, expected: &str) {
    eventually(&format!("{name} is {expected}"), || {
        let names = podman.read_file(DNS_FILE).unwrap_or_default();
        let id = names.lines().find(|line| line.contains(&format!(" {name},"))).and_then(|line| line.split(' ').next());
        let readiness = id.map(|id| id.split_once('!').map_or("ready", |(_, cause)| cause));
        if readiness == Some(expected) { Ok(()) } else { Err(names + &podman.shell("cat /run/watcher.log")) }
    });
}

#[test]
fn a_container_is_starting_until_its_first_check_has_passed() {
    let podman = Podman::new();
    podman.keep_events();
    podman.command("network create shop");
    let cnm = podman.plugins().program("cnm");
    podman.shell(&format!("{} repair --watch >/run/watcher.log 2>&1 &", cnm.display()));
    // The watcher learns from this container where podman's storage is.
    drop(podman.run_container("old", "--network shop --health-cmd true --health-interval disable"));
    wait_for_readiness(&podman, "old", "starting");

    // Another runtime calls its namespace as podman does.
    let networks = podman.file("net.d");
    let variables = [("NETCONFPATH", networks.as_str()), ("CNI_PATH", podman.plugins().directory())];
    podman.run("ip netns add netns-1");
    let _ =
        podman.try_cnm(&variables, "connect shop netns-1 --args IgnoreUnknown=1;K8S_POD_NAME=other").expect_success();

    podman.write_file("/run/hooks/hold.json", HOOK);
    podman.write_file("/run/hold", "");
    let options = format!("--detach --cgroup-parent={} --name new --network shop", podman.control_group());
    let start = podman.start_command(&format!("--hooks-dir /run/hooks run {options} local/busybox sleep 1000"));
    wait_for_readiness(&podman, "new", "starting");
    wait_for_readiness(&podman, "other", "ready");
    podman.run("rm /run/hold");
    let _ = start.finish().expect_success();
    wait_for_readiness(&podman, "new", "ready");

    // The event of this check still says `starting`, and no further check follows.
    podman.command("healthcheck run old");
    wait_for_readiness(&podman, "old", "ready");
    podman.command("rm --force --time 0 old new");
}
