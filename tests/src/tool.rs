//! Programs that Debian does not ship, and that `scripts/tool` installs.

use std::path::PathBuf;
use std::{env, fs};

use crate::target_directory;

/// Returns the binary of this name in `PATH`, or else the one that `scripts/tool` has installed.
///
/// # Panics
/// If the binary is missing. The message has the command that installs it.
#[must_use]
#[track_caller]
pub fn find_tool(name: &str) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let tools = fs::read_dir(target_directory().join("tools")).into_iter().flatten().flatten();
    let directories = env::split_paths(&path).chain(tools.map(|tool| tool.path().join("bin")));
    let mut binaries = directories.filter_map(|directory| directory.join(name).canonicalize().ok());
    binaries.next().unwrap_or_else(|| panic!("{name} is missing; install it with: scripts/tool --install {name}"))
}
