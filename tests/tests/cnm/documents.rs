//! The command's reference page agrees with its help texts.

use std::collections::BTreeMap;

use crate::test_host::TestHost;

const PAGE: &str = include_str!("../../../docs/reference/cli.md");

/// Returns the first paragraph of the help of each command at or below `command` that has no subcommands.
fn list_summaries(host: &TestHost, command: &str) -> BTreeMap<String, String> {
    let help = host.cnm(&format!("{} --help", command.trim_start_matches("cnm")));
    let is_list = |paragraph: &&str| {
        paragraph.lines().next().is_some_and(|heading| heading.to_lowercase().ends_with("commands:"))
    };
    let list = help.split("\n\n").filter(is_list).flat_map(|paragraph| paragraph.lines().skip(1));
    // A long description continues in a line with a deeper indentation.
    let names = list.filter(|line| !line.starts_with("   ")).filter_map(|line| line.split_whitespace().next());

    let mut summaries = BTreeMap::new();
    for name in names.filter(|name| *name != "help") {
        // The help shows the other commands of `cnm network` as commands of `cnm`.
        let name = if name == "network" { "network update" } else { name };
        summaries.extend(list_summaries(host, &format!("{command} {name}")));
    }
    if summaries.is_empty() {
        let first_paragraph = Vec::from_iter(help.lines().take_while(|line| !line.is_empty()));
        summaries.insert(command.to_owned(), first_paragraph.join(" "));
    }
    summaries
}

mod smoke {
    use super::*;

    #[test]
    fn the_page_of_the_command_lists_each_command_with_the_summary_of_its_help() {
        let mut listed = BTreeMap::new();
        for row in PAGE.lines().filter(|line| line.starts_with("| `cnm ")) {
            let cells = Vec::from_iter(row.split('|').map(str::trim));
            listed.insert(cells[1].trim_matches('`').to_owned(), cells[2].to_owned());
        }
        assert!(listed.contains_key("cnm cluster join"), "{listed:?}");
        assert_eq!(listed, list_summaries(&TestHost::new(), "cnm"));
    }
}
