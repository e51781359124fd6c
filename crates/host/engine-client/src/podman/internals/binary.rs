//! Finds out how podman's binary was built.

use std::path::Path;

use cni_protocol::Error;
use system::programs;

/// The error with which a podman 5 without CNI refuses that backend.
const NO_CNI_MESSAGE: &str = "cni support is not enabled in this build";

/// Whether a binary of podman 5 has the CNI backend. podman says that only in commands that create its storage.
pub fn is_built_with_cni(program: &Path) -> Result<bool, Error> {
    Ok(!programs::contains(program, NO_CNI_MESSAGE).map_err(|error| Error::io("read", program, error))?)
}
