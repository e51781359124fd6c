//! Commands that visit every container: their work grows no faster than the host, and they show their progress.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use cnm_tests::{Conf, Sandbox};
use serde_json::{Value, json};

use crate::test_host::{TestHost, cnm_program, has_link};

/// Returns how many programs a command starts, and how many bytes all of them read from the kernel.
fn cost(host: &TestHost, command: &str) -> (usize, usize) {
    let environment = format!("env NETCONFPATH=/run/conf CNI_PATH={}", host.plugins().directory());
    host.run("rm -rf /run/trace");
    host.run("mkdir /run/trace");
    host.run(&format!("{environment} strace -ff -s0 -e execve,recvfrom -o /run/trace/of {} {command}", cnm_program()));

    let calls = host.run("grep -rh = /run/trace");
    let results = |name: &'static str| {
        let of_name = calls.lines().filter(move |line| line.starts_with(name));
        of_name.filter_map(|line| line.rsplit(" = ").next()?.parse::<usize>().ok())
    };
    (results("execve").count(), results("recvfrom").sum())
}

#[test]
fn four_times_as_many_networks_cost_four_times_as_much() {
    const COMMANDS: [&str; 3] = ["repair", "graph", "prune"];
    let host = TestHost::new();
    let mut sandboxes = Vec::new();
    let [few, many] = [4, 16].map(|networks| {
        for number in sandboxes.len()..networks {
            sandboxes.push(host.sandbox(&format!("c{number}")));
            host.cnm(&format!("create n{number}"));
            let ports = json!({"portMappings": [{"hostPort": 8000 + number, "containerPort": 80}]});
            host.cnm(&format!("connect n{number} c{number} --cap {ports}"));
        }
        COMMANDS.map(|command| cost(&host, command))
    });

    for ((command, few), many) in COMMANDS.iter().zip(few).zip(many) {
        assert_eq!(few.0, many.0, "programs that {command} starts");
        assert!(few.1 > 0 && many.1 < 5 * few.1, "bytes that {command} reads: {} and {}", few.1, many.1);
    }
}

/// One process of a plugin keeps the kernel's lists between its calls.
#[test]
fn a_plugin_in_batch_mode_sees_what_has_changed_since_its_last_call() {
    let host = TestHost::new();
    let _outside = host.outside();
    let bridge = Conf::bridge("web").subnet("10.1.2.0/24").with("ipMasq", true);
    let macvlan = Conf::macvlan("lan").subnet("10.1.3.0/24").with("master", "eth0");
    for (kind, conf) in [("bridge", bridge), ("macvlan", macvlan)] {
        let (mut requests, input) = UnixStream::pair().unwrap();
        let mut replies = BufReader::new(requests.try_clone().unwrap()).lines();
        #[expect(clippy::disallowed_methods, reason = "the plugin is the program under test")]
        let mut command = Command::new(host.plugins().program(kind));
        command
            .arg("--batch")
            .stdout(OwnedFd::from(input.try_clone().unwrap()))
            .stdin(Stdio::from(OwnedFd::from(input)));
        let mut plugin = host.enter(move || command.spawn()).unwrap();

        let mut collect = |valid: &[&Sandbox]| {
            let mut conf: Value = serde_json::from_slice(&conf.bytes()).unwrap();
            let valid: Vec<Value> =
                valid.iter().map(|one| json!({"containerID": one.name(), "ifname": "eth0"})).collect();
            (conf["cniVersion"], conf["cni.dev/valid-attachments"]) = (json!("1.1.0"), json!(valid));
            let variables = json!({"CNI_COMMAND": "GC", "CNI_PATH": host.plugins().directory()});
            writeln!(requests, "{variables}\n{conf}").unwrap();
            assert_eq!(replies.next().unwrap().unwrap(), "0 ", "{kind}");
        };
        let (first, _) = host.attach(&conf, &format!("{kind}1"));
        collect(&[&first]);
        let (second, _) = host.attach(&conf, &format!("{kind}2"));
        collect(&[&first]);
        assert!(has_link(&first, "eth0") && !has_link(&second, "eth0"), "{kind}");
        // Add a container in a namespace whose links the plugin has already listed.
        host.add(&conf, &second).succeeds();
        collect(&[]);
        assert!(!has_link(&first, "eth0") && !has_link(&second, "eth0"), "{kind}");
        assert_eq!(host.ruleset().mentions("10.1.2."), Vec::<String>::new());

        requests.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(plugin.wait().unwrap().success());
    }
}

#[test]
fn a_long_run_shows_its_progress_only_on_a_terminal() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    host.cnm("connect net web");
    host.write_file("/run/plugins/second", "#!/bin/sh\n[ $CNI_COMMAND = CHECK ] && sleep 6\n");

    let command = format!("NETCONFPATH=/run/conf CNI_PATH=/run/plugins TERM=xterm {} repair", cnm_program());
    let on_terminal = host.start("script", &["--quiet", "--return", "--command", &command, "/dev/null"]);
    assert_eq!(host.cnm_warnings("graph"), "");
    let shown = on_terminal.finish().expect_success();
    // The line is empty until the check of the containers begins.
    assert!(shown.trim_start_matches("\x1b[K\r").starts_with("container 1 of 1\x1b[K\r"), "{shown:?}");
    assert!(shown.ends_with("\r\x1b[K\r1 connection is intact\r\n"), "{shown:?}");
}
