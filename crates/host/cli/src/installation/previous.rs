//! Examines the release that `cnm install` is about to replace.

use std::path::PathBuf;

use cni_protocol::Error;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::runtime::Runtime;
use linux::Linux;
use model::{Kernel, is_endpoint_group};
use system::release::{LAST_RELEASE, is_too_old};

use super::binaries::read_version;
use super::transaction::find_metadata;

/// Returns the version of cnm's plugins in each directory that has them.
pub(crate) fn read_versions<'a>(directories: impl Iterator<Item = &'a PathBuf>) -> Result<Vec<String>, Error> {
    let mut versions = Vec::new();
    for plugin in directories.map(|directory| directory.join("firewall")) {
        if find_metadata(&plugin)?.is_some() {
            versions.extend(read_version(&plugin).map_err(|error| Error::io("read the version of", &plugin, error))?);
        }
    }
    Ok(versions)
}

/// Fails if containers are connected, and this version cannot take them over from one of the `versions`.
/// `packaging/check-upgrade` repeats this check.
pub(crate) fn check_can_be_replaced(runtime: &Runtime, versions: &[String]) -> Result<(), Error> {
    let Some(version) = versions.iter().find(|version| is_too_old(version)) else { return Ok(()) };
    if !has_containers(runtime)? {
        return Ok(());
    }
    let msg = format!("this version cannot take over the running containers of cnm {version}; nothing was changed");
    Err(Error::config(msg)
        .with_details(format!("stop the containers, or install cnm {LAST_RELEASE} first; then repeat the upgrade")))
}

fn has_containers(runtime: &Runtime) -> Result<bool, Error> {
    if !Linux::open(None)?.select_links(&|link| is_endpoint_group(link.group))?.is_empty() {
        return Ok(true);
    }
    // A container in a macvlan network has no link on the host.
    let locator = Locator::default();
    for saved in runtime.complete_saved_results()? {
        if locator.try_locate(&saved)?.link_state == LinkState::Marked {
            return Ok(true);
        }
    }
    Ok(false)
}
