//! Detects whether this process runs in the user namespace of a rootless runtime. If so, chooses paths in `/run` that
//! do not collide with root's files.

use std::fs;
use std::path::{Path, PathBuf};

/// Whether this process runs in a user namespace with remapped user ids, as under a rootless runtime
/// (user_namespaces(7)).
#[must_use]
pub fn is_in_user_namespace() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    // The initial user namespace maps all 4294967295 user ids to themselves.
    !map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Returns the path that this process must use for a lock, socket or state file in `/run`.
///
/// RootlessKit gives a user a new `/run`, with a symbolic link to each entry of the host's `/run`. If `/run/NAME` is
/// such a link, it leads to root's files, so the returned path is in `/run/NAME.rootless` instead. The links never
/// change, so all processes of the user get the same path.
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
