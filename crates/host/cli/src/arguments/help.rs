//! Groups the commands in `cnm --help` by task. clap can list commands only under a single heading.

/// The headings, each with its commands. `docs/reference/cli.md` has the same groups.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Network commands", &["create", "rm", "ls", "inspect", "exists", "prune", "network"]),
    ("Container commands", &["connect", "disconnect", "drain", "sandbox"]),
    ("Troubleshooting commands", &["status", "trace", "refused", "check", "graph", "repair"]),
    ("Cluster commands", &["cluster", "overlay"]),
    ("Installation commands", &["install", "upgrade", "uninstall", "completion"]),
    ("Other commands", &["help"]),
];

/// Returns the command `cnm` with a help that lists its commands in groups.
pub(super) fn group_commands(cnm: clap::Command) -> clap::Command {
    // Take the entries from clap's own list, so that all groups have the same columns and fit the terminal.
    let list = cnm.clone().help_template("{subcommands}").render_help().to_string();

    let mut lines = vec!["{about-with-newline}\n{usage-heading} {usage}".to_owned()];
    for (heading, names) in GROUPS {
        lines.push(format!("\n{heading}:"));
        lines.extend(names.iter().flat_map(|name| find_entry(&list, name)).map(str::to_owned));
    }
    lines.push("\nOptions:\n{options}{after-help}".to_owned());
    cnm.help_template(lines.join("\n"))
}

/// Returns a command's lines in clap's `list`. A long description continues in lines with a deeper indentation.
fn find_entry<'a>(list: &'a str, name: &str) -> Vec<&'a str> {
    let is_continuation = |line: &&str| line.starts_with("   ");
    let mut lines =
        list.lines().skip_while(|line| is_continuation(line) || line.split_whitespace().next() != Some(name));
    lines.next().into_iter().chain(lines.take_while(is_continuation)).collect()
}
