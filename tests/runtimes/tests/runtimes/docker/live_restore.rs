//! Containers in several overlays keep running while dockerd restarts with `--live-restore`.

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Root, eventually};

use super::{CREATE, assert_reaches};

/// The options that connect a container to the first two networks of [`create_networks`].
pub(super) const TWO_NETWORKS: &str = "--stop-timeout 0 --network shop --network back";

/// Restarts dockerd with `--live-restore`. Containers keep running if the previous dockerd had that option, too.
pub(super) fn restart_daemon(docker: &Docker) {
    docker.stop_daemon("TERM");
    docker.start_daemon("--live-restore");
}

/// Creates the overlays `shop`, `back` and `store`.
pub(super) fn create_networks(docker: &Docker) {
    for (name, subnet) in [("shop", "10.94"), ("back", "10.95"), ("store", "10.96")] {
        docker.command(&CREATE.replace("shop", name).replace("10.94", subnet));
    }
}

/// Whether Docker creates a container's network namespace before it calls the driver.
pub(super) fn is_docker_28(docker: &Docker) -> bool {
    docker.command("version --format {{.Server.Version}}").as_str() >= "28"
}

/// Removes the containers and the networks, and checks that dockerd survives and that nothing is left.
#[track_caller]
pub(super) fn assert_removable(docker: &Docker, containers: &str) {
    docker.command(&format!("stop {containers}"));
    docker.command(&format!("rm {containers}"));
    docker.command("network rm shop back store");
    assert!(!docker.logs().contains("panic:"), "{}", docker.logs());
    assert!(docker.links().iter().all(|link| !link.name.starts_with("cnm-")), "{:?}", docker.links());
    assert_eq!(docker.shell("find /var/lib/cnm/docker /var/lib/cni -type f"), "", "{}", docker.logs());
}

/// Checks that a container has the interface that Docker and `cnm` expect in each of these networks, and reaches the
/// container `peer` there.
#[track_caller]
fn assert_connected(docker: &Docker, name: &str, networks: &[&str]) {
    let container = docker.container(name);
    for network in networks {
        eventually("the interface has its name and routes", || {
            let checked = docker.try_cnm(&[], &format!("check {network} {name}"));
            if checked.status.success() { Ok(()) } else { Err(checked.error_text() + &docker.logs()) }
        });
        let endpoint = docker.endpoint(name, network);
        let links = container.links();
        assert!(
            links.iter().any(|link| link.up && endpoint["MacAddress"] == link.mac.as_str()),
            "{endpoint} {links:?}"
        );

        let peer = docker.endpoint("peer", network);
        assert_reaches(&container, peer["IPAddress"].as_str().and_then(|text| text.parse().ok()).expect("an address"));
    }
}

#[test]
fn a_container_in_several_overlays_can_be_disconnected_and_stopped_after_a_live_restore() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    restart_daemon(&docker);
    create_networks(&docker);
    let _ = docker.run_container("peer", &format!("{TWO_NETWORKS} --network store"));
    let api = docker.run_container("api", TWO_NETWORKS);
    docker.command("network connect --driver-opt com.docker.network.endpoint.ifname=storage store api");
    assert_connected(&docker, "api", &["shop", "back", "store"]);

    let second = if is_docker_28(&docker) { "cnm1" } else { "cnm10" };
    let mut names: Vec<String> =
        api.links().into_iter().filter(|link| link.kind == "veth").map(|link| link.name).collect();
    names.sort();
    assert_eq!(names, ["cnm0", second, "eth0", "storage"]);
    let traffic = docker.command("stats --no-stream --format {{.NetIO}} api");
    assert!(traffic != "--" && traffic != "0B / 0B", "Docker finds a renamed interface: {traffic}");

    restart_daemon(&docker);
    assert_connected(&docker, "api", &["shop", "back", "store"]);
    for (network, others) in [("back", ["shop", "store"]), ("shop", ["back", "store"])] {
        // A network with `ingress` adds such a rule.
        let endpoint = docker.endpoint("api", network);
        api.run(&format!("ip rule add from {} lookup 100", endpoint["IPAddress"].as_str().unwrap()));

        docker.command(&format!("network disconnect {network} api"));
        assert_connected(&docker, "api", &others);
        assert!(!api.run("ip rule").contains("lookup 100"), "{}", docker.logs());
        docker.command(&format!("network connect {network} api"));
        assert_connected(&docker, "api", &[network]);
    }

    restart_daemon(&docker);
    assert_connected(&docker, "api", &["shop", "back", "store"]);
    assert!(!docker.logs().contains("populate fields"), "Docker restores each container: {}", docker.logs());
    drop(api);
    assert_removable(&docker, "api peer");
}

#[test]
fn an_interface_keeps_its_routes_when_docker_moves_it() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    create_networks(&docker);
    let _ = docker.run_container("peer", "--stop-timeout 0 --network shop");

    // Earlier versions start the container's process without waiting for the routes.
    if is_docker_28(&docker) {
        let group = docker.control_group();
        let routes =
            docker.command(&format!("run --name once --cgroup-parent={group} {TWO_NETWORKS} busybox ip route"));
        for route in ["default via 10.94.", "default via 10.95.", "dev cnm0 ", "dev cnm1 "] {
            assert!(routes.contains(route), "{routes}");
        }
        docker.command("rm once");
    }

    // When a legacy link is removed, Docker takes all interfaces out of the container, and asks for them again.
    let _ = docker.run_container("wiki", "--stop-timeout 0");
    let _ = docker.run_container("tool", "--stop-timeout 0 --link wiki:wiki");
    docker.command("network connect shop tool");
    assert_connected(&docker, "tool", &["shop"]);
    docker.command("rm --link tool/wiki");
    assert_connected(&docker, "tool", &["shop"]);

    assert_removable(&docker, "tool wiki peer");
}
