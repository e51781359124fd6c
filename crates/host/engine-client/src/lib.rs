//! Decides whose container something is, and reads what Docker and podman say about their containers and networks. The
//! watcher, `cnm trace` and the drivers share this crate. It changes nothing.
//!
//! | module | contents |
//! |---|---|
//! | [`owner`] | which engine an attachment's container belongs to |
//! | [`storage`] | which containers the engines have in their files |
//! | [`docker`] | Docker's API and events |
//! | [`podman`] | podman's commands, and its conmon processes |
//! | [`container`], [`network`] | the engines' inspections |

#![warn(clippy::print_stderr)]

pub mod container;
pub mod docker;
mod json;
pub mod network;
pub mod owner;
pub mod podman;
pub mod storage;
