//! Reads the table of differences in `docs/reference/podman.md`.
//!
//! A row's first cell has its conditions, separated by commas. A condition is a part of a case's line in backticks, or
//! words that describe the test or the case, such as `rootless`. `or` joins alternatives, and `without` negates. The
//! second cell names what may differ.

use super::observations::Difference;

const HEADING: &str = "## Differences from podman's own drivers";
const WORDS: [&str; 8] = ["always", "bridge", "macvlan", "root", "rootless", "pasta", "podman 5", "podman 6"];
/// The words that describe a case, each with the part of the case's line by which it is recognised.
const CASE_WORDS: [(&str, &str); 1] = [("a second network", "OTHER")];

struct Row {
    conditions: String,
    aspects: String,
    /// Whether the row has a condition on the command line, and a case has met all conditions.
    is_expected: bool,
    is_confirmed: bool,
}

pub(super) struct Table {
    rows: Vec<Row>,
    /// The words that describe this test.
    words: Vec<String>,
}

impl Table {
    pub(super) fn read(page: &str, words: &[&str]) -> Self {
        let section = page.lines().skip_while(|line| *line != HEADING).skip_while(|line| !line.starts_with("|--"));
        let mut rows = Vec::new();
        for line in section.skip(1).take_while(|line| line.starts_with('|')) {
            let cells = Vec::from_iter(line.trim_matches('|').split('|').map(str::trim));
            assert!(cells.len() == 4 && !cells.contains(&""), "a row needs four cells: {line}");
            let conditions = cells[0].to_owned();
            rows.push(Row { conditions, aspects: cells[1].to_owned(), is_expected: false, is_confirmed: false });
        }
        Self { rows, words: words.iter().chain(&["always"]).map(ToString::to_string).collect() }
    }

    /// Permits differences in these aspects, and does not require them either.
    pub(super) fn ignore(&mut self, aspects: &[&str]) {
        for row in &mut self.rows {
            row.is_confirmed |= aspects.iter().any(|aspect| row.aspects.contains(aspect));
        }
        let conditions = "always".to_owned();
        self.rows.push(Row { conditions, aspects: aspects.join(", "), is_expected: false, is_confirmed: false });
    }

    /// Removes the differences of a case that the table lists.
    pub(super) fn remove_listed(&mut self, case: &str, differences: &mut Vec<Difference>) {
        let mut listed = Vec::new();
        for row in &mut self.rows {
            let holds = |condition: &str| condition.split(" or ").any(|part| is_met(part, case, &self.words));
            if !row.conditions.split(", ").all(holds) {
                continue;
            }
            let aspects = Vec::from_iter(row.aspects.split(", "));
            row.is_expected |= row.conditions.contains('`');
            row.is_confirmed |= differences.iter().any(|difference| aspects.contains(&difference.aspect));
            listed.extend(aspects);
        }
        differences.retain(|difference| !listed.contains(&difference.aspect));
    }

    /// Returns the rows about a command line whose difference has not occurred, although a case has used that line.
    pub(super) fn unconfirmed_rows(&self) -> impl Iterator<Item = &str> {
        self.rows.iter().filter(|row| row.is_expected && !row.is_confirmed).map(|row| row.conditions.as_str())
    }
}

/// Whether a case meets one condition.
fn is_met(condition: &str, case: &str, words: &[String]) -> bool {
    if let Some(negated) = condition.strip_prefix("without ") {
        return !is_met(negated, case, words);
    }
    let Some(code) = condition.strip_prefix('`') else {
        if let Some((_, part)) = CASE_WORDS.iter().find(|(word, _)| *word == condition) {
            return case.contains(part);
        }
        assert!(WORDS.contains(&condition), "unknown condition: {condition}");
        return words.iter().any(|word| word == condition);
    };
    case.contains(code.trim_end_matches('`'))
}
