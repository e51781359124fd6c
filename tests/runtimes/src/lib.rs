//! Container runtimes for the tests: containerd with a CRI client, `ctr`, podman, Docker, Nomad and Apptainer.
//! `cnm_tests::Chain` makes the calls of runtimes that Debian does not have (nerdctl, CRI-O).
//!
//! Each runtime has its own PID namespace, directory and sockets. It ends with the test and does not affect the
//! machine's runtimes.

#![forbid(unsafe_code)]

mod apptainer;
mod compose;
mod containerd;
mod cri;
mod docker;
mod image;
mod lookup;
mod machine;
mod nomad;
mod podman;
mod rootless;
mod systemd;

pub use apptainer::Apptainer;
pub use compose::Compose;
pub use containerd::{Containerd, Pod};
pub use cri::{Cri, PodConfig, Protocol, messages};
pub use docker::Docker;
pub use lookup::{C_LIBRARIES, LOOKUP_VOLUME, install_lookup_programs};
pub use machine::Machine;
pub use nomad::{Allocation, Nomad};
pub use podman::Podman;
pub use rootless::RootlessPodman;
pub use systemd::Systemd;
