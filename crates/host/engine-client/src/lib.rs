//! Decides whose container something is, and reads what Docker and podman say about their containers and networks. The
//! watcher, `cnm trace` and the drivers share this crate. It changes nothing.
//!
//! | module | contents |
//! |---|---|
//! | [`owner`] | which engine an attachment's container belongs to |
//! | [`storage`] | which containers the engines have in their files |
//! | [`files`] | lists and reads such files |
//! | [`docker`] | Docker's API and events |
//! | [`podman`] | podman's commands, and what cnm infers from its processes and files |
//! | [`container`], [`network`] | the engines' inspections |

#![warn(clippy::print_stderr)]

pub mod container;
pub mod docker;
pub mod files;
mod json;
pub mod network;
pub mod owner;
pub mod podman;
pub mod storage;
