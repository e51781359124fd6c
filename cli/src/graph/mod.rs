//! The picture of `cnm graph`. [`text`] and [`svg`] draw it.

mod content;
pub(crate) mod svg;
#[cfg(test)]
mod tests;
pub(crate) mod text;

pub(crate) use content::{Container, Network};
