//! Reads JSON with the rules of Go's decoder, which the reference plugins use.
//!
//! Keys are case-insensitive. `null` means that the key is missing. Unknown keys are ignored. If a key is given
//! twice, the last one counts. Errors name the path of the value: `ipam.ranges[0][1].subnet`.
//!
//! This module differs from Go's decoder in a few rare cases:
//!
//! | input | this module | Go |
//! |---|---|---|
//! | deeply nested arrays and objects | at most 128 levels | at most 10,000 levels |
//! | an unpaired UTF-16 surrogate, such as `\ud800` | error | replaced with U+FFFD |
//! | a number outside the range of `f64`, under an unknown key | error | ignored |
//! | the same key twice, both times with an object | the last object counts | the objects are merged |

mod node;
mod parse;
mod print;
mod typed;

use derive_more::From;
use serde::Serialize;

pub use node::Node;

/// A JSON value. Objects keep the order of their keys, and duplicate keys.
#[derive(Debug, Clone, PartialEq, From, Serialize)]
#[serde(untagged)]
pub enum Json {
    /// `null`
    Null,
    /// `true` or `false`
    #[from]
    Bool(bool),
    /// A number.
    #[from(u64)]
    Number(serde_json::Number),
    /// A string.
    #[from(String, &str)]
    String(String),
    /// An array.
    Array(Vec<Json>),
    /// An object: its keys and values in the order of the text.
    #[serde(serialize_with = "print::serialize_members")]
    Object(Vec<(String, Json)>),
}

impl Json {
    /// Sets `key` of this object to `value`, and removes duplicates of the key. Does nothing if this is not an object.
    pub fn set(&mut self, key: &str, value: Json) {
        let Self::Object(members) = self else { return };
        match members.iter().rposition(|(name, _)| same_key(name, key)) {
            Some(last) => {
                members[last] = (key.to_owned(), value);
                members.extract_if(..last, |(name, _)| same_key(name, key)).for_each(drop);
            }
            None => members.push((key.to_owned(), value)),
        }
    }

    /// Returns every value of `key` in this object, including `null`.
    #[must_use]
    pub fn values_of(&self, key: &str) -> Vec<&Self> {
        let Self::Object(members) = self else { return Vec::new() };
        members.iter().filter(|(name, _)| same_key(name, key)).map(|(_, value)| value).collect()
    }

    /// Removes `key` from this object. Does nothing if this is not an object.
    pub fn remove(&mut self, key: &str) {
        if let Self::Object(members) = self {
            members.retain(|(name, _)| !same_key(name, key));
        }
    }
}

/// Compares two keys case-insensitively, with the rules of Go's decoder.
///
/// For Go the Kelvin sign (U+212A) equals `k`, and the long s (U+017F) equals `s`.
#[must_use]
pub fn same_key(written: &str, key: &str) -> bool {
    if written.is_ascii() {
        return written.eq_ignore_ascii_case(key);
    }
    let fold = |character: char| match character {
        '\u{212a}' => 'k',
        '\u{17f}' => 's',
        other => other.to_ascii_lowercase(),
    };
    written.chars().map(fold).eq(key.chars().map(fold))
}

#[cfg(test)]
mod tests;
