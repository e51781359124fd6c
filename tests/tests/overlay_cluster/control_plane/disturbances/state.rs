//! `overlay-agent` without a usable state directory.

use std::thread;

use cnm_tests::cluster::{Agents, Cluster, Node, Overlay, Plan};
use cnm_tests::{AddResult, Conf, Sandbox, eventually};

const DIRECTORY: &str = "/var/lib/cni/overlay-agent";
const FALLBACK: &str = "/run/overlay-agent.state";

/// Why the directory is not usable: shell commands that cause it and that correct it, and words of the problem.
struct Fault {
    cause: &'static str,
    cure: &'static str,
    words: &'static str,
}

const FAULTS: [Fault; 4] = [
    // As under a systemd unit without `StateDirectory`. The plugins do not run in that unit, so they can write their
    // directory.
    Fault {
        cause: "mkdir -p networks; mount -t tmpfs none networks; mount -o remount,bind,ro /var/lib/cni",
        cure: "mount -o remount,bind,rw /var/lib/cni",
        words: "Read-only file system",
    },
    Fault {
        cause: "mkdir overlay-agent; mount --bind -o ro overlay-agent overlay-agent",
        cure: "umount overlay-agent",
        words: "Read-only file system",
    },
    Fault { cause: "touch overlay-agent", cure: "rm overlay-agent", words: "File exists" },
    Fault {
        cause: "mkdir overlay-agent; mount -t tmpfs -o size=4k none overlay-agent; echo >overlay-agent/full",
        cure: "mount -o remount,size=1m overlay-agent",
        words: "No space left",
    },
];

/// Runs shell commands in `/var/lib/cni`.
#[track_caller]
fn shell(host: &Node, commands: &str) {
    host.write_file("/run/commands", format!("cd /var/lib/cni; {commands}"));
    host.run("sh -e /run/commands");
}

fn conf() -> Conf {
    Conf::new("vxlan-overlay", "overlay").with("vni", 94).subnet("10.94.0.0/16").with_nat()
}

/// Each host needs a second for its first container, so all connect theirs at the same time.
fn attach_everywhere(cluster: &Cluster, name: &str) -> Vec<(Sandbox, AddResult)> {
    thread::scope(|scope| {
        let threads: Vec<_> = cluster.hosts().map(|host| scope.spawn(move || host.attach(&conf(), name))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a container")).collect()
    })
}

#[track_caller]
fn wait_for_file(host: &Node, path: &str, exists: bool) {
    eventually(&format!("{path} exists: {exists}"), || {
        match host.try_run(&format!("test -e {path}")).status.success() {
            is_there if is_there == exists => Ok(()),
            _ => Err(host.read_file("/run/overlay-agent.log").unwrap_or_default()),
        }
    });
}

#[test]
fn hosts_keep_their_subnets_without_a_state_directory_and_save_them_later() {
    // The address of each host ends with 1, so only one gets the host subnet that its address selects.
    let cluster = Cluster::build(Plan::hosts(FAULTS.len()));
    cluster.hosts().zip(&FAULTS).for_each(|(host, fault)| shell(host, fault.cause));
    let mut agents = Agents::start(&cluster);
    for (host, fault) in cluster.hosts().zip(&FAULTS) {
        agents.wait_for_problem(host, &["cannot save its state", DIRECTORY, fault.words, "a writable directory"]);
        agents.wait_for_hosts(host, FAULTS.len() - 1);
    }
    let first = attach_everywhere(&cluster, "first");
    let gateway_mac = |host: &Node| host.run("cat /sys/class/net/ov94/address");
    let macs: Vec<String> = cluster.hosts().map(gateway_mac).collect();
    for host in cluster.hosts() {
        let log = host.read_file("/run/overlay-agent.log").expect("a log");
        assert_eq!(log.lines().filter(|line| line.contains(DIRECTORY)).count(), 1, "{log}");
    }

    // When the last container is deleted, the kernel forgets the host subnet and the gateway. ADD finds them without
    // the agent.
    for (host, (sandbox, result)) in cluster.hosts().zip(&first) {
        host.del(&conf().prev_result(result), sandbox).succeeds_silently();
        agents.restart(host);
        agents.wait_for_problem(host, &["cannot save its state"]);
    }
    agents.kill(cluster.host(4));
    let second = attach_everywhere(&cluster, "second");
    agents.restart(cluster.host(4));
    for ((_, before), (_, after)) in first.iter().zip(&second) {
        assert_eq!(after.gateway(0), before.gateway(0));
    }
    assert_eq!(cluster.hosts().map(gateway_mac).collect::<Vec<_>>(), macs);
    cluster.assert_tables_exact(&Overlay::new("overlay", 94).with("bridge", "ov94"), &[1, 2, 3, 4]);
    second[1..].iter().for_each(|(sandbox, _)| sandbox.assert_reaches(second[0].1.ip()));

    let read_id = |host: &Node, directory: &str| host.read_file(&format!("{directory}/id")).expect("an id");
    let ids: Vec<String> = cluster.hosts().map(|host| read_id(host, FALLBACK)).collect();
    cluster.hosts().zip(&FAULTS).for_each(|(host, fault)| shell(host, fault.cure));
    for (host, id) in cluster.hosts().zip(ids) {
        agents.wait_for_no_problems(host);
        assert_eq!(read_id(host, DIRECTORY), id);
        wait_for_file(host, &format!("{DIRECTORY}/94.json"), true);
        wait_for_file(host, FALLBACK, false);
    }
}

#[test]
fn a_host_without_a_state_directory_keeps_its_id_after_a_reboot_and_releases_a_removed_network() {
    let cluster = Cluster::build(Plan::hosts(2));
    let host = cluster.host(1);
    shell(host, FAULTS[0].cause);
    let mut agents = Agents::start(&cluster);
    agents.wait_for_hosts(host, 1);
    let id = host.read_file(&format!("{FALLBACK}/id")).expect("an id");
    agents.kill(host);
    host.run(&format!("rm -r {FALLBACK}"));
    agents.restart(host);
    agents.wait_for_hosts(host, 1);
    assert_eq!(host.read_file(&format!("{FALLBACK}/id")), Some(id));

    // `cnm network rm` deletes the network's file. The other host saves this host's claims in its state, where the test
    // reads them.
    let wait_for_claim = |exists: bool| {
        eventually(&format!("the claim exists: {exists}"), || {
            agents.reload(cluster.host(2));
            let hosts = cluster.host(2).read_file(&format!("{DIRECTORY}/hosts.json")).unwrap_or_default();
            if hosts.contains("10.94.1.0/24") == exists { Ok(()) } else { Err(hosts) }
        });
    };
    let (sandbox, result) = host.attach(&conf(), "web");
    host.del(&conf().prev_result(&result), &sandbox).succeeds_silently();
    wait_for_claim(true);
    host.run(&format!("rm {FALLBACK}/94.json"));
    agents.reload(host);
    wait_for_claim(false);
}

#[test]
fn damaged_state_files_are_reported_and_kept() {
    let cluster = Cluster::build(Plan::hosts(2));
    let host = cluster.host(1);
    shell(host, r"mkdir overlay-agent; cd overlay-agent; printf '\377\376' >id; : >hosts.json; echo '{' >94.json");
    let agents = Agents::start(&cluster);
    agents.wait_for_problem(host, &["damaged file", &format!("{DIRECTORY}/id")]);
    assert_eq!(host.read_file(&format!("{DIRECTORY}/94.json")).as_deref(), Some("{\n"));
    assert_eq!(host.read_file(&format!("{DIRECTORY}/hosts.json")).as_deref(), Some(""));
    shell(host, "cd overlay-agent; rm id hosts.json 94.json");
    let id = eventually("a new id", || host.read_file(&format!("{DIRECTORY}/id")).ok_or_else(String::new));

    agents.wait_for_hosts(host, 1);
    let status = agents.status(host);
    assert_eq!([&status["version"], &status["hosts"][0]["version"]], [env!("CARGO_PKG_VERSION"); 2]);

    // A deleted directory does not mean that the networks are removed.
    let (sandbox, result) = host.attach(&conf(), "web");
    host.del(&conf().prev_result(&result), &sandbox).succeeds_silently();
    host.run(&format!("mv {DIRECTORY} {DIRECTORY}.old"));
    agents.reload(host);
    wait_for_file(host, &format!("{DIRECTORY}/id"), true);
    assert_eq!(host.read_file(&format!("{DIRECTORY}/id")), Some(id));
    assert!(host.read_file(&format!("{DIRECTORY}/94.json")).is_some_and(|claim| claim.contains("10.94.1.0/24")));
}
