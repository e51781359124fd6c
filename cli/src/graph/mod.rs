//! The picture of `cnm graph`. [`text`] and [`svg`] draw it.

pub(crate) mod cluster;
mod content;
pub(crate) mod svg;
#[cfg(test)]
mod tests;
pub(crate) mod text;

pub(crate) use content::{Container, GraphNetwork};
