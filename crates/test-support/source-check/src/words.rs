//! Checks the wording of documents and comments. Reports two mistakes:
//! - The pronouns `that of` and `those of`, where the text should repeat the noun.
//! - The commit hash of a release, where the text should give the release's version number.

use std::path::Path;

use crate::Violation;

/// The script that lists the commit of each release.
pub(crate) const RELEASES_SCRIPT: &str = "scripts/released";
/// The page whose table shows the commit of each release.
const RELEASES_PAGE: &str = "docs/upgrade.md";
/// The number of hex digits in git's shortest default abbreviation of a commit hash.
const HASH_DIGITS: usize = 7;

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

/// Returns the abbreviated commit hashes in the text of [`RELEASES_SCRIPT`].
pub(crate) fn released_commits(script: &str) -> Vec<&str> {
    script
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|word| word.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .filter_map(|hash| hash.get(..HASH_DIGITS))
        .collect()
}

/// Finds lines that refer to a release by its commit hash instead of its version. `commits` lists the releases' hashes.
///
/// [`RELEASES_SCRIPT`] and the tables in [`RELEASES_PAGE`] are exempt, because they map the versions to their commits.
pub(crate) fn find_commits(path: &Path, source: &str, commits: &[&str]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (line, number) in source.lines().zip(1..) {
        let is_in_table = path == Path::new(RELEASES_PAGE) && line.starts_with('|');
        if is_in_table || path == Path::new(RELEASES_SCRIPT) {
            continue;
        }
        if let Some(commit) = commits.iter().find(|commit| line.contains(*commit)) {
            let advice = format!("name the version instead of commit {commit}; see {RELEASES_PAGE}");
            violations.push(Violation::new(number, advice));
        }
    }
    violations
}
