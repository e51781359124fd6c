//! Writes the node's CNI configuration. Other programs edit that file, too: Istio and Linkerd append their plugins.
//!
//! `kubeadm reset` leaves the configuration in place. If the node then joins a cluster again, its pods could get
//! addresses from the old `podCIDRs`. This module prevents that with an empty file, the *stamp*:
//!
//! 1. The configuration sets `host-local`'s key `resolvConf` to the stamp's path. `host-local` fails if the file at
//!    that path is missing.
//! 2. The stamp is in a directory that `kubeadm reset` deletes.
//!
//! So after a reset, no pod gets an address until cnm's DaemonSet has written a new configuration and a new stamp.

use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::Value;
use system::file::{self, Access};

use crate::files::{self, INSTALLED_CONFLIST};
use crate::{conflist, stored};

/// The directory of the stamp.
const STAMP_DIRECTORY: &str = "/var/lib/kubelet/cnm";

/// Writes the settings in `wanted` to the node's CNI configuration file. Keeps the keys and plugins that other programs
/// have added to the file. Does not write the file if nothing changes.
pub fn install(wanted: Value) -> anyhow::Result<()> {
    write(wanted, |stamp| files::write(stamp, "", Access::Public))
}

/// Like [`install`], but new pods wait until that function is called.
pub fn install_without_stamp(wanted: Value) -> anyhow::Result<()> {
    write(wanted, files::remove)
}

fn write(mut wanted: Value, prepare_stamp: fn(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let installed = files::read_installed_conflist()?.unwrap_or_default();
    let resolv_conf = conflist::resolv_conf(&installed);
    let has_foreign_resolv_conf = resolv_conf.is_some_and(|path| !path.starts_with(STAMP_DIRECTORY));

    if !has_foreign_resolv_conf {
        let name = stamp_name(&conflist::subnets(&wanted).unwrap_or_default());
        let stamp = format!("{STAMP_DIRECTORY}/{name}");
        prepare_stamp(&stamp)?;
        remove_stamps_except(&name)?;
        conflist::set_resolv_conf(&mut wanted, &stamp);
    }

    let merged = conflist::merge(&stored::without_former_keys(installed.clone()), &wanted);
    if merged == installed {
        return Ok(());
    }
    files::write(INSTALLED_CONFLIST, &format!("{merged:#}\n"), Access::Public)
}

/// Deletes the node's CNI configuration and its stamp.
///
/// Multus may keep a copy of the configuration. Deleting the stamp ensures that pods get no addresses through that
/// copy.
pub fn remove() -> anyhow::Result<()> {
    files::remove(INSTALLED_CONFLIST)?;
    // No file has an empty name, so this deletes every file in `STAMP_DIRECTORY`.
    remove_stamps_except("")
}

/// Fails if one of the node's directories was deleted, as `kubeadm reset` does with the stamp's. This container's bind
/// mount then leads to the deleted directory, and only a restart renews the mount.
pub fn check_directories() -> anyhow::Result<()> {
    // The link count would not do: on an overlay file system, a deleted directory may keep it.
    let mounts = fs::read("/proc/thread-self/mountinfo").unwrap_or_default();
    let mounts = String::from_utf8_lossy(&mounts);
    for path in [STAMP_DIRECTORY, "/etc/cni/net.d", "/var/lib/cni", "/run/cnm"] {
        let is_deleted = mounts.contains(&format!("//deleted {path} "));
        anyhow::ensure!(
            !is_deleted,
            "{path} was deleted on the node, so this container must restart; kubelet does that by itself"
        );
    }
    Ok(())
}

/// Returns the file name of the stamp for `subnets` (the node's `podCIDRs`).
///
/// The name is a message to the user: while the file is missing, pods fail to start with an error that quotes the name.
fn stamp_name(subnets: &[&str]) -> String {
    let mut name = String::from("written-when-the-cnm-pod-confirms-the-podCIDR");
    for subnet in subnets {
        name += &format!("-{}", subnet.replace('/', "_"));
    }
    name
}

fn remove_stamps_except(current: &str) -> anyhow::Result<()> {
    let names =
        file::file_names(Path::new(STAMP_DIRECTORY)).with_context(|| format!("cannot list {STAMP_DIRECTORY}"))?;
    let mut outdated = names.iter().filter(|name| *name != current);
    outdated.try_for_each(|name| files::remove(&format!("{STAMP_DIRECTORY}/{name}")))
}
