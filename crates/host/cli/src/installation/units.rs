//! Adapts cnm's systemd units to the directories in which its binaries and plugins are installed, and starts the
//! enabled units.

use std::io;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_runtime::runtime::DEFAULT_CNI_PATH;
use system::process::{self, Call};
use system::programs;

pub(crate) const AGENT_UNIT: &str = "overlay-agent.service";
/// The unit that runs `cnm repair --watch`.
pub(crate) const REPAIR_UNIT: &str = "cnm-repair.service";
/// The unit with the socket on which Docker calls cnm's network driver.
pub(crate) const DOCKER_UNIT: &str = "cnm-overlay.socket";
/// The units that the first installation enables. `overlay-agent` is not among them, because it needs a configuration
/// first.
pub(crate) const DEFAULT_UNITS: [&str; 2] = [REPAIR_UNIT, DOCKER_UNIT];

pub(crate) fn systemctl(arguments: &[&str]) -> io::Result<String> {
    programs::systemctl(arguments).map_err(io::Error::other)
}

/// Whether a unit is active. A missing unit is not.
///
/// # Errors
/// If `systemctl` cannot be run, or cannot ask systemd.
pub(crate) fn is_active(unit: &str) -> io::Result<bool> {
    let program = programs::find("systemctl", "systemd").map_err(io::Error::other)?;
    let output = process::run(&Call { arguments: &["is-active", unit], ..Call::new(&program) })?;
    match output.status.code() {
        Some(0) => Ok(true),
        // systemctl(1): 3 means that the unit is not active, and 4 that there is no such unit.
        Some(3 | 4) => Ok(false),
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            Err(io::Error::other(format!("systemctl is-active {unit}: {}: {}", output.ending(), stderr.trim())))
        }
    }
}

/// Starts each of cnm's units that is enabled but not running. Returns the text to print, with a line `started UNIT`
/// for each unit that was started.
pub(crate) fn start_enabled() -> String {
    let mut text = String::new();
    for unit in [AGENT_UNIT, REPAIR_UNIT, DOCKER_UNIT] {
        if systemctl(&["is-enabled", unit]).is_ok() && systemctl(&["is-active", unit]).is_err() {
            match systemctl(&["start", unit]) {
                Ok(_) => text += &format!("started {unit}\n"),
                Err(error) => eprintln!("warning: {unit} does not start: {error}; see `journalctl -u {unit}`"),
            }
        }
    }
    text
}

/// Fills in a unit template from `packaging/systemd`: makes the binary's path absolute, and adds the `plugin_dirs`
/// other than the default to `CNI_PATH`. They come first, so that a repair notices if a runtime's plugins change.
///
/// # Errors
/// If a directory's path has characters that are special in unit files.
pub(crate) fn with_directories(template: &str, bin_dir: &Path, plugin_dirs: &[PathBuf]) -> Result<String, Error> {
    let bin_text = escape_directory(bin_dir)?;
    let mut path_prefix = String::new();
    for directory in plugin_dirs.iter().filter(|directory| !is_default_plugin_dir(directory)) {
        path_prefix += &format!("{}:", escape_directory(directory)?);
    }

    let mut unit = String::new();
    for line in template.lines() {
        if let Some((key @ ("ExecStart" | "ExecStop"), command)) = line.split_once('=') {
            // A command line may begin with `@`, as in `ExecStart=@cnm cnm-overlay`. systemd then runs `cnm` with
            // `cnm-overlay` as its `argv[0]`. The `@` must stay in front when the directory is inserted.
            let (prefix, command) = command.split_at(usize::from(command.starts_with('@')));
            let (program, arguments) = command.split_at(command.find(' ').unwrap_or(command.len()));
            if !path_prefix.is_empty() && program == "cnm" {
                unit += &format!("Environment={}\n", quote(&format!("CNI_PATH={path_prefix}{DEFAULT_CNI_PATH}")));
            }
            unit += &format!("{key}={}{arguments}\n", quote(&format!("{prefix}{bin_text}/{program}")));
        } else if line == "ProtectHome=yes" && ["/home", "/root"].iter().any(|home| bin_dir.starts_with(home)) {
            // `ProtectHome=yes` would hide the binary from its own service.
            unit += "ProtectHome=read-only\n";
        } else {
            unit += &format!("{line}\n");
        }
    }
    Ok(unit)
}

/// Whether `cnm` looks for plugins in this directory first.
fn is_default_plugin_dir(directory: &Path) -> bool {
    DEFAULT_CNI_PATH.split(':').next().map(Path::new) == Some(directory)
}

/// Escapes a directory's path for a unit file. Fails if the path has characters that cannot be used there.
fn escape_directory(directory: &Path) -> Result<String, Error> {
    let is_special = |character: char| character.is_control() || "\"'\\$:".contains(character);
    let text = directory.to_str().filter(|text| !text.contains(is_special)).ok_or_else(|| {
        Error::config(format!("systemd units cannot contain the path {}", directory.display()))
            .with_details("choose a path without quotation marks, backslashes, colons and $")
    })?;
    Ok(text.trim_end_matches('/').replace('%', "%%"))
}

fn quote(word: &str) -> String {
    if word.contains(' ') { format!("\"{word}\"") } else { word.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(template: &str, bin_dir: &str, plugin_dir: &str) -> Result<String, Error> {
        with_directories(template, bin_dir.as_ref(), &[plugin_dir.into()])
    }

    #[test]
    fn units_name_the_directories() {
        assert_eq!(
            unit("ExecStart=cnm repair\n", "/opt/bin/", "/opt/cni/bin").unwrap(),
            "ExecStart=/opt/bin/cnm repair\n"
        );
        assert_eq!(
            unit("ExecStart=@cnm cnm-overlay\n", "/my 100%", "/my cni").unwrap(),
            format!("Environment=\"CNI_PATH=/my cni:{DEFAULT_CNI_PATH}\"\nExecStart=\"@/my 100%%/cnm\" cnm-overlay\n")
        );
        assert_eq!(
            unit("ExecStart=overlay-agent\nProtectHome=yes\n", "/root/bin", "/cni").unwrap(),
            "ExecStart=/root/bin/overlay-agent\nProtectHome=read-only\n"
        );
        assert!(unit("", "/bin", "/a:b").unwrap_err().msg.contains("/a:b"));
    }
}
