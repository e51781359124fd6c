//! The networks that podman 5 has saved, and where. The drivers that podman calls are in `netavark`.

pub(crate) mod copies;
pub(crate) mod folders;
pub(crate) mod network;
pub(crate) mod saved;
