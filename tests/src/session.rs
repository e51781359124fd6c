//! Reads the terminal sessions in the `console` blocks of the manual.

/// A command that a page shows.
#[derive(Debug)]
pub struct ShownCommand {
    /// The indexes of the hosts that the prompt names. The prompt `#` stands for the first host.
    pub hosts: &'static [usize],
    /// The command line. It has several lines if one ends with a backslash.
    pub line: String,
    /// What the command prints, for [`is_shown`].
    pub output: String,
}

/// Returns the commands in a page's `console` blocks.
///
/// # Panics
/// If the first block does not begin with a command.
#[must_use]
pub fn read_commands(page: &str) -> Vec<ShownCommand> {
    let mut commands: Vec<ShownCommand> = Vec::new();
    for line in page.split("```").filter_map(|block| block.strip_prefix("console\n")).flat_map(str::lines) {
        let (hosts, line): (&[usize], _) = match line.split_once("# ") {
            Some(("" | "host1", command)) => (&[0], command),
            Some(("host2", command)) => (&[1], command),
            Some(("both", command)) => (&[0, 1], command),
            _ => {
                let last = commands.last_mut().expect("a command before its output");
                let text = if last.line.ends_with('\\') { &mut last.line } else { &mut last.output };
                text.extend(["\n", line]);
                continue;
            }
        };
        commands.push(ShownCommand { hosts, line: line.to_owned(), output: String::new() });
    }
    commands
}

/// Returns the text of a page from the heading `## HEADING` to the next heading of that level.
///
/// # Panics
/// If the page lacks the heading.
#[must_use]
#[track_caller]
pub fn read_section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("no heading {heading}"));
    rest.split_once("\n## ").map_or(rest, |(section, _)| section)
}

/// Whether a command has printed what a page shows. `…` stands for any text, and white space does not count.
#[must_use]
pub fn is_shown(printed: &str, shown: &str) -> bool {
    let [printed, shown] = [printed, shown].map(|text| format!("^{}$", text.split_whitespace().collect::<String>()));
    let after = |rest: &str, part: &str| Some(rest.split_once(part)?.1.to_owned());
    shown.split('…').try_fold(printed, |rest, part| after(&rest, part)).is_some_and(|rest| rest.is_empty())
}
