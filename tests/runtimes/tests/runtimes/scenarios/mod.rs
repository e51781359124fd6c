//! The same two scenarios with Nomad, containerd 2 and Apptainer: the life of a host, and an overlay across two hosts.
//! Each has many steps, because the start of a runtime takes long.

mod live_keys;

mod cnm_only {
    /// Modules with this name belong to `make test-slow`.
    mod slow {
        mod apptainer;
        mod containerd2;
        mod nomad;
    }
}

use std::collections::BTreeSet;
use std::net::IpAddr;

use cnm_runtime_tests::Machine;
use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{Host, Root, Running, Sandbox, eventually};

use crate::overlay::{assert_every_host_publishes, start_agent};

/// The name of the network in both scenarios.
const NETWORK: &str = "shop";

/// The containers that together use all addresses of the bridge network, with their published ports.
const CONTAINERS: [(&str, Option<u16>); 5] =
    [("web", Some(8080)), ("db", None), ("third", None), ("fourth", None), ("last", None)];

/// A container runtime on one host, whose containers are in [`NETWORK`].
trait Runtime {
    fn machine(&self) -> &Machine<&Host>;
    /// Lets the runtime use the network, whose file `cnm network create` has written.
    fn use_network(&self);
    /// Starts a container with this DNS name, which publishes its TCP port 80 as `port`. The error is the runtime's.
    fn try_start(&self, name: &str, port: Option<u16>) -> Result<(), String>;
    /// Stops and removes a container, and returns after the runtime's DEL.
    fn stop(&self, name: &str);
    /// Returns the network namespace of a running container.
    fn sandbox(&self, name: &str) -> Sandbox;
    /// Cuts the power of the host, and starts the runtime and these containers again.
    fn reboot(&self, containers: &[(&str, Option<u16>)]);

    /// Checks that the runtime considers the network usable.
    fn assert_network_is_ready(&self) {}

    #[track_caller]
    fn start(&self, name: &str, port: Option<u16>) {
        self.try_start(name, port).unwrap_or_else(|error| panic!("{name} does not start: {error}"));
    }
}

/// Creates hosts with Debian sid. Their agents are configured, but do not run.
fn build_cluster(hosts: usize) -> Cluster {
    let cluster = Cluster::build(Plan::hosts(hosts).switched().root(&Root::debian_sid()));
    let _configured = Agents::configure(&cluster);
    for host in cluster.hosts() {
        host.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n");
    }
    cluster
}

/// Runs `cnm`, which must succeed, and returns its output.
#[track_caller]
fn cnm(runtime: &impl Runtime, line: &str) -> String {
    runtime.machine().try_cnm(&[], line).expect_success()
}

/// Checks the exit status of `cnm status`, and returns its output.
#[track_caller]
fn assert_status(runtime: &impl Runtime, code: i32) -> String {
    let status = runtime.machine().try_cnm(&[], "status");
    let output = status.text() + &status.error_text();
    assert_eq!(status.status.code(), Some(code), "cnm status: {output}");
    output
}

/// Cuts the power of a host. Afterwards, the files of the plugins are older than the boot, as after a real one.
fn lose_power(machine: &Machine<&Host>) {
    machine.lose_power();
    machine.shell("find /var/lib/cni -exec touch -d 2001-01-01 {} +");
}

/// Returns the IPv4 address of a container.
#[track_caller]
fn address(sandbox: &Sandbox) -> IpAddr {
    let links = sandbox.json("ip -j -4 address show dev eth0");
    let address = links[0]["addr_info"][0]["local"].as_str().and_then(|text| text.parse().ok());
    address.unwrap_or_else(|| panic!("{} has no address: {links}", sandbox.label()))
}

/// Returns the IPv4 addresses that the resolver returns to a container for a name.
fn resolve(sandbox: &Sandbox, name: &str) -> BTreeSet<IpAddr> {
    let outcome = sandbox.try_run(&format!("busybox nslookup -type=a {name} 127.0.0.11"));
    let response = outcome.text();
    if !response.contains("Address: ") {
        eprintln!("{name} has no address for {}: {response}{}", sandbox.label(), outcome.error_text());
    }
    response.lines().filter_map(|line| line.strip_prefix("Address: ")?.parse().ok()).collect()
}

/// Waits until a name has exactly these addresses. Addresses on other hosts arrive by gossip.
#[track_caller]
fn wait_for_name(sandbox: &Sandbox, name: &str, addresses: &[IpAddr]) {
    let expected: BTreeSet<IpAddr> = addresses.iter().copied().collect();
    eventually(&format!("{name} is {expected:?} for {}", sandbox.label()), || {
        let resolved = resolve(sandbox, name);
        if resolved == expected { Ok(()) } else { Err(format!("{resolved:?}")) }
    });
}

/// Whether another machine reaches this container's port 80 through `port` on the first host.
fn is_published(cluster: &Cluster, port: u16, sandbox: &Sandbox) -> bool {
    let _server = NamedServer::start(sandbox, 80, "container");
    let target = (cluster.host(1).address(Family::V4, 0), port).into();
    ask(cluster.outside(), target, false) == format!("container {}", cluster.outside_address(Family::V4))
}

/// Checks that `web` has its port and reaches `db` by name.
#[track_caller]
fn assert_containers_work(cluster: &Cluster, runtime: &impl Runtime) {
    let (web, db) = (runtime.sandbox("web"), address(&runtime.sandbox("db")));
    assert!(is_published(cluster, 8080, &web), "web does not have its port");
    assert_eq!(resolve(&web, "db"), [db].into());
    web.assert_reaches(db);
}

/// The scenario on one host with a bridge network. It ends without containers.
fn run_life_of_a_host(cluster: &Cluster, runtime: &impl Runtime) {
    cnm(runtime, &format!("network create --subnet 10.7.0.0/29 {NETWORK}"));
    runtime.use_network();
    for (name, port) in &CONTAINERS[..2] {
        runtime.start(name, *port);
    }
    assert_containers_work(cluster, runtime);
    assert_status(runtime, 0);

    stop_and_start_again(cluster, runtime);
    flush_and_repair(cluster, runtime);
    fill_network(runtime);

    // The network is full, so the containers need the addresses from before the reboot.
    runtime.reboot(&CONTAINERS);
    assert_containers_work(cluster, runtime);
    for (name, _) in &CONTAINERS[2..] {
        runtime.stop(name);
    }
    assert_status(runtime, 0);

    for (name, _) in &CONTAINERS[..2] {
        runtime.stop(name);
    }
    assert_eq!(runtime.machine().reserved_addresses(NETWORK), [""; 0]);
    assert_status(runtime, 0);
}

fn stop_and_start_again(cluster: &Cluster, runtime: &impl Runtime) {
    runtime.stop("web");
    assert_eq!(runtime.machine().reserved_addresses(NETWORK), [address(&runtime.sandbox("db")).to_string()]);
    assert_eq!(resolve(&runtime.sandbox("db"), "web"), [].into());

    runtime.start("web", Some(8080));
    assert_containers_work(cluster, runtime);
}

fn flush_and_repair(cluster: &Cluster, runtime: &impl Runtime) {
    runtime.machine().run("nft flush ruleset");
    assert!(!is_published(cluster, 8080, &runtime.sandbox("web")), "the port works without rules");
    assert_status(runtime, 1);

    cnm(runtime, "repair");
    assert_containers_work(cluster, runtime);
    assert_status(runtime, 0);
}

/// Starts the other [`CONTAINERS`], and checks that the address of one that stops in the full network is free again.
fn fill_network(runtime: &impl Runtime) {
    for (name, port) in &CONTAINERS[2..] {
        runtime.start(name, *port);
    }
    runtime.assert_network_is_ready();
    let status = runtime.machine().try_cnm(&[], "status").text();
    assert!(status.contains("10.7.0."), "cnm status does not name the full range: {status}");

    let refused = runtime.try_start("extra", None).expect_err("the network is full");
    assert!(refused.contains("no IP addresses available"), "{refused}");
    assert_eq!(runtime.machine().reserved_addresses(NETWORK).len(), CONTAINERS.len());

    let freed = address(&runtime.sandbox("last"));
    runtime.stop("last");
    assert!(!runtime.machine().reserved_addresses(NETWORK).contains(&freed.to_string()), "{freed} is still reserved");
    runtime.start("last", None);
    assert_eq!(address(&runtime.sandbox("last")), freed);
}

/// The scenario on two hosts with an overlay. It ends without containers.
///
/// The processes of `overlay-agent` are added to `agents`. They end with the runtimes, so drop them later.
fn run_overlay<R: Runtime>(cluster: &Cluster, runtimes: &[R; 2], agents: &mut Vec<Running>) {
    agents.extend(runtimes.iter().map(|runtime| start_agent(runtime.machine())));
    for runtime in runtimes {
        eventually("the agent answers", || match runtime.machine().try_cnm(&[], "cluster ls") {
            hosts if hosts.text().contains("h1") && hosts.text().contains("h2") => Ok(()),
            hosts => Err(hosts.text() + &hosts.error_text()),
        });
        cnm(runtime, &format!("network create -d overlay -o ingress --subnet 10.94.0.0/16 {NETWORK}"));
        runtime.use_network();
    }

    let [first, second] = runtimes;
    first.start("one", Some(8080));
    second.start("two", Some(8080));
    let mut containers = vec![("one", first.sandbox("one")), ("two", second.sandbox("two"))];
    for (_, sandbox) in &containers {
        for (name, other) in &containers {
            wait_for_name(sandbox, name, &[address(other)]);
            eventually(&format!("{name} is reached"), || {
                sandbox.ping(address(other)).then_some(()).ok_or_else(String::new)
            });
        }
    }
    assert_every_host_publishes(cluster, &containers);
    for runtime in runtimes {
        assert_status(runtime, 0);
    }

    // A host without a container keeps publishing the port.
    containers.pop();
    second.stop("two");
    wait_for_name(&containers[0].1, "two", &[]);
    assert_every_host_publishes(cluster, &containers);
    drop(containers);
    first.stop("one");
}
