//! `ctr run --cni`, which uses the first network in `/etc/cni/net.d`.

use cnm_runtime_tests::Containerd;
use cnm_tests::{OUTSIDE, eventually};
use serde_json::json;

/// The directories in which `ctr` of Debian and of upstream searches plugins.
const DIRECTORIES: [&str; 2] = ["/usr/lib/cni", "/opt/cni/bin"];

/// Starts containerd, and writes a network and mounts cnm's plugins where `ctr` searches them.
fn start_containerd() -> Containerd {
    let containerd = Containerd::without_network();
    let network = json!({
        "cniVersion": "1.0.0",
        "name": "plain",
        "plugins": [{
            "type": "bridge", "bridge": "br-plain", "isDefaultGateway": true, "ipMasq": true,
            "ipam": { "type": "host-local", "ranges": [[{ "subnet": "10.4.0.0/24" }]] },
        }],
    });
    containerd.write_file("/etc/cni/net.d/10-plain.conflist", network.to_string());
    for directory in DIRECTORIES.iter().filter(|directory| std::path::Path::new(directory).is_dir()) {
        let bind = ["--bind", containerd.plugins().directory(), directory];
        let _ = containerd.run_with_env(&[], "mount", &bind).expect_success();
    }
    containerd
}

/// Runs a container. `options` are passed to `ctr run`, `command` runs in the container.
#[track_caller]
fn run(containerd: &Containerd, name: &str, options: &str, command: &str) {
    let group = containerd.control_group();
    let fixed = format!("--cgroup {group}/{name} --snapshotter native --cni --null-io");
    let line = format!("run {options} {fixed} localhost/pause:1 {name} {command}");
    let _ = containerd.ctr(&line).expect_success();
}

#[test]
fn a_container_in_the_background_reaches_the_outside() {
    let containerd = start_containerd();
    let _outside = containerd.outside();
    run(&containerd, "web", "--detach", "");
    let tasks = containerd.ctr("task ls").expect_success();
    let task = tasks.lines().find(|line| line.starts_with("web")).unwrap_or_else(|| panic!("web runs: {tasks}"));
    let pid = task.split_whitespace().nth(1).and_then(|pid| pid.parse().ok());
    let container = containerd.sandbox_of_process("web", pid.unwrap_or_else(|| panic!("a process id: {task}")));
    container.assert_reaches("10.4.0.1");
    container.assert_reaches(OUTSIDE[0]);
    let results = containerd.list_directory("/var/lib/cni/results");
    assert!(results.contains(&"plain-default-web-eth0".to_owned()), "{results:?}");
    drop(container);
    let _ = containerd.ctr("task rm --force web").expect_success();
    let _ = containerd.ctr("container rm web").expect_success();
    // ctr does not call DEL, but the veth is deleted with the namespace.
    eventually("the kernel deletes the namespace and its veth", || match containerd.ports("br-plain").as_slice() {
        [] => Ok(()),
        left => Err(format!("{left:?}")),
    });
    containerd.assert_no_processes(&["containerd --config"]);
}

mod cnm_only {
    use super::*;

    #[test]
    fn a_container_starts_again_under_its_name() {
        let containerd = start_containerd();
        for _ in 0..2 {
            run(&containerd, "web", "--detach", "");
            assert_eq!(containerd.reserved_addresses("plain").len(), 1);
            let _ = containerd.ctr("task rm --force web").expect_success();
            let _ = containerd.ctr("container rm web").expect_success();
        }
    }

    /// ctr calls DEL without a namespace. Then the reference plugin leaves rules for masquerading.
    #[test]
    fn a_container_in_the_foreground_leaves_nothing() {
        let containerd = start_containerd();
        run(&containerd, "first", "--rm", "/bin/sleep 0.1");
        let before = containerd.snapshot();
        // The command succeeds only if the container has an eth0.
        run(&containerd, "web", "--rm", "/bin/ip link show eth0");
        containerd.assert_unchanged(&before);
        containerd.assert_no_processes(&["containerd --config"]);
    }

    /// ctr uses the file of `cnm network create`, and `cnm` finds the container by the name that ctr has given it.
    #[test]
    fn ctr_and_cnm_use_the_same_networks() {
        let containerd = start_containerd();
        containerd.run("rm /etc/cni/net.d/10-plain.conflist");
        let (program, directory) = (containerd.plugins().program("cnm"), containerd.plugins().directory());
        let cnm = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let program = program.to_str().expect("a path");
            containerd.run_with_env(&[("CNI_PATH", directory)], program, &words).expect_success()
        };
        cnm("network create --subnet 10.4.0.0/24 first");
        cnm("network create --subnet 10.4.1.0/24 second");
        run(&containerd, "web", "--detach", "");
        assert!(cnm("network connect second web").contains("eth1 of web is connected to second"));
        assert!(
            cnm("network ls --format {{.Name}}:{{.Endpoints}} --filter type=custom").contains("first:1\nsecond:1\n")
        );
        let _ = containerd.ctr("task rm --force web").expect_success();
        let _ = containerd.ctr("container rm web").expect_success();
        let mut output = String::new();
        eventually("the kernel deletes the namespace", || {
            // The kernel may delete the namespace only after `prune` has looked at the first network.
            output += &cnm("network prune --force");
            if output.matches("removed the network").count() == 2 { Ok(()) } else { Err(output.clone()) }
        });
        containerd.assert_no_processes(&["containerd --config"]);
    }
}
