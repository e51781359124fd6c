//! Finds and runs external programs: iptables, nft, busctl, systemd-run.
//!
//! Also recognises whether a file is one of cnm's own binaries.

use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use model::KernelError;
use model::errno::is_temporary;

use crate::process::{self, Call, Limits};
use crate::trace::Trace;

/// The limits for external programs. They suffice for iptables, which waits up to ten seconds for its lock, and lists
/// 100,000 rules in a few seconds.
const LIMITS: Limits = Limits { output: 256 << 20, time: Some(Duration::from_secs(60)) };
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The directories that are searched after `PATH`, which often lacks the `sbin` directories and podman's `libexec`.
const USUAL_DIRECTORIES: &str = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin:\
    /usr/local/libexec/podman:/usr/local/lib/podman:/usr/libexec/podman:/usr/lib/podman";

/// Searches the directories in `PATH`, then [`USUAL_DIRECTORIES`].
///
/// If the program is not found, but a file could not be examined because of a temporary error, returns that file.
/// Running it then works or fails visibly, whereas callers take a missing program for a package that is not installed.
fn search(path: &OsStr, name: &str) -> Option<PathBuf> {
    let directories = std::env::split_paths(path).chain(std::env::split_paths(USUAL_DIRECTORIES));
    let mut unexamined = None;
    for file in directories.filter(|directory| directory.is_absolute()).map(|directory| directory.join(name)) {
        match file.metadata() {
            Ok(metadata) if metadata.is_file() && metadata.permissions().mode() & 0o111 != 0 => return Some(file),
            Err(error) if is_temporary(&error) => unexamined = Some(file),
            _ => {}
        }
    }
    unexamined
}

/// Finds a program in `PATH` or in the usual system directories.
///
/// # Errors
/// If the program is not installed. The message suggests installing the Debian package `package`.
pub fn find(name: &str, package: &str) -> Result<PathBuf, KernelError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    search(&path, name).ok_or_else(|| {
        KernelError::other(format!("run {name}"), format!("not found; install it with: apt-get install {package}"))
    })
}

/// Finds a program in the usual system directories alone.
#[must_use]
pub fn find_in_system(name: &str) -> Option<PathBuf> {
    search(OsStr::new(""), name)
}

/// Returns the path that a program has in each of the usual system directories.
pub fn system_paths(name: &str) -> impl Iterator<Item = PathBuf> {
    std::env::split_paths(USUAL_DIRECTORIES).map(move |directory| directory.join(name))
}

/// Runs a program, and returns its stdout.
///
/// # Errors
/// If the program cannot be started or fails. The message contains its stderr.
pub fn run(program: &Path, arguments: &[&str], stdin: &str) -> Result<String, KernelError> {
    run_call(&Call { arguments, stdin: stdin.as_bytes(), limits: LIMITS, ..Call::new(program) })
}

/// Runs `systemctl`, and returns its stdout.
pub fn systemctl(arguments: &[&str]) -> Result<String, KernelError> {
    run(&find("systemctl", "systemd")?, arguments, "")
}

/// Runs a program with the environment and limits of `call`, and returns its stdout. Fails like [`run`].
pub fn run_call(call: &Call<'_>) -> Result<String, KernelError> {
    let what = || format!("run {}", call.program.display());
    let trace = Trace::start();
    let output = process::run(call).map_err(|error| KernelError::io(what(), &error))?;
    trace.print([what()]);
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let message = stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    Err(KernelError::other(what(), format!("{}: {message}", output.ending())))
}

/// Runs a program that only prints something about itself, and returns its stdout.
pub fn query(program: &Path, arguments: &[&str]) -> Result<String, KernelError> {
    let limits = Limits { time: Some(QUERY_TIMEOUT), ..Limits::default() };
    run_call(&Call { arguments, limits, ..Call::new(program) })
}

/// Returns the major and minor version that `PROGRAM --version` prints.
pub fn read_version(program: &Path) -> Result<(u32, u32), KernelError> {
    let text = query(program, &["--version"])?;
    parse_version(&text)
        .ok_or_else(|| KernelError::other(format!("run {} --version", program.display()), "it prints no version"))
}

fn parse_version(text: &str) -> Option<(u32, u32)> {
    text.split_whitespace().find_map(|word| {
        let mut numbers = word.trim_start_matches('v').split('.');
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    })
}

/// Whether a file is one of cnm's binaries. Searches the file for the string `/run/cnm.lock`, which the binaries of all
/// releases contain. The file is only read, because an unknown file is not safe to execute.
pub fn is_own_binary(path: &Path) -> io::Result<bool> {
    contains(path, crate::lock::HOST_LOCK)
}

/// Whether a file is the binary of a cnm daemon. In all releases, these binaries contain the string `/run/cnm`.
#[must_use]
pub fn is_own_daemon(path: &Path) -> bool {
    try_is_own_daemon(path).unwrap_or(false)
}

/// Like [`is_own_daemon`], but fails if the file cannot be read.
pub(crate) fn try_is_own_daemon(path: &Path) -> io::Result<bool> {
    // Future daemon binaries must also contain `/run/cnm`: after an upgrade, a running daemon restarts from the new
    // binary only if this function accepts that binary.
    //
    // The literal below puts the string into the binary. `black_box` keeps the compiler from storing the string in
    // pieces, which a search of the file would not find.
    contains(path, std::hint::black_box("/run/cnm"))
}

/// Whether a binary has a string.
pub fn contains(path: &Path, text: &str) -> io::Result<bool> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_found_although_the_path_lacks_it() {
        let name = "iptables-restore";
        assert!(search(OsStr::new("/nonexistent"), name).is_some(), "apt-get install iptables");
        assert_eq!(search(OsStr::new("/nonexistent:relative"), "no-such-program"), None);
    }

    #[test]
    fn the_version_is_the_first_number_with_a_dot() {
        assert_eq!(parse_version("podman version 4.3.1"), Some((4, 3)));
        assert_eq!(parse_version("containerd containerd.io 1.6.20~ds1 1.6.20~ds1-1"), Some((1, 6)));
        assert_eq!(parse_version("containerd example.org/containerd/v2 v2.1.9+unknown"), Some((2, 1)));
        assert_eq!(parse_version("containerd"), None);
    }

    #[test]
    fn directories_and_files_that_cannot_be_executed_are_no_programs() {
        assert_eq!(search(OsStr::new("/usr"), "bin"), None);
        assert_eq!(search(OsStr::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src")), "lib.rs"), None);
    }
}
