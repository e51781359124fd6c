//! Helpers that the unit tests of several modules share.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

/// Runs `test` while every access to `path` fails with an error other than ENOENT. `path` must be in the file system of
/// `/run`, on a test's own host.
pub(crate) fn while_unreadable(path: &Path, test: impl FnOnce()) {
    const ASIDE: &str = "/run/aside";
    fs::rename(path, ASIDE).unwrap();
    // Even root cannot follow a link to itself (ELOOP).
    symlink(path, path).unwrap();

    test();

    fs::remove_file(path).unwrap();
    fs::rename(ASIDE, path).unwrap();
}
