//! Formats parts of messages: shortens long lists, and quotes the words of commands.

use std::fmt::Display;

pub use model::quote;

/// Joins the first `limit` items with commas, and counts the rest: `web, db and 3 more`.
pub fn short_list(items: impl IntoIterator<Item = impl Display>, limit: usize) -> String {
    let mut items = items.into_iter();
    let shown: Vec<String> = items.by_ref().take(limit).map(|item| item.to_string()).collect();
    shown.join(", ") + &and_more(items.count())
}

/// Returns ` and 3 more` for three omitted items, and an empty string for none.
#[must_use]
pub fn and_more(omitted: usize) -> String {
    if omitted == 0 { String::new() } else { format!(" and {omitted} more") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_items_over_the_limit_are_counted() {
        assert_eq!(short_list(["web", "db"], 2), "web, db");
        assert_eq!(short_list(["web", "db", "cache"], 2), "web, db and 1 more");
    }
}
