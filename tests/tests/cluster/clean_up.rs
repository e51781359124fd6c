//! A cluster leaves no namespaces and processes.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, Stdio};

use cnm_tests::cluster::{Cluster, Evpn, Family, ManualVxlan, Plan};
use cnm_tests::eventually;

use crate::{net_link, open_net, processes_in};

/// Returns all namespaces that this process has open.
fn open_namespaces() -> Vec<String> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd").expect("a /proc").flatten() {
        if let Ok(target) = std::fs::read_link(entry.path()) {
            all.push(target.to_string_lossy().into_owned());
        }
    }
    all.retain(|target| target.starts_with("net:") || target.starts_with("mnt:"));
    all
}

/// Opens the network namespaces of all hosts, so that other tests cannot get namespaces with the same inode numbers.
fn hold(cluster: &Cluster) -> Vec<File> {
    cluster.hosts().map(|host| File::open(host.net_path()).expect("a namespace")).collect()
}

/// Runs an ignored test in a process of its own. With `cargo test`, the current process has the namespaces of other
/// tests open.
#[track_caller]
fn run_alone(test: &str) {
    #[expect(clippy::disallowed_methods, reason = "this test program, not a plugin")]
    let mut command = Command::new(std::env::current_exe().expect("the path of this program"));
    let output = command.args(["--ignored", "--exact", test]).output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(" 1 passed;"), "{text}");
}

#[test]
fn a_dropped_cluster_leaves_no_namespace() {
    run_alone("clean_up::child_process::drop_a_cluster");
}

mod child_process {
    use super::*;

    #[test]
    #[ignore = "`a_dropped_cluster_leaves_no_namespace` runs this in another process"]
    fn drop_a_cluster() {
        let cluster = Cluster::build(Plan::hosts(3).two_cables());
        ManualVxlan::new(5, Family::V4).build(&cluster);
        let nets: Vec<String> = cluster.hosts().map(|host| net_link(host)).collect();
        let before = open_namespaces();
        assert!(nets.iter().all(|net| before.contains(net)), "{nets:?} {before:?}");
        let open = hold(&cluster);
        drop(cluster);
        assert!(nets.iter().all(|net| processes_in(net).is_empty()));
        drop(open);
        assert_eq!(open_namespaces(), Vec::<String>::new(), "descriptors of namespaces are left");
    }

    #[test]
    #[ignore = "`a_panic_leaves_no_namespace_and_no_process` runs this in another process"]
    fn panic_with_a_cluster() {
        let (mut nets, mut open) = (Vec::new(), Vec::new());
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let cluster = Cluster::with_hosts(3);
            let host = cluster.host(2);
            nets = cluster.hosts().map(|host| net_link(host)).collect();
            open = hold(&cluster);
            host.write_file("/run/work", "setsid sleep 600 </dev/null >/dev/null 2>&1 &");
            host.run("sh /run/work");
            eventually("a process runs on h2", || match processes_in(&nets[1]).as_slice() {
                [_] => Ok(()),
                other => Err(format!("{other:?}")),
            });
            panic!("a test that fails");
        }));
        let message = outcome.expect_err("it panics");
        assert_eq!(message.downcast_ref(), Some(&"a test that fails"));
        for net in &nets {
            eventually("the processes of the cluster end", || match processes_in(net) {
                left if left.is_empty() => Ok(()),
                left => Err(format!("{left:?}")),
            });
        }
        drop(open);
        assert_eq!(open_namespaces(), Vec::<String>::new(), "descriptors of namespaces are left");
    }

    #[test]
    #[ignore = "`a_killed_test_leaves_no_frr` runs this in another process"]
    fn run_frr_until_killed() {
        let cluster = Cluster::build(Plan::hosts(2).loopback());
        let _evpn = Evpn::start(&cluster);
        for host in cluster.hosts() {
            eprintln!("{}", net_link(host));
        }
        loop {
            std::thread::park();
        }
    }
}

#[test]
fn a_panic_leaves_no_namespace_and_no_process() {
    run_alone("clean_up::child_process::panic_with_a_cluster");
}

#[test]
fn a_killed_test_leaves_no_frr() {
    #[expect(clippy::disallowed_methods, reason = "this test program, not a plugin")]
    let mut command = Command::new(std::env::current_exe().expect("the path of this program"));
    command.args(["--ignored", "--exact", "clean_up::child_process::run_frr_until_killed", "--nocapture"]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts");
    let lines = BufReader::new(child.stderr.take().expect("a pipe")).lines().map(|line| line.expect("text"));
    let nets: Vec<String> = lines.filter(|line| line.starts_with("net:[")).take(2).collect();
    assert_eq!(nets.len(), 2, "the test runs");
    let mut open = Vec::new();
    for net in &nets {
        let processes = processes_in(net);
        assert!(processes.len() >= 4, "unshare, sh, zebra and bgpd run");
        open.push(open_net(&processes[0]));
    }
    child.kill().expect("it runs");
    let _ = child.wait();
    for net in &nets {
        eventually("FRR ends", || match processes_in(net) {
            left if left.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        });
    }
}
