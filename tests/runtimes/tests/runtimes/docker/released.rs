//! The upgrade of hosts on which Docker's containers use the drivers of a release.

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Plugins, Root, eventually};

use super::live_restore::{TWO_NETWORKS, assert_removable, create_networks, is_docker_28, restart_daemon};
use crate::upgrade::{Engine, assert_containers_survive_the_upgrade};

#[test]
fn containers_of_0_1_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker, "0.1.0");
}

#[test]
fn containers_of_0_2_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker, "0.2.0");
}

#[test]
fn containers_of_0_3_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker, "0.3.0");
}

#[test]
fn containers_of_0_4_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker, "0.4.0");
}

#[test]
fn containers_of_0_5_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker, "0.5.0");
}

#[test]
fn containers_of_0_6_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker, "0.6.0");
}

#[test]
fn containers_of_0_7_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker, "0.7.0");
}

#[test]
fn containers_of_0_9_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker, "0.9.0");
}

/// Copies binaries to `/root/NAME` on the host.
fn unpack(host: &Host, plugins: &Plugins, name: &str) {
    plugins.copy_to(host, &format!("/root/{name}"));
    for plugin in ["dnsname", "firewall", "host-local", "portmap", "tuning", "vxlan-overlay"] {
        host.run(&format!("ln /root/{name}/cnm-plugins /root/{name}/{plugin}"));
    }
}

#[test]
fn containers_of_0_4_0_that_can_crash_dockerd_are_reported_with_a_remedy() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    unpack(&docker, &Plugins::released("0.4.0"), "old");
    docker.replace_driver("/root/old/cnm");
    restart_daemon(&docker);
    create_networks(&docker);
    for (name, options) in [("api", TWO_NETWORKS), ("wiki", TWO_NETWORKS), ("tool", "--stop-timeout 0 --network shop")]
    {
        let _ = docker.run_container(name, options);
    }

    docker.replace_driver(&docker.plugins().program("cnm").display().to_string());
    let is_affected = is_docker_28(&docker);
    let status = || docker.try_cnm(&[], "status --json").text();
    docker.cnm("upgrade");
    // A second overlay of the current version does not endanger `tool`.
    docker.command("network connect back tool");
    let report = status();
    assert_eq!(report.contains("run `docker restart api`"), is_affected, "{report}");
    assert_eq!(report.contains("run `docker restart wiki`"), is_affected, "{report}");
    assert!(!report.contains("docker restart tool"), "{report}");

    // Only `api` gets its remedy before dockerd restarts.
    docker.command("restart api");
    restart_daemon(&docker);
    let pid = docker.command("inspect --format {{.State.Pid}} wiki");
    let report = status();
    assert_eq!(report.matches("crash").count(), usize::from(is_affected), "{report}");
    assert_eq!(report.contains(&format!("`kill -KILL {pid}`")), is_affected, "{report}");

    docker.stop_daemon("TERM");
    docker.shell(&format!("kill -KILL {pid}"));
    eventually("the container exits", || {
        let is_running = docker.try_shell(&format!("test -e /proc/{pid}")).status.success();
        if is_running { Err(format!("process {pid} exists")) } else { Ok(()) }
    });
    docker.start_daemon("--live-restore");
    docker.command("start wiki");
    docker.cnm("check back wiki");

    restart_daemon(&docker);
    let report = status();
    assert!(report.contains("warnings") && !report.contains("crash"), "{report}");
    assert_removable(&docker, "api wiki tool");
}
