//! Defines [`Node`], with which the plugins read configurations and results.

use std::fmt::Display;

use itertools::Itertools;

use super::{Json, same_key};
use crate::{Code, Error};

/// Error messages quote at most this many characters of a value.
const MAX_QUOTED: usize = 120;

/// A value in a JSON document, and its path, such as `ipam.ranges[0][1].subnet`. Error messages begin with that path,
/// so that the user can find the wrong value.
///
/// A value of the wrong type is an error with `Code::Decoding`. An invalid value of the right type, or a missing
/// required value, has `Code::InvalidConfig`.
#[derive(Debug, Clone)]
pub struct Node<'a> {
    path: String,
    value: &'a Json,
}

impl<'a> Node<'a> {
    /// Creates the node for a whole document. Its path is empty.
    #[must_use]
    pub fn root(value: &'a Json) -> Self {
        Self { path: String::new(), value }
    }

    /// Creates the node for a whole document, and gives the document a name, such as `result of host-local`. Error
    /// messages begin with that name.
    #[must_use]
    pub fn named(path: impl Into<String>, value: &'a Json) -> Self {
        Self { path: path.into(), value }
    }

    /// Returns the path.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the node's JSON value.
    #[must_use]
    pub fn value(&self) -> &'a Json {
        self.value
    }

    /// Returns whether the value is `null`.
    #[must_use]
    pub fn is_null(&self) -> bool {
        matches!(self.value, Json::Null)
    }

    /// Returns the value of `key`, or `None` if the key is missing or `null`. If the key is given twice, the last value
    /// that is not `null` wins. Keys are case-insensitive, as in Go's decoder.
    pub fn get(&self, key: &str) -> Result<Option<Node<'a>>, Error> {
        Ok(self.member(key)?.map(|value| self.child(key, value)))
    }

    /// Returns the object at `key`, or `None` if it is missing or `null`.
    pub fn object(&self, key: &str) -> Result<Option<Node<'a>>, Error> {
        match self.get(key)? {
            None => Ok(None),
            Some(node) if matches!(node.value, Json::Object(_)) => Ok(Some(node)),
            Some(node) => Err(node.mistyped("an object")),
        }
    }

    /// Returns all members of this object, like Go when it decodes into a map: keys are case-sensitive, and `null`
    /// values are included. If a key is given twice, the last value wins.
    pub fn entries(&self) -> Result<Vec<(&'a str, Node<'a>)>, Error> {
        let last_first = self.members()?.iter().rev().unique_by(|(key, _)| key.as_str());
        let mut entries: Vec<_> = last_first.map(|(key, value)| (key.as_str(), self.child(key, value))).collect();
        entries.reverse();
        Ok(entries)
    }

    /// Returns the elements of this list. `null` is an empty list.
    pub fn as_list(&self) -> Result<Vec<Node<'a>>, Error> {
        let element = |(index, value)| Node { path: format!("{}[{index}]", self.path), value };
        match self.value {
            Json::Null => Ok(Vec::new()),
            Json::Array(elements) => Ok(elements.iter().enumerate().map(element).collect()),
            Json::Bool(_) | Json::Number(_) | Json::String(_) | Json::Object(_) => Err(self.mistyped("a list")),
        }
    }

    /// Returns an error with `Code::InvalidConfig` for this value: `<path>: <what>, got <value>`.
    #[must_use]
    pub fn invalid(&self, what: impl Display) -> Error {
        self.error(Code::InvalidConfig, what)
    }

    /// Returns an error with `Code::InvalidConfig` for a required key that is missing:
    /// `<path>.<key>: <what>, got nothing`.
    #[must_use]
    pub fn missing(&self, key: &str, what: impl Display) -> Error {
        Error::config(format!("{}: {what}, got nothing", self.path_of(key)))
    }

    /// Returns an error with `Code::InvalidConfig` for `key`, without its value: `<path>.<key>: <what>`.
    ///
    /// Use it if `what` already contains the value, or if the value is wrong only in combination with other keys.
    #[must_use]
    pub fn key_error(&self, key: &str, what: impl Display) -> Error {
        Error::config(format!("{}: {what}", self.path_of(key)))
    }

    /// Returns an error with `Code::InvalidConfig` for the value of `key`: `<path>.<key>: <what>, got <value>`.
    #[must_use]
    pub fn invalid_value(&self, key: &str, what: impl Display) -> Error {
        match self.get(key) {
            Ok(Some(member)) => member.invalid(what),
            Ok(None) | Err(_) => self.missing(key, what),
        }
    }

    /// Returns an error with `Code::Decoding` for this value: `<path>: expected <kind>, got <value>`.
    pub(super) fn mistyped(&self, kind: &str) -> Error {
        self.error(Code::Decoding, format_args!("expected {kind}"))
    }

    /// Like [`Node::get`], but returns the plain JSON value instead of a node. That avoids allocating the node's path,
    /// which only error messages need.
    pub(super) fn member(&self, key: &str) -> Result<Option<&'a Json>, Error> {
        let matches = |(name, value): &&(String, Json)| !matches!(value, Json::Null) && same_key(name, key);
        Ok(self.members()?.iter().rev().find(matches).map(|(_, value)| value))
    }

    fn members(&self) -> Result<&'a [(String, Json)], Error> {
        match self.value {
            Json::Object(members) => Ok(members),
            Json::Null => Ok(&[]),
            Json::Bool(_) | Json::Number(_) | Json::String(_) | Json::Array(_) => Err(self.mistyped("an object")),
        }
    }

    fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    pub(super) fn child(&self, key: &str, value: &'a Json) -> Node<'a> {
        Node { path: self.path_of(key), value }
    }

    fn error(&self, code: Code, what: impl Display) -> Error {
        let separator = if self.path.is_empty() { "" } else { ": " };
        Error::new(code, format!("{}{separator}{what}, got {}", self.path, quote_value(self.value)))
    }
}

/// Returns the value as compact JSON for an error message, cut off after [`MAX_QUOTED`] characters.
fn quote_value(value: &Json) -> String {
    let text = value.to_string();
    match text.char_indices().nth(MAX_QUOTED) {
        Some((cut, _)) => format!("{}…", &text[..cut]),
        None => text,
    }
}
