//! Mounts of a test's host: they hide the machine's directories that plugins and runtimes write to.

use std::fs;
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::{FsFlags, statvfs};

/// Directories that plugins and runtimes write to, besides `/run`: (parent, names).
pub(crate) const DIRECTORIES: &[(&str, &[&str])] =
    &[("/var/lib", &["cni", "containers", "containerd"]), ("/etc", &["cni", "containers", "netns"])];

/// Mounts empty directories over `/run` and [`DIRECTORIES`] in the calling thread's new mount namespace.
///
/// `/sys` is mounted again, so that `/sys/class/net` shows the thread's network namespace. `/proc` is mounted again if
/// its sysctls are read-only, as in containers. The control groups stay, because container runtimes need them.
///
/// # Errors
/// If a mount fails.
pub(crate) fn hide_machine_directories() -> Result<(), String> {
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
        .map_err(|error| format!("make mounts private: {error}"))?;
    mount_new("tmpfs", Path::new("/run"))?;
    if Path::new("/var/run").symlink_metadata().is_ok_and(|data| data.is_dir()) {
        mount(Some("/run"), "/var/run", none, MsFlags::MS_BIND, none)
            .map_err(|error| format!("mount /run on /var/run: {error}"))?;
    }
    for (parent, names) in DIRECTORIES {
        let parent = Path::new(parent);
        let missing: Vec<&str> = names.iter().copied().filter(|name| !parent.join(name).is_dir()).collect();
        // Tests also write files in `/etc`, such as `resolv.conf`.
        if !missing.is_empty() || parent == Path::new("/etc") {
            overlay(parent, &missing)?;
        }
        for name in *names {
            mount_new("tmpfs", &parent.join(name))?;
        }
    }
    // With systemd-resolved, the file is a link into the hidden `/run`, so tests could not write it.
    let resolv_conf = Path::new("/etc/resolv.conf");
    if resolv_conf.is_symlink() {
        fs::remove_file(resolv_conf)
            .and_then(|()| fs::write(resolv_conf, ""))
            .map_err(|error| format!("replace {}: {error}", resolv_conf.display()))?;
    }
    remount_sys_with_cgroups()?;
    let flags = statvfs("/proc/sys").map_err(|error| format!("look at /proc/sys: {error}"))?.flags();
    if flags.contains(FsFlags::ST_RDONLY) {
        mount_new("proc", Path::new("/proc"))?;
    }
    fs::create_dir_all("/run/netns").map_err(|error| format!("create /run/netns: {error}"))
}

/// Mounts a new `/sys` and moves the control groups into it.
fn remount_sys_with_cgroups() -> Result<(), String> {
    let (groups, aside, none) = ("/sys/fs/cgroup", "/run/.cnm-tests-cgroup", None::<&str>);
    fs::create_dir(aside).map_err(|error| format!("create {aside}: {error}"))?;
    mount(Some(groups), aside, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)
        .map_err(|error| format!("mount {groups} on {aside}: {error}"))?;
    mount_new("sysfs", Path::new("/sys"))?;
    mount(Some(aside), groups, none, MsFlags::MS_MOVE, none)
        .map_err(|error| format!("move {aside} to {groups}: {error}"))?;
    fs::remove_dir(aside).map_err(|error| format!("remove {aside}: {error}"))
}

/// Mounts a new file system of `kind` over `directory`.
pub(crate) fn mount_new(kind: &str, directory: &Path) -> Result<(), String> {
    let data = (kind == "tmpfs").then_some("mode=0755");
    mount(Some(kind), directory, Some(kind), MsFlags::empty(), data)
        .map_err(|error| format!("mount {kind} on {}: {error}", directory.display()))
}

/// Covers `parent` with an overlayfs mount, so that the machine's `parent` does not change, and creates the directories
/// `names` in it.
fn overlay(parent: &Path, names: &[&str]) -> Result<(), String> {
    // The changes get a file system that no path leads to, so that they survive a test that empties `/run`.
    let layers = Path::new("/run/.cnm-tests-layers");
    let create = |directory: &Path| {
        fs::create_dir(directory).map_err(|error| format!("create {}: {error}", directory.display()))
    };
    create(layers)?;
    mount_new("tmpfs", layers)?;
    create(&layers.join("upper"))?;
    create(&layers.join("work"))?;
    let options = format!("lowerdir={},upperdir={1}/upper,workdir={1}/work", parent.display(), layers.display());
    let overlay = Some("overlay");
    mount(overlay, parent, overlay, MsFlags::empty(), Some(options.as_str()))
        .map_err(|error| format!("cover {} with overlayfs, which the tests need: {error}", parent.display()))?;
    umount2(layers, MntFlags::MNT_DETACH).map_err(|error| format!("unmount {}: {error}", layers.display()))?;
    fs::remove_dir(layers).map_err(|error| format!("remove {}: {error}", layers.display()))?;
    for name in names {
        create(&parent.join(name))?;
    }
    Ok(())
}
