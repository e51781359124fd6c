//! The output of `cnm`: text with colours and tables for people, JSON for programs.

use std::io::{self, IsTerminal};
use std::iter;

use cni_protocol::{Code, Error};
use itertools::Itertools;
use serde_json::Value;

const COLUMN_GAP: usize = 3;

/// What a command prints.
pub(crate) struct Output {
    /// The human-readable output, which is printed on stdout.
    pub(crate) text: String,
    /// The output that `--json` prints instead of `text`.
    pub(crate) json: Value,
    /// The errors after which the command continued with its other arguments. They are printed on stderr after the
    /// output.
    pub(crate) errors: Vec<Error>,
}

impl Output {
    pub(crate) fn new(text: String, json: Value) -> Self {
        Self { text, json, errors: Vec::new() }
    }

    /// Makes the command exit with a failure status if there are `problems`. No error message is printed, because
    /// `self.text` already describes the problems.
    pub(crate) fn with_problems<T>(mut self, problems: &[T]) -> Self {
        if !problems.is_empty() {
            self.errors.push(Error::config(""));
        }
        self
    }
}

/// Whether results and errors are printed for people or, with `--json`, for programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    Text,
    Json,
}

/// Whether ids and long lists are shortened or, with `--no-trunc`, printed in full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Length {
    Short,
    Full,
}

/// Whether a command prints only what needs attention or, with `--verbose`, everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Brief,
    Verbose,
}

impl Detail {
    pub(crate) const fn from_flag(verbose: bool) -> Self {
        if verbose { Self::Verbose } else { Self::Brief }
    }
}

/// Asks a yes/no question on stderr, and reads the answer from stdin. Returns `true` if the answer is `y` or `yes`.
pub(crate) fn confirm(question: &str) -> Result<bool, Error> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| Error::new(Code::Io, format!("cannot read stdin: {error}")))?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Formats text for a terminal, with or without colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Style {
    colour: bool,
}

impl Style {
    pub(crate) const PLAIN: Self = Self { colour: false };

    /// Uses colours if `stream` is a terminal that supports them, and `NO_COLOR` is not set (<https://no-color.org>).
    pub(crate) fn for_stream(stream: &impl IsTerminal) -> Self {
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
        Self { colour: stream.is_terminal() && !no_colour && !is_dumb }
    }

    fn with_ansi_code(self, code: &str, text: &str) -> String {
        let text = escape_control_characters(text);
        if self.colour && !text.is_empty() { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text }
    }

    pub(crate) fn bold(self, text: &str) -> String {
        self.with_ansi_code("1", text)
    }

    pub(crate) fn green(self, text: &str) -> String {
        self.with_ansi_code("32", text)
    }

    pub(crate) fn bold_red(self, text: &str) -> String {
        self.with_ansi_code("1;31", text)
    }

    pub(crate) fn dim(self, text: &str) -> String {
        self.with_ansi_code("2", text)
    }

    /// Formats an indented line with a label, a value and a remark, like `port 8080/tcp to port 80`. The remark (`to
    /// port 80`) may be empty.
    pub(crate) fn field(self, label: &str, value: &str, remark: &str) -> String {
        let remark = if remark.is_empty() { String::new() } else { format!("  {}", self.dim(remark)) };
        format!("  {}{}{remark}\n", self.dim(&format!("{label:<13}")), escape_control_characters(value))
    }

    /// Formats a problem and its remedy, preceded by an empty line.
    pub(crate) fn problem(self, msg: &str, details: &str) -> String {
        let [msg, details] = [msg, details].map(escape_control_characters);
        format!("\n{} {msg}\n  {details}\n", self.bold_red("problem:"))
    }

    /// Like [`Style::problem`], for a finding that affects no container.
    pub(crate) fn warning(self, msg: &str, details: &str) -> String {
        let [msg, details] = [msg, details].map(escape_control_characters);
        format!("\n{} {msg}\n  {details}\n", self.bold("warning:"))
    }

    /// Returns a table with a line of headings. Empty cells are printed as `-`. The last column is not padded.
    pub(crate) fn table<const N: usize>(self, headings: [&str; N], rows: &[[String; N]]) -> String {
        self.columns(&headings.map(str::to_owned), rows)
    }

    /// Like [`Style::table`], for a number of columns that is known only at run time. Rows may have fewer cells than
    /// headings.
    pub(crate) fn columns(self, headings: &[String], rows: &[impl AsRef<[String]>]) -> String {
        let to_one_line = |cell: &String| fit(cell, usize::MAX);
        let rows = Vec::from_iter(rows.iter().map(|row| Vec::from_iter(row.as_ref().iter().map(to_one_line))));
        let mut widths: Vec<usize> = headings.iter().map(|heading| width(heading)).collect();
        for row in &rows {
            for (column, cell) in widths.iter_mut().zip(row) {
                *column = (*column).max(width(cell));
            }
        }

        let mut text = String::new();
        for (number, cells) in iter::once(headings).chain(rows.iter().map(Vec::as_slice)).enumerate() {
            for (column, cell) in cells.iter().enumerate() {
                let cell = if cell.is_empty() { "-" } else { cell };
                text += &match cell {
                    "-" if number > 0 => self.dim(cell),
                    _ if number == 0 || column == 0 => self.bold(cell),
                    _ => cell.to_owned(),
                };
                // Compute the padding from the plain `cell`. The styled text also contains ANSI colour codes, which
                // take no room on the screen.
                let is_last = column + 1 == cells.len();
                let width_of_column = widths.get(column).copied().unwrap_or_default();
                let padding = if is_last { 0 } else { width_of_column.saturating_sub(width(cell)) + COLUMN_GAP };
                text.push_str(&" ".repeat(padding));
            }
            text.push('\n');
        }
        text
    }
}

/// Returns a key for natural sorting, as in Docker: `web2` comes before `web10`.
pub(crate) fn sort_key(name: &str) -> String {
    let mut key = String::new();
    // Pad each number with zeros to 20 digits, so that comparing the keys as strings compares the numbers by value.
    for (is_number, characters) in &name.chars().chunk_by(char::is_ascii_digit) {
        let part = String::from_iter(characters);
        key += &if is_number { format!("{part:0>20}") } else { part };
    }
    key
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Replaces control characters by escape sequences such as `\u{1b}`. Keeps newlines and tabs.
///
/// A plugin's error message can contain a name that a container has chosen. Without escaping, control characters in
/// that name could send commands to the user's terminal.
pub(crate) fn escape_control_characters(text: &str) -> String {
    let escape = |character: char| match character {
        '\n' | '\t' => character.to_string(),
        // Also escape Unicode's line separators and text direction controls. Escape U+FFFE and U+FFFF because the text
        // may end up in the image of `cnm graph --svg`, and SVG does not allow these two characters.
        '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}' => {
            character.escape_default().to_string()
        }
        _ if character.is_control() => character.escape_default().to_string(),
        _ => character.to_string(),
    };
    text.chars().map(escape).collect()
}

/// Shortens a string to one line of `width` characters, and escapes control characters.
pub(crate) fn fit(text: &str, width: usize) -> String {
    let text = escape_control_characters(text).replace(['\n', '\t'], " ");
    if text.chars().count() <= width {
        return text;
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// Makes an untrusted string, such as another host's name, safe for a table cell. Truncates it to the maximum length of
/// a DNS name.
pub(crate) fn cell(text: &str) -> String {
    fit(text, 253)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_columns_are_aligned_and_the_last_is_not_padded() {
        let rows = [["net1".to_owned(), "bridge".into(), "2".into()], ["längerer".into(), String::new(), "10".into()]];
        let text = Style::PLAIN.table(["NAME", "DRIVER", "N"], &rows);
        assert_eq!(text, "NAME       DRIVER   N\nnet1       bridge   2\nlängerer   -        10\n");
    }

    #[test]
    fn a_host_name_stays_in_its_cell_and_is_valid_in_xml() {
        assert_eq!(cell("a\nb\tc\u{1b}\u{202e}\u{ffff}"), "a b c\\u{1b}\\u{202e}\\u{ffff}");
        assert_eq!(cell(&"x".repeat(1000)).chars().count(), 253);
    }

    #[test]
    fn numbers_in_names_are_sorted_by_their_value() {
        let mut names = ["web10", "web", "7", "web2", "web2-b", "web2-a", "10"];
        names.sort_by_key(|name| sort_key(name));
        assert_eq!(names, ["7", "10", "web", "web2", "web2-a", "web2-b", "web10"]);
    }

    #[test]
    fn colours_do_not_change_the_width_of_columns() {
        let rows = [["a".to_owned(), String::new()]];
        let text = Style { colour: true }.table(["NAME", "X"], &rows);
        assert_eq!(
            text,
            "\u{1b}[1mNAME\u{1b}[0m   \u{1b}[1mX\u{1b}[0m\n\u{1b}[1ma\u{1b}[0m      \u{1b}[2m-\u{1b}[0m\n"
        );
    }
}
