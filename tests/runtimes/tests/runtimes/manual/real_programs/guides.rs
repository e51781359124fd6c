//! The sessions of the guides to the installation, to networks, to podman and to Docker.

use cnm_tests::session::read_section;

use super::{follow, install, start_cluster, start_hosts};
use crate::dist::VERSION;

const INSTALL: &str = include_str!("../../../../../../docs/install.md");
const NETWORKS: &str = include_str!("../../../../../../docs/networks.md");
const PODMAN: &str = include_str!("../../../../../../docs/podman.md");
const DOCKER: &str = include_str!("../../../../../../docs/docker.md");

#[test]
fn the_installation_works_as_shown() {
    let (hosts, _lan) = start_hosts(["podman", "podman"]);
    let _ = hosts[0].try_shell("cd /root; sha256sum cnm-*.tar.gz >SHA256SUMS").expect_success();
    // The package is an alternative to `cnm install`, and has its own tests.
    let page = INSTALL.replace(read_section(INSTALL, "Packages"), "");
    follow(&page.replace("VERSION", VERSION).replace("ARCH", "amd64"), &hosts);
}

#[test]
fn the_guide_to_networks_works_as_shown() {
    let (hosts, _lan) = start_hosts(["podman", "podman"]);
    install(&hosts[0]);
    follow(NETWORKS, &hosts);
}

#[test]
fn the_guide_to_podman_works_as_shown() {
    let (hosts, _lan) = start_cluster(["podman", "podman"]);
    follow(PODMAN.split_once("## Rootless podman").expect("the heading").0, &hosts);
}

#[test]
fn the_guide_to_docker_works_as_shown() {
    let (hosts, _lan) = start_cluster(["docker", "docker"]);
    let compose_file = DOCKER.split("```").find_map(|block| block.strip_prefix("yaml")).expect("a code block");
    for host in &hosts {
        host.machine().write_file("/root/compose.yaml", compose_file);
    }
    follow(DOCKER, &hosts);
}
