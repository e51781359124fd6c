//! Detects whether this process runs in the user namespace of a rootless runtime. If so, chooses paths in `/run` that
//! do not collide with root's files.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use model::KernelError;

/// Whether this process runs in a user namespace with remapped user ids, as under a rootless runtime
/// (user_namespaces(7)).
#[must_use]
pub fn is_in_user_namespace() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    // The initial user namespace maps all 4294967295 user ids to themselves.
    !map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Whether this process is in the namespaces of rootless podman.
#[must_use]
pub fn is_rootless_podman() -> bool {
    std::env::var("_CONTAINERS_ROOTLESS_UID").is_ok_and(|user| !matches!(user.as_str(), "" | "0"))
}

/// Returns the path that this process must use for a lock, socket or state file in `/run`.
///
/// Normally, this is `path` itself. But RootlessKit gives a user a new `/run`, in which each entry of the host's `/run`
/// is a symbolic link to the original. A path through such a link would lead to root's files, so it gets the suffix
/// `.rootless`: for example, `/run/cnm/lock` becomes `/run/cnm.rootless/lock`.
///
/// All processes of the user get the same result, because RootlessKit's links never change.
#[must_use]
pub fn run_path(path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    let Some(entry) = path.ancestors().find(|entry| entry.parent() == Some(Path::new("/run"))) else {
        return path.to_owned();
    };
    if !entry.is_symlink() || !is_in_user_namespace() {
        return path.to_owned();
    }

    let mut rootless_path = PathBuf::from(format!("{}.rootless", entry.display()));
    rootless_path.extend(path.strip_prefix(entry).into_iter().flatten());
    rootless_path
}

/// Returns the inode of the calling thread's network namespace, for the names of files that belong to the namespace.
pub fn netns_inode() -> Result<u64, KernelError> {
    const NETNS: &str = "/proc/thread-self/ns/net";
    let netns = fs::metadata(NETNS).map_err(|error| KernelError::io(format!("read {NETNS}"), &error))?;
    Ok(netns.ino())
}
