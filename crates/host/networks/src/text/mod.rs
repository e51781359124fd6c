//! Helpers for text that people read.

pub(crate) mod misspelling;
pub mod readable;
