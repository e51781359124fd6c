//! The commands of the page "Getting started" that need no container runtime, on two hosts.

use cnm_tests::session::{is_shown, read_commands, read_section};
use cnm_tests::{Lan, eventually};

use crate::control_plane::members::Member;

const GETTING_STARTED: &str = include_str!("../../../../../docs/getting-started.md");

/// Runs the commands of `text`, and compares their output.
#[track_caller]
fn follow(text: &str, hosts: &mut [Member; 2]) {
    let commands = read_commands(text);
    assert!(!commands.is_empty(), "no commands in: {text}");

    for command in commands {
        let line = &command.line;
        for &index in command.hosts {
            let printed = if line.starts_with("cnm cluster join") {
                run(&hosts[index], &format!("echo {} | {line}", hosts[0].cnm("cluster token").trim()))
            } else {
                run(&hosts[index], line)
            };
            assert!(is_shown(&printed, &command.output), "{line} prints:\n{printed}");

            // Without systemd, the user starts the agent.
            if line.starts_with("cnm cluster init") || line.starts_with("cnm cluster join") {
                hosts[index].start_agent();
            }
        }
    }
}

/// Runs a line in a shell, and returns its output. It is repeated until it succeeds, because the test types faster
/// than gossip spreads.
#[track_caller]
fn run(host: &Member, line: &str) -> String {
    let script = format!("cnm() {{ {} \"$@\"; }}; {line}", host.plugins().program("cnm").display());
    eventually(line, || match host.start("sh", &["-c", &script]).finish() {
        finished if finished.status.success() => Ok(finished.text()),
        finished => Err(finished.text() + &finished.error_text()),
    })
}

/// Follows a text on two new hosts, which must then have no links, sandboxes and daemons of cnm.
#[track_caller]
fn follow_on_new_hosts(text: &str) {
    let first = Member::new(1);
    let lan = Lan::new(&first);
    let mut hosts = [first, Member::in_lan(&lan, 2)];
    let state = |host: &Member| {
        let links: Vec<_> = host.links().into_iter().map(|link| link.name).collect();
        (links, ["/run/netns", "/etc/netns", "/etc/cni/net.d"].map(|directory| host.list_directory(directory)))
    };
    let before = hosts.each_ref().map(state);

    follow(text, &mut hosts);

    assert_eq!(hosts.each_ref().map(state), before);
    for host in &hosts {
        eventually("the daemons have ended", || match host.processes() {
            processes if processes.is_empty() => Ok(()),
            processes => Err(format!("{processes:?}")),
        });
    }
}

#[test]
fn the_commands_of_getting_started_work_and_leave_nothing() {
    follow_on_new_hosts(read_section(GETTING_STARTED, "Without a runtime"));
}
