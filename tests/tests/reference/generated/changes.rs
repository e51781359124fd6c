//! Reads `values.txt`: the changes that the generator can make to a network.

use std::fmt;

use serde_json::{Deserializer, Value, json};

/// Gives one key a value, or removes the key.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Change {
    /// The type of the plugin that has the key.
    pub(super) plugin: &'static str,
    pub(super) path: &'static str,
    /// `None` removes the key.
    pub(super) value: Option<Value>,
    /// Whether the reference plugin lacks the key.
    pub(super) is_only_cnms: bool,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => write!(f, "{} {}={value}", self.plugin, self.path),
            None => write!(f, "{} without {}", self.plugin, self.path),
        }
    }
}

pub(super) fn list_all() -> Vec<Change> {
    let mut changes = Vec::new();
    let mut plugins = Vec::new();
    let mut is_only_cnms = false;
    for line in include_str!("values.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(section) = line.strip_circumfix('[', ']') {
            plugins = section.split(' ').collect();
            is_only_cnms = plugins.pop_if(|last| *last == "only-cnm").is_some();
            continue;
        }

        let (path, text) = line.split_once(' ').expect("a path and values");
        let listed: Vec<Value> = Deserializer::from_str(text).into_iter().collect::<Result<_, _>>().expect(line);
        let mut values = vec![None, Some(empty_like(&listed[0]))];
        // The environment has no null.
        if !path.starts_with("CNI_") {
            values.push(Some(Value::Null));
        }
        values.extend(listed.into_iter().map(Some));
        for &plugin in &plugins {
            for value in &values {
                let change = Change { plugin, path, value: value.clone(), is_only_cnms };
                if !changes.contains(&change) {
                    changes.push(change);
                }
            }
        }
    }
    changes
}

fn empty_like(value: &Value) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::Bool(_) => json!(false),
        Value::Number(_) => json!(0),
        Value::String(_) => json!(""),
        Value::Array(_) => json!([]),
        Value::Object(_) => json!({}),
    }
}
