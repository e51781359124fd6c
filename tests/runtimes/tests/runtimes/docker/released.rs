//! The upgrade of hosts on which Docker's containers use the drivers of a release.

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Plugins, Root, eventually};

use super::live_restore::{TWO_NETWORKS, assert_removable, create_networks, is_docker_28, restart_daemon};
use super::{CREATE, address};
use crate::services::client::RESOLVER;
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
fn only_the_upgrade_from_0_4_0_makes_dockers_containers_prefer_this_host() {
    const REMOTE: [u8; 4] = [10, 94, 200, 2];
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    unpack(&docker, docker.plugins(), "current");
    for version in ["0.4.0", "0.5.0", "0.6.0"] {
        unpack(&docker, &Plugins::released(version), version);
    }
    let install = |name: &str| docker.shell(&format!("mkdir -p /root/bin; ln -f /root/{name}/* /root/bin"));
    docker.replace_driver("/root/bin/cnm");
    let tool = docker.sandbox("tool");

    for (old, has_running_container, upgrade, prefers_local) in [
        ("0.4.0", true, "upgrade", true),
        ("0.4.0", false, "upgrade --from 0.4.0-1", true),
        ("0.5.0", true, "upgrade", false),
        ("0.5.0", false, "upgrade --from 0.5.0", false),
        ("0.6.0", true, "upgrade", false),
    ] {
        install(old);
        docker.cnm("network create -d overlay --subnet 10.94.0.0/16 shop");
        docker.command(CREATE);
        drop(docker.run_container("db", "--network shop --stop-timeout 0"));
        if !has_running_container {
            docker.command("stop db");
        }

        install("current");
        if !has_running_container {
            assert!(docker.try_cnm(&[], "upgrade").error_text().contains("cnm upgrade --from"));
        }
        assert_eq!(docker.cnm(upgrade).contains("preferLocal"), prefers_local, "{old} {upgrade}");
        docker.command("start db");
        let app = docker.run_container("app", "--network shop --stop-timeout 0");
        docker.cnm(&format!("connect shop {}", tool.path()));
        docker.write_file("/run/cnm-dns/hosts/shop/10.94.200.0", "@192.0.2.2/cafe 10.94.200.2  db\n");

        let both = [address(&docker, "db"), REMOTE.into()];
        app.assert_resolves(RESOLVER, "tasks.db", &both);
        app.assert_resolves(RESOLVER, "db", if prefers_local { &both[..1] } else { &both });
        tool.assert_resolves(RESOLVER, "db", &both);

        // The option does not prevent going back.
        drop(app);
        docker.cnm(&format!("disconnect shop {}", tool.path()));
        install(old);
        docker.command("restart app");
        docker.command("rm --force app db");
        docker.command("network rm shop");
        docker.cnm("network rm shop");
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
    let upgraded = docker.try_cnm(&[], "upgrade").error_text();
    // A second overlay of the current version does not endanger `tool`.
    docker.command("network connect back tool");
    for report in [upgraded, status()] {
        assert_eq!(report.contains("run `docker restart api`"), is_affected, "{report}");
        assert_eq!(report.contains("run `docker restart wiki`"), is_affected, "{report}");
        assert!(!report.contains("docker restart tool"), "{report}");
    }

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
