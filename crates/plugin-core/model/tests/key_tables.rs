//! The table of keys on each plugin's page is generated from the declarations. `UPDATE_GOLDEN=1` rewrites the tables.

use std::fs;
use std::path::Path;

use model::keys::{self, DefaultValue};

const HEADER: &str = "| key | type | default | meaning |\n|---|---|---|---|\n";
const FOOTNOTE: &str = "\n¹ Only cnm's plugin has this key.\n";

/// Returns the rows of a plugin's table, and its footnote.
fn generate_rows(plugin: &str) -> String {
    let keys = keys::documented_for(plugin);
    let mut rows = String::new();
    for key in &keys {
        let mark = if key.only_cnm { " ¹" } else { "" };
        let default = match key.default {
            DefaultValue::Described(text) => text.to_owned(),
            value => format!("`{value}`"),
        };
        rows += &format!("| `{}`{mark} | {} | {default} | {} |\n", key.path(), key.describe_type(), key.help.trim());
    }
    if keys.iter().any(|key| key.only_cnm) {
        rows += FOOTNOTE;
    }
    rows
}

#[test]
fn each_plugins_page_has_the_table_of_its_declared_keys() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/plugins");
    let mut outdated = Vec::new();
    for (plugin, _) in keys::PLUGINS {
        let path = directory.join(format!("{plugin}.md"));
        let page = fs::read_to_string(&path).unwrap();
        let (before, table) = page.split_once(HEADER).expect("the table's header");
        let after: String = table.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect();
        let after = after.trim_prefix(FOOTNOTE);

        let expected = format!("{before}{HEADER}{}{after}", generate_rows(plugin));
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&path, expected).unwrap();
        } else if page != expected {
            outdated.push(plugin);
        }
    }
    assert!(outdated.is_empty(), "the pages of {outdated:?} are outdated; run this test with UPDATE_GOLDEN=1");
}
