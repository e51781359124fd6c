//! Helpers for text that people read: suggestions for misspelt words, and JSON in a familiar order.

pub(crate) mod misspelling;
pub mod readable;
