//! Helpers for text that people read: suggestions for misspelt words, and JSON with keys like `name` and `type` first.

pub(crate) mod misspelling;
pub mod readable;
