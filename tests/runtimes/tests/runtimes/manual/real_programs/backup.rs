//! Follows "Back up and restore". A lost host is replaced by a new one, which has only the installed cnm.

use cnm_runtime_tests::Systemd;
use cnm_tests::session::{read_commands, read_section};
use cnm_tests::{Host, Lan, Root, eventually};

use super::{boot_host, install, start_cluster, start_hosts, type_commands};

const PAGE: &str = include_str!("../../../../../../docs/backup.md");
const ENGINES: [&str; 2] = ["podman", "docker"];
const ARCHIVE: &str = "/root/cnm-backup.tar.gz";

const CREATE_DOCKER_NETWORK: &str =
    "docker network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 shop";
const RUN_WEB: &str = "podman run -d --name web --network shop busybox sh -c 'echo hello >index.html; httpd -f'";

/// What a host must have again after it has been restored.
#[derive(Debug, PartialEq)]
struct HostState {
    id: String,
    key: String,
    networks: String,
    allow_lists: String,
}

impl HostState {
    fn read(host: &Systemd) -> Self {
        Self {
            id: shell(host, "cat /var/lib/cni/overlay-agent/id"),
            key: shell(host, "grep ^key /etc/overlay-agent.toml"),
            networks: shell(host, "cnm network ls --format '{{.Name}} {{.Driver}}'"),
            allow_lists: shell(host, "cnm status | grep 'lists in force'"),
        }
    }
}

#[track_caller]
fn shell(host: &Systemd, script: &str) -> String {
    host.try_shell(script).expect_success()
}

/// Follows a section of the page. Before `cnm status`, it waits until the agents have found each other.
fn follow_section(heading: &str, hosts: &[Systemd; 2]) {
    let commands = read_commands(read_section(PAGE, heading));
    assert!(!commands.is_empty(), "{heading} has no commands");
    let status = commands.iter().position(|command| command.line == "cnm status").unwrap_or(commands.len());
    type_commands(&commands[..status], hosts);
    for (host, peer) in hosts.iter().zip(["host2", "host1"]) {
        eventually("the agent has one peer, which runs", || {
            let table = host.run("cnm overlay");
            let rows = Vec::from_iter(table.lines().filter(|row| row.starts_with(peer)));
            if matches!(rows[..], [row] if row.contains("running")) { Ok(()) } else { Err(table) }
        });
    }
    type_commands(&commands[status..], hosts);
}

/// Connects the sandbox `name` to the overlay `lab`, and returns its address.
fn connect_sandbox(host: &Systemd, name: &str) -> String {
    shell(host, &format!("cnm sandbox create {name} >/dev/null; cnm connect lab {name} | grep address"))
}

/// Starts the container `web`, and returns its address.
fn start_web(host: &Systemd) -> String {
    shell(host, RUN_WEB);
    host.run("podman inspect --format {{.NetworkSettings.Networks.shop.IPAddress}} web")
}

#[track_caller]
fn assert_docker_reaches_web(host: &Systemd) {
    host.run(CREATE_DOCKER_NETWORK);
    assert_eq!(host.run("docker run --rm --network shop busybox wget -qO- web"), "hello\n");
}

/// Cuts the power of the second host, and puts a new machine with its name and address in its place.
fn replace_second_host([first, second]: [Systemd; 2], lan: &Lan) -> [Systemd; 2] {
    second.lose_power().run("ip link delete eth0");
    let host = Host::with_root(&Root::debian_13());
    lan.connect(&host, 11);
    host.run("ip route add default via 10.1.2.1");
    let second = boot_host(host, "host2", ENGINES[1]);
    install_everywhere(&second);
    [first, second]
}

/// Installs cnm, also for Debian's containerd, which would otherwise ignore the allow-lists.
fn install_everywhere(host: &Systemd) {
    install(host);
    host.run("cnm install /usr/lib/cni");
}

fn upload_archive(host: &Systemd, base64: &str) {
    shell(host, &format!("echo {base64} | base64 --decode >{ARCHIVE}"));
}

#[test]
fn hosts_and_the_cluster_are_restored_as_shown() {
    let (hosts, lan) = start_cluster(ENGINES);
    hosts.iter().for_each(install_everywhere);
    hosts[0].run("podman network create -d overlay --subnet 10.94.0.0/16 shop");
    hosts[0].run("podman network create -d cnm-bridge -o allowTo=none back");
    hosts[0].run("cnm network create -d overlay --subnet 10.95.0.0/16 lab");
    hosts[1].run("cnm network create -o allowTo=internet agents");
    // These two take the first addresses, which `web` and `db` would get on a host that remembers nothing.
    hosts[0].run("podman run -d --name earlier --network shop busybox sleep 600");
    let web_address = start_web(&hosts[0]);
    assert_docker_reaches_web(&hosts[1]);
    connect_sandbox(&hosts[1], "earlier");
    let db_address = connect_sandbox(&hosts[1], "db");

    follow_section("Back up", &hosts);
    let states = hosts.each_ref().map(HostState::read);
    let archives = hosts.each_ref().map(|host| host.run(&format!("base64 --wrap 0 {ARCHIVE}")));
    assert_eq!(hosts[0].run(&format!("stat --format %a {ARCHIVE}")), "600\n");

    let hosts = replace_second_host(hosts, &lan);
    upload_archive(&hosts[1], &archives[1]);
    follow_section("Restore a host", &hosts);
    assert_eq!(HostState::read(&hosts[1]), states[1]);
    assert_eq!(connect_sandbox(&hosts[1], "db"), db_address);
    assert_docker_reaches_web(&hosts[1]);
    drop((lan, hosts));

    let (hosts, _lan) = start_hosts(ENGINES);
    for (host, archive) in hosts.iter().zip(&archives) {
        install_everywhere(host);
        upload_archive(host, archive);
    }
    follow_section("Restore a cluster", &hosts);
    assert_eq!(hosts.each_ref().map(HostState::read), states);
    assert_eq!(start_web(&hosts[0]), web_address);
    assert_eq!(connect_sandbox(&hosts[1], "db"), db_address);
    assert_docker_reaches_web(&hosts[1]);
}

#[test]
fn one_archive_restores_the_cluster_and_the_other_host_is_replaced() {
    let (hosts, lan) = start_cluster(ENGINES);
    hosts[0].run("podman network create -d overlay --subnet 10.94.0.0/16 shop");
    start_web(&hosts[0]);
    assert_docker_reaches_web(&hosts[1]);
    follow_section("Back up", &hosts);
    let archive = hosts[0].run(&format!("base64 --wrap 0 {ARCHIVE}"));
    drop((lan, hosts));

    let (hosts, _lan) = start_hosts(ENGINES);
    hosts.iter().for_each(install);
    upload_archive(&hosts[0], &archive);
    let mut restore = read_commands(read_section(PAGE, "Restore a host"));
    restore.retain(|command| command.line != "cnm status");
    for command in &mut restore {
        command.hosts = &[0];
    }
    type_commands(&restore, &hosts);
    start_web(&hosts[0]);

    follow_section("Replace a host that has no backup", &hosts);
    hosts[1].run("cnm network exists shop");
    assert_docker_reaches_web(&hosts[1]);
}
