//! Deletes a sandbox's DNS redirection in place of a resolver that is not running.
//!
//! The next resolver learns of sandboxes only from their files, so it would never delete the rules of one that has left
//! its last network. These rules would lead the queries for Docker's or podman's own server to a closed port.

use dns_tables::DnsRedirection;
use linux::Sandbox;
use model::KernelError;

use crate::directory::Directory;
use crate::sandbox_file::SandboxFile;

/// Deletes the redirection in the sandbox of the `removed` file, unless the sandbox is gone or has another attachment.
pub(crate) fn delete(directory: &Directory, removed: &SandboxFile) -> Result<(), KernelError> {
    if !removed.is_at(&removed.path)? {
        return Ok(());
    }
    for tag in directory.list_sandboxes()? {
        if let Some(other) = directory.read_sandbox(&tag)?
            && other.has_same_netns(removed)?
        {
            return Ok(());
        }
    }

    let sandbox =
        Sandbox::open(&removed.path).map_err(|error| KernelError::other("open the sandbox", error.to_string()))?;
    sandbox.run(DnsRedirection::delete_if_present)?
}
