//! Finds the pronouns `that of` and `those of` in documents and comments, where the text should repeat the noun.

use std::path::Path;

use crate::Violation;

/// Finds `that of` and `those of` in a Markdown page or in the comments of another file, also across a line break.
pub(crate) fn find_pronouns(path: &Path, source: &str) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut previous = String::new();
    for (line, number) in source.lines().zip(1..) {
        let Some(prose) = prose_in_line(path, line) else {
            previous.clear();
            continue;
        };
        for word in prose.split_whitespace() {
            if word == "of" && matches!(previous.as_str(), "that" | "those") {
                violations.push(Violation::new(number, format!("repeat the noun instead of `{previous} of`")));
            }
            previous = word.trim_start_matches('(').to_lowercase();
        }
    }
    violations
}

/// Returns the prose in one line of the file `path`. In a Markdown file, the whole line is prose. In any other file,
/// only a comment is prose, so a line without a comment yields `None`.
fn prose_in_line<'a>(path: &Path, line: &'a str) -> Option<&'a str> {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("md") => Some(line),
        Some("rs") => line.split_once("//").map(|(_, comment)| comment.trim_start_matches(['/', '!'])),
        _ => line.split_once("# ").map(|(_, comment)| comment),
    }
}
