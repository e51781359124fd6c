//! Writes the node's CNI configuration. Other programs edit this file, too: Istio and Linkerd append their plugins.
//!
//! It also maintains the *stamp*, an empty file without which no pod gets an address. The stamp keeps a node that was
//! reset from using its old `podCIDRs`; see `STAMP_DIRECTORY`.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_json::Value;
use system::file::{self, Access};

use crate::conflist::{self, parse_overlay_settings};
use crate::files::{self, INSTALLED_CONFLIST};

/// The directory of an empty file (the stamp) that keeps pods from getting addresses of outdated `podCIDRs`.
///
/// `kubeadm reset` keeps the CNI configuration with the old `podCIDRs`, but deletes this directory. The configuration
/// names the stamp as `host-local`'s `resolvConf`, and `host-local` fails if that file is missing. So after a new join,
/// no pod gets an address until cnm's pod has run.
const STAMP_DIRECTORY: &str = "/var/lib/kubelet/cnm";

/// Gives the node's CNI configuration the `wanted` values, and keeps what others have added. Does not write the file if
/// it already has these values.
pub fn install(mut wanted: Value) -> anyhow::Result<()> {
    let installed = files::read_installed_conflist().unwrap_or_default();
    let resolv_conf = conflist::resolv_conf(&installed);
    let has_foreign_resolv_conf = resolv_conf.is_some_and(|path| !path.starts_with(STAMP_DIRECTORY));

    // Write an empty file (the stamp), and name it as `host-local`'s `resolvConf`. If `kubeadm reset` deletes the file,
    // `host-local` fails instead of assigning addresses of the old podCIDR. Skip this in three cases:
    // - Somebody else has set `resolvConf`.
    // - COMPAT(0.3.0): the stamp's directory is missing, because the manifests of earlier releases do not mount it.
    // - COMPAT(0.3.0): the network is an overlay. After a rollback, 0.3.0 would mistake the added `resolvConf` for a
    //   changed podCIDR.
    if Path::new(STAMP_DIRECTORY).is_dir() && !has_foreign_resolv_conf && parse_overlay_settings(&wanted).is_none() {
        let name = stamp_name(&conflist::subnets(&wanted).unwrap_or_default());
        let stamp = format!("{STAMP_DIRECTORY}/{name}");
        files::write(&stamp, "", Access::Public)?;
        remove_stamps_except(&name)?;
        conflist::set_resolv_conf(&mut wanted, &stamp);
    }

    let merged = conflist::merge(&installed, &wanted);
    if merged == installed {
        return Ok(());
    }
    files::write(INSTALLED_CONFLIST, &format!("{merged:#}\n"), Access::Public)
}

/// Deletes the node's CNI configuration and the stamp.
///
/// Multus may keep a copy of the configuration. That copy assigns no addresses either, because `host-local` fails
/// without the stamp.
pub fn remove() -> anyhow::Result<()> {
    files::remove(INSTALLED_CONFLIST)?;
    // No file has an empty name, so this deletes all stamps.
    remove_stamps_except("")
}

/// Fails if `/var/lib/kubelet/cnm` was deleted on the node, as `kubeadm reset` does. This container's bind mount then
/// leads to the deleted directory, and only a restart renews the mount.
pub fn check_stamp_directory() -> anyhow::Result<()> {
    let is_deleted = Path::new(STAMP_DIRECTORY).metadata().is_ok_and(|directory| directory.nlink() == 0);
    anyhow::ensure!(
        !is_deleted,
        "{STAMP_DIRECTORY} was deleted on the node, so this container must restart; kubelet does that by itself"
    );
    Ok(())
}

/// Returns the name of the stamp, the empty file that confirms the `podCIDRs` in `subnets`.
///
/// While the file is missing, pods fail with an error that quotes its name. So the name tells users what to wait for.
fn stamp_name(subnets: &[&str]) -> String {
    let mut name = String::from("written-when-the-cnm-pod-confirms-the-podCIDR");
    for subnet in subnets {
        name += &format!("-{}", subnet.replace('/', "_"));
    }
    name
}

fn remove_stamps_except(current: &str) -> anyhow::Result<()> {
    let names = file::file_names(Path::new(STAMP_DIRECTORY)).unwrap_or_default();
    names
        .iter()
        .filter(|name| *name != current)
        .try_for_each(|name| files::remove(&format!("{STAMP_DIRECTORY}/{name}")))
}
