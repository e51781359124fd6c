//! The CNI protocol between a container runtime and a plugin, versions 0.1.0 to 1.1.0.
//!
//! This crate opens no file and starts no process. The crate `plugin-process` reads stdin, prints the reply and
//! executes other plugins.

#![forbid(unsafe_code)]

pub mod address;
mod args;
mod attachment_id;
mod convert;
mod env;
mod error;
mod error_json;
pub mod json;
mod names;
mod plugin;
mod protocol;
mod quote;
mod request;
mod result;
mod stderr;
mod version;
mod version_check;

pub use args::CniArgs;
pub use attachment_id::AttachmentId;
pub use error::{Code, Error};
pub use names::{validate_container_id, validate_ifname, validate_network_name};
pub use plugin::{COMMON_KEYS, Command, Plugin, REPAIR, Request};
pub use protocol::{
    ALL_PROBLEMS, GIVE_WAY, HOST_ONLY, KEEP_NEXT_ADDRESS, MAX_INPUT, OWN_IPAM_ONLY, OWN_VERSION, RECORD_ONLY,
    RECORDS_INTACT, REFERENCE_VERSION, Reply, STRICT_PORTS, respond,
};
pub use result::{AddResult, Dns, Interface, Ip, Route};
pub use stderr::print_to_stderr;
pub use version::Version;
