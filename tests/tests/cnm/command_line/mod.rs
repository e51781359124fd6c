//! Which commands `cnm` accepts, from which users, and what it prints.

mod advice;
mod docker_commands;
mod drain;
mod graph;
mod mistakes;
pub(crate) mod output;
mod without_root;
