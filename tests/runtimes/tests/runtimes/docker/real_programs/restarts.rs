//! Containers keep running, or start again, when Docker or the host is restarted.

use std::collections::BTreeSet;

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Root, eventually};

use super::super::{CREATE, address, assert_finds, assert_reaches};

/// Ends all processes of Docker, and deletes what is lost when a host is switched off.
const POWER_FAILURE: &str = "
for name in dockerd containerd containerd-shim-runc-v2 busybox cnm-resolver; do
    for process in /proc/[0-9]*; do
        case $(readlink $process/exe) in */$name) kill -KILL ${process#/proc/} || true ;; esac
    done
done
sleep 0.3
for mount in $(cut -d' ' -f2 /proc/mounts | grep /run/docker/); do umount -l $mount; done
for link in $(ip -br link | cut -d' ' -f1 | grep -E '^(veth|br-|ov|vx|docker)'); do ip link delete ${link%@*} || true; done
rm -rf /run/docker/netns /run/docker/containerd /run/docker/runtime* /run/docker.pid /run/cnm-dns
nft flush ruleset
";

/// Checks that the containers reach each other, that they find each other by name, and that `cnm` finds no difference.
#[track_caller]
fn assert_connected(docker: &Docker, situation: &str) {
    eventually(situation, || {
        let running = docker.command("ps --quiet").lines().count();
        if running == 3 { Ok(()) } else { Err(format!("{running} containers run\n{}", docker.logs())) }
    });
    let one = docker.container("one");
    assert_reaches(&one, address(docker, "two"));
    assert_finds(docker, "one", "two", address(docker, "two"));
    assert_eq!(address(docker, "fixed").to_string(), "10.94.77.9");
    assert_reaches(&one, address(docker, "fixed"));
    for name in ["one", "two", "fixed"] {
        docker.cnm(&format!("check shop {name}"));
    }
    eventually("no other container is left", || {
        let graph = docker.cnm("graph shop");
        let endpoints = graph.lines().filter(|line| line.contains("cnm0")).count();
        let is_complete = endpoints == 3 && ["one", "two", "fixed"].iter().all(|name| graph.contains(name));
        if is_complete { Ok(()) } else { Err(format!("{graph}\n{}", docker.logs())) }
    });
}

#[test]
fn containers_survive_restarts() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    docker.command(CREATE);
    for (name, options) in [("one", ""), ("two", "-p 8080:80"), ("fixed", "--ip 10.94.77.9")] {
        let _ = docker.run_container(name, &format!("--network shop --restart always {options}"));
    }
    assert_connected(&docker, "the containers run");
    // Docker before version 29 does not say which container it restarts, so the two may exchange their addresses.
    let addresses = || BTreeSet::from(["one", "two"].map(|name| address(&docker, name)));
    let earlier_addresses = addresses();

    docker.stop_daemon("TERM");
    docker.start_daemon("");
    assert_connected(&docker, "Docker was restarted");

    let before = docker.command("inspect --format {{.State.Pid}} one");
    docker.stop_daemon("KILL");
    docker.start_daemon("");
    assert_connected(&docker, "Docker was killed");
    assert_eq!(addresses(), earlier_addresses);
    assert_ne!(docker.command("inspect --format {{.State.Pid}} one"), before, "Docker has started the container again");

    let before = docker.command("inspect --format {{.State.Pid}} one");
    docker.stop_daemon("KILL");
    docker.start_daemon("--live-restore");
    assert_eq!(docker.command("inspect --format {{.State.Pid}} one"), before, "the container goes on");
    assert_connected(&docker, "Docker was killed, and containers went on");

    docker.shell(POWER_FAILURE);
    docker.start_daemon("");
    assert_connected(&docker, "the host was switched off");
    assert_eq!(addresses(), earlier_addresses);

    docker.stop_driver();
    assert_reaches(&docker.container("one"), address(&docker, "two"));
    std::thread::scope(|scope| {
        let restart = scope.spawn(|| docker.command("restart --time 0 one"));
        eventually("Docker waits for the driver", || match docker.logs() {
            logs if logs.contains("Unable to connect to plugin") => Ok(()),
            logs => Err(logs),
        });
        docker.start_driver();
        restart.join().expect("the container is restarted");
    });
    assert_connected(&docker, "the driver was away");

    docker.command("rm --force one two fixed");
    docker.command("network rm shop");
    assert_eq!(docker.shell("find /var/lib/cnm /var/lib/cni -type f"), "", "{}", docker.logs());
}

#[test]
fn a_network_whose_file_is_damaged_is_named_and_can_be_removed() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    let id = docker.command(CREATE);
    let file = format!("/var/lib/cnm/docker/{}.json", id.trim());
    let _ = docker.run_container("one", "--network shop --stop-timeout 0");
    docker.shell(&format!(": >{file}"));

    let error = docker.try_command("restart one").error_text();
    assert!(error.contains(&file) && error.contains("docker network rm"), "{error}");
    docker.command("rm --force one");
    docker.command("network rm shop");
    assert_eq!(docker.shell("find /var/lib/cnm /var/lib/cni/results -type f; ip -br link show type vxlan"), "");

    docker.command(CREATE);
    let _ = docker.run_container("two", "--network shop --stop-timeout 0");
    docker.command("rm --force two");
}

#[test]
fn the_driver_recovers_from_missed_calls() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    docker.command(CREATE);
    for (name, options) in [("one", ""), ("two", ""), ("fixed", "--ip 10.94.77.9"), ("removed", "")] {
        let _ = docker.run_container(name, &format!("--network shop --stop-timeout 0 {options}"));
    }
    docker.cnm("check shop removed");
    docker.lose_calls(|| {
        docker.command("stop two fixed");
        docker.command("rm --force removed");
    });
    docker.command("start fixed two");
    assert_connected(&docker, "the containers were stopped without the driver");

    docker.lose_calls(|| drop(docker.command("network disconnect shop fixed")));
    docker.command("network connect --ip 10.94.77.9 shop fixed");
    assert_connected(&docker, "a container was disconnected without the driver");

    docker.lose_calls(|| {
        docker.command("rm --force one two fixed");
        docker.command("network rm shop");
    });
    docker.cnm("network rm shop");
    assert!(docker.links().iter().all(|link| !link.name.starts_with("vx")), "{:?}", docker.links());
    assert_eq!(docker.shell("find /var/lib/cnm /var/lib/cni -type f"), "", "{}", docker.logs());
}
