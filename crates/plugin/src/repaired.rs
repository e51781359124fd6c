//! Makes sure that the objects which `cnm repair` has restored for a chained plugin, such as `portmap`'s rules, are
//! deleted with the container's interface (the *endpoint*).
//!
//! `cnm repair` restores objects by calling the plugin with REPAIR, cnm's extension of CNI. The chained plugin's DEL
//! can miss these objects if it ran just before the repair, or if the runtime calls the reference plugin of the same
//! name. But the *driver* (the main plugin, such as `bridge`) of a repaired endpoint is always cnm's, and its DEL runs
//! last. So REPAIR first writes the plugin's [`Cleanup`]s into a file of the endpoint, and the driver's DEL and GC
//! execute them.
//!
//! The first line of a file is the container id and the interface name. Each other line is a *cleanup*: a kind of
//! object to delete, such as `portmap` or `vrf blue`.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cni::{Attachment, Error};
use lifecycle::Failures;
use model::{Cleanup, Kernel, Owner, OwnerTag, PluginRules};
use system::file::{self, Access, Durability, file_names};
use system::lock::HOST_LOCK;
use system::user_namespace::run_path;

/// The directories for the cleanup files. The second is the fallback if `/run` is read-only or is not the host's
/// `/run`.
const DIRECTORIES: [&str; 2] = ["/run/cnm-repaired", "/var/lib/cni/repaired"];
/// The extension of a cleanup file while it is being written.
const TEMPORARY_EXTENSION: &str = "new";

/// Records in an endpoint's file which kinds of objects REPAIR may restore, so that the driver's DEL removes them.
pub(crate) fn record(owner: &Owner, cleanups: &[Cleanup]) -> Result<(), Error> {
    // Write to /run only if it is the host's /run, because DEL reads the file on the host. cnm's Kubernetes pod has a
    // private /run, and mounts the host's `/run/cnm.lock` into it. So in the pod, /run and the lock file are on
    // different file systems.
    let is_host_run = file_system_of(HOST_LOCK).is_none_or(|lock| Some(lock) == file_system_of("/run"));
    let [preferred, fallback] = DIRECTORIES;
    if is_host_run && record_in(preferred, owner, cleanups).is_ok() {
        return Ok(());
    }
    record_in(fallback, owner, cleanups).map_err(|error| Error::io("write to", fallback, error))
}

/// Returns the device number of the file system that holds `path`, or `None` if the path cannot be examined.
fn file_system_of(path: &str) -> Option<u64> {
    fs::metadata(path).map(|file| file.dev()).ok()
}

/// Adds `cleanups` to the endpoint's file in `directory`, unless the file already lists them all.
fn record_in(directory: &str, owner: &Owner, cleanups: &[Cleanup]) -> io::Result<()> {
    let path = run_path(directory).join(owner.tag().to_string());
    let mut recorded = read(&path).map(|(_, recorded)| recorded).unwrap_or_default();
    if cleanups.iter().all(|cleanup| recorded.contains(cleanup)) {
        return Ok(());
    }

    recorded.retain(|cleanup| !cleanups.contains(cleanup));
    let lines: String = cleanups.iter().chain(&recorded).map(|cleanup| print(cleanup) + "\n").collect();
    let text = format!("{} {}\n{lines}", owner.container, owner.ifname);
    file::replace(
        &path,
        &path.with_extension(TEMPORARY_EXTENSION),
        text.as_bytes(),
        Access::Private,
        Durability::Volatile,
    )
}

/// DEL: removes the objects that REPAIR has listed in the endpoint's cleanup file, and then deletes the file.
///
/// # Errors
/// Lists everything that could not be removed. Then the file stays.
pub(crate) fn clean_up(kernel: &mut dyn Kernel, owner: &Owner) -> Result<(), Error> {
    let directories = DIRECTORIES.into_iter().map(run_path).filter(|directory| directory.exists());
    let mut paths = directories.map(|directory| directory.join(owner.tag().to_string()));
    paths.try_for_each(|path| execute(kernel, &owner.network, &path))
}

/// GC: like [`clean_up`], for the endpoints of a network that are not `valid`.
///
/// # Errors
/// Lists everything that could not be removed.
pub(crate) fn clean_up_invalid(kernel: &mut dyn Kernel, network: &str, valid: &[Attachment]) -> Result<(), Error> {
    let mut failures = Failures::default();
    for directory in DIRECTORIES.map(run_path) {
        for name in file_names(&directory).unwrap_or_default() {
            if !name.starts_with(&OwnerTag::network_hash(network)) {
                continue;
            }
            // Strip `TEMPORARY_EXTENSION`, so that a half-written file is cleaned up, too.
            let path = directory.join(name).with_extension("");
            if read(&path).is_none_or(|(attachment, _)| !valid.contains(&attachment)) {
                failures.add(execute(kernel, network, &path));
            }
        }
    }
    failures.into_result()
}

/// Removes the objects that a cleanup file lists, and then deletes the file.
fn execute(kernel: &mut dyn Kernel, network: &str, path: &Path) -> Result<(), Error> {
    if let Some((Attachment { container_id, ifname }, cleanups)) = read(path) {
        lifecycle::clean_up(&cleanups, kernel, &Owner::new(network, container_id, ifname))?;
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
fn read(path: &Path) -> Option<(Attachment, Vec<Cleanup>)> {
    let text = fs::read_to_string(path).ok()?;
    let mut lines = text.lines();
    let (container_id, ifname) = lines.next()?.split_once(' ')?;
    Some((Attachment { container_id: container_id.into(), ifname: ifname.into() }, lines.filter_map(parse).collect()))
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
}
