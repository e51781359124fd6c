//! Makes sure that objects restored by `cnm repair` are deleted together with their endpoint.
//!
//! `cnm repair` calls a chained plugin, such as `portmap`, with the command REPAIR. The plugin then restores its
//! objects, such as firewall rules. Normally, the same plugin's DEL deletes them later. In two cases, the objects would
//! be left behind:
//!
//! - The container is deleted during the repair, and the plugin's DEL has run before the objects are restored.
//! - The runtime uses the CNI project's plugin of the same name, so cnm's plugin never gets the DEL.
//!
//! So the network's main plugin deletes these objects, too. Before a chained plugin restores anything, it lists its
//! objects in the endpoint's *cleanup file*. The main plugin's DEL and GC delete whatever that file lists.
//!
//! This covers both cases. Runtimes call the main plugin's DEL after the chained plugins' DEL. And the main plugin is
//! always cnm's own, because cnm repairs no other endpoints.
//!
//! The first line of a cleanup file has the container id and the interface name. Each other line is a [`Cleanup`]: a
//! kind of object to delete, such as `portmap` (published ports) or `vrf blue` (membership in the VRF `blue`).

use std::fs;
use std::io;
use std::path::Path;

use cni_protocol::Error;
use lifecycle::Failures;
use model::{AttachmentId, Cleanup, Kernel, KernelNames, OwnerTag, PluginRules};
use system::file::run_files::{has_host_run, is_absent};
use system::file::{self, Access, Durability, file_names};
use system::user_namespace::run_path;

/// The directories for the cleanup files. The second directory is the fallback if `/run` is read-only or is not the
/// host's `/run`.
const DIRECTORIES: [&str; 2] = ["/run/cnm-repaired", "/var/lib/cni/repaired"];
const TEMPORARY_EXTENSION: &str = "new";

/// Makes sure that the objects which REPAIR is about to restore are deleted together with `attachment`, by listing them
/// in its cleanup file.
pub(crate) fn save_cleanups(attachment: &AttachmentId, cleanups: &[Cleanup]) -> Result<(), Error> {
    let [preferred, fallback] = DIRECTORIES;
    if has_host_run() && save_cleanups_in(preferred, attachment, cleanups).is_ok() {
        return Ok(());
    }
    save_cleanups_in(fallback, attachment, cleanups).map_err(|error| Error::io("write to", fallback, error))
}

/// Adds `cleanups` to the cleanup file of `attachment` in `directory`. Writes nothing if the file already lists them
/// all.
fn save_cleanups_in(directory: &str, attachment: &AttachmentId, cleanups: &[Cleanup]) -> io::Result<()> {
    let path = run_path(directory).join(attachment.tag().to_string());
    let mut listed = read(&attachment.network, &path)?.map(|(_, listed)| listed).unwrap_or_default();
    if cleanups.iter().all(|cleanup| listed.contains(cleanup)) {
        return Ok(());
    }

    listed.retain(|cleanup| !cleanups.contains(cleanup));
    let lines: String = cleanups.iter().chain(&listed).map(|cleanup| print(cleanup) + "\n").collect();
    let text = format!("{} {}\n{lines}", attachment.container, attachment.ifname);
    let temporary = path.with_extension(TEMPORARY_EXTENSION);
    file::replace(&path, &temporary, text.as_bytes(), Access::Private, Durability::Volatile)
}

/// Removes the objects that REPAIR has listed for `attachment`, and then the file that lists them. Called by
/// the main plugin's DEL.
///
/// # Errors
/// If some objects cannot be removed. The error names all of them, and the file is kept.
pub(crate) fn clean_up(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<(), Error> {
    for directory in DIRECTORIES.map(run_path) {
        if !matches!(directory.try_exists(), Ok(false)) {
            execute(kernel, &attachment.network, &directory.join(attachment.tag().to_string()), &[])?;
        }
    }
    Ok(())
}

/// Removes the objects that REPAIR has listed for the endpoints of `network`, except for the endpoints in `valid`.
/// Called by the main plugin's GC.
///
/// # Errors
/// If some objects cannot be removed. The error names all of them.
pub(crate) fn clean_up_invalid(kernel: &mut dyn Kernel, network: &str, valid: &[AttachmentId]) -> Result<(), Error> {
    let mut failures = Failures::default();
    for directory in DIRECTORIES.map(run_path) {
        let names = match file_names(&directory) {
            Err(error) if is_absent(&error) => continue,
            names => failures.or_default(names.map_err(|error| Error::io("list", &directory, error))),
        };
        for name in names {
            // A file's name begins with the hash of its network's name.
            if !name.starts_with(&OwnerTag::network_hash(network)) {
                continue;
            }
            // An interrupted write leaves a temporary file `NAME.new`. Treat it as the cleanup file `NAME`, because
            // `execute` deletes both files.
            failures.add(execute(kernel, network, &directory.join(name).with_extension(""), valid));
        }
    }
    failures.into_result()
}

/// Removes the objects that a cleanup file lists, and then deletes the file. Does nothing if the file belongs to one of
/// the `valid` attachments.
fn execute(kernel: &mut dyn Kernel, network: &str, path: &Path, valid: &[AttachmentId]) -> Result<(), Error> {
    match read(network, path) {
        Ok(Some((attachment, _))) if valid.contains(&attachment) => return Ok(()),
        Ok(Some((attachment, cleanups))) => lifecycle::clean_up(&cleanups, kernel, &attachment)?,
        Ok(None) => {}
        Err(error) if is_absent(&error) => return Ok(()),
        Err(error) => return Err(Error::io("read", path, error)),
    }

    for path in [&path.with_extension(TEMPORARY_EXTENSION), path].into_iter().filter(|path| path.exists()) {
        match file::remove(path) {
            // Ignore EROFS: some runtimes see /run read-only. The file may stay, because repeating the cleanups is
            // harmless.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
            removed => removed.map_err(|error| Error::io("delete", path, error))?,
        }
    }
    // Remove the directory if it is empty. This fails while other endpoints have files in it.
    let _ = path.parent().map(fs::remove_dir);
    Ok(())
}

/// Reads an endpoint's cleanup file. `None` if it is missing, or empty after a power failure.
fn read(network: &str, path: &Path) -> io::Result<Option<(AttachmentId, Vec<Cleanup>)>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };

    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines();
    let Some((container_id, ifname)) = lines.next().and_then(|line| line.split_once(' ')) else { return Ok(None) };
    let attachment = AttachmentId::new(network, container_id, ifname);
    Ok(Some((attachment, lines.filter_map(parse).collect())))
}

fn print(cleanup: &Cleanup) -> String {
    match cleanup {
        Cleanup::Firewall(PluginRules::Driver) => "driver".into(),
        Cleanup::Firewall(PluginRules::Portmap) => "portmap".into(),
        Cleanup::Firewall(PluginRules::Firewall) => "firewall".into(),
        Cleanup::Shaping => "bandwidth".into(),
        Cleanup::Dns => "dnsname".into(),
        Cleanup::SourceRouting => "sbr".into(),
        Cleanup::IngressTarget => "ingress".into(),
        Cleanup::Tuning(directory) => format!("tuning {directory}"),
        Cleanup::VrfPort(name) => format!("vrf {name}"),
    }
}

/// Parses a line of a cleanup file. Returns `None` for an unknown cleanup, which a later release may have written.
fn parse(line: &str) -> Option<Cleanup> {
    Some(match line.split_once(' ').unwrap_or((line, "")) {
        ("driver", _) => Cleanup::Firewall(PluginRules::Driver),
        ("portmap", _) => Cleanup::Firewall(PluginRules::Portmap),
        ("firewall", _) => Cleanup::Firewall(PluginRules::Firewall),
        ("bandwidth", _) => Cleanup::Shaping,
        ("dnsname", _) => Cleanup::Dns,
        ("sbr", _) => Cleanup::SourceRouting,
        ("ingress", _) => Cleanup::IngressTarget,
        ("tuning", directory) => Cleanup::Tuning(directory.into()),
        ("vrf", name) => Cleanup::VrfPort(name.into()),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_written_as_they_were_read() {
        let lines = "driver\nportmap\nfirewall\nbandwidth\ndnsname\nsbr\ningress\ntuning /run/my files\nvrf blue";
        for line in lines.lines() {
            assert_eq!(print(&parse(line).unwrap()), line);
        }
        assert_eq!(parse("later"), None);
    }

    #[test]
    fn a_file_that_cannot_be_read_is_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let attachment = AttachmentId::new("web", "c0ffee", "eth0");
        let path = directory.path().join(attachment.tag().to_string());
        // A link to itself cannot be read, but can be replaced.
        std::os::unix::fs::symlink(&path, &path).unwrap();
        save_cleanups_in(directory.path().to_str().unwrap(), &attachment, &[Cleanup::Dns]).unwrap_err();
        assert!(path.is_symlink());
    }
}
