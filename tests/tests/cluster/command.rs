//! The command `cluster`, which `make cluster` runs.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Output, Stdio};

use cnm_tests::{Plugins, eventually, example};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{open_net, processes_in};

/// Starts the command. Its shell reads from a pipe.
#[expect(clippy::disallowed_methods, reason = "a program of the tests, not a plugin")]
fn cluster(arguments: &[&str]) -> Child {
    let mut command = Command::new(example("cluster"));
    command.args(arguments).env("CNM_TEST_BIN", Plugins::under_test().directory());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("the command starts")
}

/// Runs a script in the command's shell.
pub(crate) fn session(arguments: &[&str], script: &str) -> Output {
    let mut child = cluster(arguments);
    let mut pipe = child.stdin.take().expect("a pipe");
    pipe.write_all(script.as_bytes()).expect("the shell reads");
    drop(pipe);
    child.wait_with_output().expect("it ends")
}

#[test]
fn the_shell_has_a_command_for_each_host() {
    let script = "h1 ping -n -q -c 3 -i 0.2 198.18.3.1 && echo reached\n\
                  h2 sh -c 'h3 echo from $CLUSTER_PLACE'\nh3 sh -c 'echo at $CLUSTER_PLACE in $PWD'\n\
                  router ip -br link show h2-0\nh1 ls /etc/cni/net.d\nmap | grep -c eth0\nexit 7\n";
    let output = session(&["3"], script);
    let (text, complaint) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let here = std::env::current_dir().expect("a working directory");
    let at = format!("at h3 in {}\n", here.display());
    for wanted in ["h1   eth0", "198.18.3.1/24", "reached", "from h2", &at, "h2-0@", "overlay.conf", "\n3\n"] {
        assert!(text.contains(wanted), "no {wanted:?} in:\n{text}\n{complaint}");
    }
    assert_eq!(output.status.code(), Some(7), "the exit status is that of the shell: {complaint}");
}

#[test]
fn the_printed_command_enters_a_host_from_another_terminal() {
    let mut child = cluster(&["2"]);
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map(|line| line.expect("text"));
    let line = lines.find_map(|line| line.strip_prefix("From another terminal: ").map(String::from));
    let line = line.expect("the text has the command");
    #[expect(clippy::disallowed_methods, reason = "the command that a user types")]
    let output =
        Command::new("sh").args(["-c", &format!("{line} ip -br addr show eth0")]).output().expect("it can be started");
    let (text, complaint) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("198.18.1.1/24"), "{text}{complaint}");
    drop(child.stdin.take());
    assert!(child.wait().expect("it ends").success());
}

#[test]
fn wrong_arguments_print_the_usage() {
    for arguments in [&["26"][..], &["--fast"], &["--switched", "--loopback"]] {
        let output = session(arguments, "");
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("usage: cluster"), "{arguments:?}");
    }
}

/// Starts programs on a host, in the foreground and in the background, ends the command with `end`, and checks that
/// they end, too. Returns the command's standard error.
#[track_caller]
fn check_no_process_is_left(end: impl FnOnce(&mut Child)) -> String {
    let mut child = cluster(&["2"]);
    let mut pipe = child.stdin.take().expect("a pipe");
    pipe.write_all(b"h2 setsid sleep 600 </dev/null &\nh2 readlink /proc/self/ns/net\nh2 cat\n").expect("it reads");
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map(|line| line.expect("text"));
    let net = lines.find(|line| line.starts_with("net:[")).expect("the script runs");
    let _open = eventually("a process in the background and one in the foreground", || match processes_in(&net) {
        two if two.len() == 2 => Ok(open_net(&two[0])),
        other => Err(format!("{other:?}")),
    });
    child.stdin = Some(pipe);
    end(&mut child);
    let mut complaint = String::new();
    child.stderr.take().expect("a pipe").read_to_string(&mut complaint).expect("text");
    child.wait().expect("it ends");
    eventually("processes of a session that has ended", || match processes_in(&net) {
        left if left.is_empty() => Ok(()),
        left => Err(format!("{left:?}")),
    });
    complaint
}

#[test]
fn no_process_is_left_when_the_shell_ends() {
    assert_eq!(check_no_process_is_left(|child| drop(child.stdin.take())), "");
}

#[test]
fn no_process_is_left_after_a_signal() {
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGKILL] {
        check_no_process_is_left(|child| {
            let pid = Pid::from_raw(i32::try_from(child.id()).expect("a process id fits"));
            kill(pid, signal).expect("it is running");
        });
    }
}
