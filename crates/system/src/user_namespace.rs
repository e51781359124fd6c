//! Keeps the files of a rootless runtime apart from those of root.

use std::fs;
use std::path::{Path, PathBuf};

/// Whether root is another user outside of this user namespace (user_namespaces(7)).
#[must_use]
pub fn is_in_user_namespace() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    !map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// The path at which this process has a lock, a socket or state of `/run`.
///
/// RootlessKit gives a user a new `/run`, with a symbolic link to each entry of the host's. If one of them is in the
/// way, the user's own entry is `NAME.rootless`. The links never change, so all processes of the user agree.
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
