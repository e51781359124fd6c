//! Draws the diagram of networks and containers that `cnm graph` shows: as [`text`] for terminals, or as an [`svg`]
//! image.

pub(crate) mod cluster;
mod content;
pub(crate) mod svg;
#[cfg(test)]
mod tests;
pub(crate) mod text;

pub(crate) use content::{Container, GraphNetwork};
