//! Finds a path through which the resolver can enter a container's network namespace.

use std::collections::HashSet;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use model::errno::is_temporary;
use resolver_client::SandboxFile;
use system::file::file_names;

use super::Failure;
use super::redirection::in_sandbox;

/// Returns a path that opens the network namespace that `file` describes, or `None` if the namespace is deleted. Tries,
/// in this order:
///
/// - `file.path`, the namespace path that the plugin has stored
/// - the same path in the mount namespace of the process `plugin_pid`
/// - `/proc/PID/ns/net` of all processes
///
/// # Errors
/// If it is unknown whether the namespace exists.
pub(super) fn find_netns_path(file: &SandboxFile, plugin_pid: Option<i32>) -> Result<Option<String>, Failure> {
    let in_plugin_mounts = plugin_pid.map(|process| format!("/proc/{process}/root{}", file.path));
    let path = match find_among(file, std::iter::once(file.path.clone()).chain(in_plugin_mounts)) {
        Ok(Some(path)) => Some(path),
        Ok(None) => find_among_processes(file)?,
        Err(error) => Some(find_among_processes(file)?.ok_or(error)?),
    };
    let Some(path) = path else { return Ok(None) };

    // Compare the cookie: a newer namespace can reuse the inode, and even the path.
    let socket = in_sandbox(&path, UnixDatagram::unbound)?;
    let socket = socket.map_err(|error| format!("cannot open a socket in {path}: {error}"))?;
    Ok((!file.has_other_cookie(linux::netns_cookie(socket.as_fd()))).then_some(path))
}

/// Whether the network namespace that `file` describes may be mounted in the mount namespace of any process. True after
/// an error.
pub(super) fn may_be_mounted(file: &SandboxFile) -> bool {
    let Ok(processes) = list_processes() else { return true };
    // A later namespace may have the same inode, but not the same name.
    let source = format!(" net:[{}] ", file.inode);
    let name = Path::new(&file.path).file_name().unwrap_or_default().to_string_lossy();
    let mut mount_namespaces = HashSet::new();
    let mut has_mount = |process: &String| {
        let inode = fs::metadata(format!("/proc/{process}/ns/mnt"))?.ino();
        if mount_namespaces.contains(&inode) {
            return Ok(false);
        }
        let mounts = fs::read(format!("/proc/{process}/mountinfo"))?;
        mount_namespaces.insert(inode);
        Ok(String::from_utf8_lossy(&mounts).lines().any(|line| line.contains(&source) && line.contains(&*name)))
    };
    // A lasting error means that the process has exited, or belongs to another user.
    processes.iter().any(|process| has_mount(process).unwrap_or_else(|error| is_temporary(&error)))
}

fn list_processes() -> Result<Vec<String>, Failure> {
    file_names(Path::new("/proc")).map_err(|error| format!("cannot list /proc: {error}").into())
}

fn find_among_processes(file: &SandboxFile) -> Result<Option<String>, Failure> {
    find_among(file, list_processes()?.iter().map(|process| format!("/proc/{process}/ns/net")))
}

/// Returns the first of `paths` that has the inode in `file`. Fails if there is none, but some path cannot be examined.
fn find_among(file: &SandboxFile, paths: impl Iterator<Item = String>) -> Result<Option<String>, Failure> {
    let mut outcome = Ok(None);
    for path in paths {
        match file.is_at(&path) {
            Ok(true) => return Ok(Some(path)),
            Ok(false) => {}
            Err(error) => outcome = Err(error.into()),
        }
    }
    outcome
}
