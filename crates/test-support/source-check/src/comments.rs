//! Finds comment lines that are longer than rustfmt allows for code.

/// `max_width` in `rustfmt.toml`.
pub(crate) const MAX_COLUMNS: usize = 120;

/// Returns the line numbers of the comment lines that are too long and can be wrapped.
///
/// A table row, a line of a code block, a Markdown link definition, and a line whose text is one word (a URL) cannot be
/// wrapped.
pub(crate) fn long_lines(source: &str) -> Vec<usize> {
    let mut numbers = Vec::new();
    let mut is_in_code_block = false;
    for (line, number) in source.lines().zip(1..) {
        let Some(comment) = line.trim_start().strip_prefix("//") else {
            is_in_code_block = false;
            continue;
        };
        let text = comment.trim_start_matches(['/', '!']).trim();
        is_in_code_block ^= text.starts_with("```");

        let is_link_definition = text.starts_with('[') && text.split_whitespace().count() == 2 && text.contains("]: ");
        let can_be_wrapped = !is_in_code_block && !is_link_definition && !text.starts_with('|') && text.contains(' ');
        if can_be_wrapped && line.chars().count() > MAX_COLUMNS {
            numbers.push(number);
        }
    }
    numbers
}
