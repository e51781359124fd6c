//! The commands of the README and of the page "Getting started", on two hosts.

use cnm_tests::{Lan, eventually};

use super::members::Member;

const README: &str = include_str!("../../../../../README.md");
const GETTING_STARTED: &str = include_str!("../../../../../docs/getting-started.md");

/// The text below a heading, up to the next one.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("no section {heading}"));
    rest.split_once("\n## ").map_or(rest, |(section, _)| section)
}

/// Runs the shell blocks of `text` line by line, on the first host unless a block begins with `# host 2`.
#[track_caller]
fn follow(text: &str, hosts: &mut [Member; 2]) {
    let blocks: Vec<&str> = text.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect();
    assert!(!blocks.is_empty(), "no commands in: {text}");

    for block in blocks {
        let index = usize::from(block.starts_with("# host 2"));
        for line in block.lines().filter(|line| !line.starts_with('#')) {
            if line.starts_with("cnm cluster join") {
                run(&hosts[index], &line.replace("TOKEN", hosts[0].cnm("cluster token").trim()));
            } else {
                run(&hosts[index], line);
            }

            // Without systemd, the user starts the agent.
            if line.starts_with("cnm cluster init") || line.starts_with("cnm cluster join") {
                hosts[index].start_agent();
            }
        }
    }
}

/// Runs a line in a shell. It is repeated until it succeeds, because the test types faster than gossip spreads.
#[track_caller]
fn run(host: &Member, line: &str) {
    let script = format!("cnm() {{ {} \"$@\"; }}; {line}", host.plugins().program("cnm").display());
    eventually(line, || match host.start("sh", &["-c", &script]).finish() {
        finished if finished.status.success() => Ok(()),
        finished => Err(finished.text() + &finished.error_text()),
    });
}

/// Follows the texts on two new hosts, which must then have no links, sandboxes and daemons of cnm.
#[track_caller]
fn follow_on_new_hosts(texts: &[&str]) {
    let first = Member::new(1);
    let lan = Lan::new(&first);
    let mut hosts = [first, Member::in_lan(&lan, 2)];
    let state = |host: &Member| {
        let links: Vec<_> = host.links().into_iter().map(|link| link.name).collect();
        (links, host.list_directory("/run/netns"), host.list_directory("/etc/cni/net.d"))
    };
    let before = hosts.each_ref().map(state);

    for text in texts {
        follow(text, &mut hosts);
    }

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
    follow_on_new_hosts(&[GETTING_STARTED]);
}

#[test]
fn the_commands_of_the_readme_work_and_leave_nothing() {
    let (clean_up, _) = section(GETTING_STARTED, "Clean up").split_once("`demo`").expect("the network of one host");
    follow_on_new_hosts(&[section(README, "First network"), section(README, "Two hosts"), clean_up]);
}
