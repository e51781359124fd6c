//! Describes keys and options for readers.

use super::declaration::{Declaration, ValueType};

/// The width of a help text, in characters.
const WIDTH: usize = 100;
/// The column at which the description of a key or an option begins.
const TEXT_COLUMN: usize = 26;

impl Declaration {
    /// Returns the name of the key's type, or its allowed words, in Markdown.
    #[must_use]
    pub fn describe_type(&self) -> String {
        if let [words @ .., last] = self.words {
            return format!("`{}` or `{last}`", words.join("`, `"));
        }
        let name = match self.value_type {
            ValueType::Flag => "boolean",
            ValueType::Number | ValueType::Bits => "number",
            ValueType::Text => "string",
            ValueType::Address => "address",
            ValueType::Subnet => "subnet",
            ValueType::List => "list",
            ValueType::Object => "object",
        };
        self.type_name.unwrap_or(name).to_owned()
    }

    /// Returns the key's entry in its plugin's `--help`.
    #[must_use]
    pub fn help_entry(&self) -> String {
        let origin = if self.only_cnm { "; only in cnm" } else { "" };
        let text = format!("{} [{}; default: {}{origin}]", self.help, self.describe_type(), self.default);
        format_entry(&self.path(), &text)
    }
}

/// Formats an entry of a help text for the terminal: `names`, and `markdown` as plain text in a column beside them.
#[must_use]
pub fn format_entry(names: &str, markdown: &str) -> String {
    let mut entry = String::new();
    let mut line = format!("  {names} ");
    for (index, word) in remove_markup(markdown).split_whitespace().enumerate() {
        let are_names_too_long = index == 0 && line.len() >= TEXT_COLUMN;
        if are_names_too_long || line.len() + 1 + word.len() > WIDTH {
            entry += &format!("{}\n", line.trim_end());
            line.clear();
        }
        line = format!("{line:0$} {word}", TEXT_COLUMN - 1);
    }
    format!("{entry}{line}\n")
}

/// Removes the backticks from Markdown, and replaces each link with its text.
fn remove_markup(markdown: &str) -> String {
    let mut text = markdown.replace('`', "");
    while let Some((before, after)) = text.split_once("](")
        && let Some((start, label)) = before.rsplit_once('[')
        && let Some((_, end)) = after.split_once(')')
    {
        text = format!("{start}{label}{end}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_plain_text_in_a_column() {
        let indent = " ".repeat(TEXT_COLUMN);
        assert_eq!(format_entry("mtu", "See [`a` b](c.md#d) [e]."), format!("  mtu{}See a b [e].\n", &indent[5..]));

        let names = "com.docker.network.driver.mtu";
        let words = ["word"; 15].join(" ");
        let expected = format!("  {names}\n{indent}{words}\n{indent}more\n");
        assert_eq!(format_entry(names, &format!("{words} more")), expected);
    }
}
