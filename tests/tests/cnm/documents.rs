//! The command's reference page equals its help texts.

use std::fs;
use std::path::{Path, PathBuf};

use crate::test_host::TestHost;

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: impl AsRef<Path>) -> String {
    let path = project().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the help of a command such as `cnm cluster`, and of all commands below it, each with a heading.
fn help_sections(host: &TestHost, command: &str) -> String {
    let help = host.cnm(&format!("{} --help", command.trim_start_matches("cnm")));
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    let level = if command.split(' ').count() > 2 { "###" } else { "##" };
    let mut text = format!("\n{level} {command}\n\n```text\n{}\n```\n", lines.join("\n"));

    let list = lines.iter().skip_while(|line| **line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    // A long description continues in a line with a deeper indentation.
    let names = list.filter(|line| !line.starts_with("   ")).filter_map(|line| line.split_whitespace().next());
    // The commands of `cnm network` are also commands of `cnm`.
    for name in names.filter(|name| !["help", "network"].contains(name)) {
        text += &help_sections(host, &format!("{command} {name}"));
    }
    text
}

mod smoke {
    use super::*;

    #[test]
    fn the_page_of_the_command_has_the_help_of_all_commands() {
        const PAGE: &str = "docs/reference/cli.md";
        let page = read(PAGE);
        let (introduction, _) = page.split_once("\n## cnm\n").expect("the first section");
        let expected = introduction.to_owned() + &help_sections(&TestHost::new(), "cnm");
        assert!(expected.contains("\n### cnm cluster join\n"), "{expected}");

        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(project().join(PAGE), &expected).expect("write the page");
        }
        assert!(read(PAGE) == expected, "{PAGE} differs from the help; run this test with UPDATE_GOLDEN=1");
    }
}
