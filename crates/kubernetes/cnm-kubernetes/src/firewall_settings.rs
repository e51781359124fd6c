//! Gives a node the firewall settings of its cluster, which the init container gets in the variable `FIREWALL`.
//!
//! They are written to a file of the node, so that cnm's pod, the plugins and the node's `cnm` agree on them.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use linux::Linux;
use model::{ALL_LINKS, Kernel, Netns, is_endpoint_group};
use netfilter::HostFirewall;
use netfilter::settings::{CLUSTER_FILE, FirewallSettings};
use system::file::Access;

use crate::files;

/// Saves the cluster's settings on this node. `variable` has the keys of `cnm-firewall.json`, or is empty.
///
/// # Errors
/// If the settings are invalid, or if the node's pods depend on accept rules that an upgrade with these settings would
/// delete. Nothing is changed then.
pub fn apply(variable: &str) -> anyhow::Result<()> {
    let cluster = match variable.trim() {
        "" => FirewallSettings::default(),
        text => FirewallSettings::parse(text).map_err(|error| anyhow!("FIREWALL: {error}"))?,
    };
    ensure!(
        Path::new(model::pod_admission::POD_FILES).is_dir(),
        "the init container lacks the node's files; apply the manifest or the chart of this version, not only its image"
    );

    // If the file exists, the upgrade is done, and a table that the settings have stopped listing is a decision.
    if files::read(CLUSTER_FILE)?.is_none() && has_pods()? {
        let settings = FirewallSettings::read_with_defaults(cluster.clone())?;
        HostFirewall::new(linux::is_own_address).check_accept_rules_are_decided(&settings).map_err(|error| {
            anyhow!("{error}\n  run the command on this node, or put its keys into the chart's value `firewall`")
        })?;
    }
    files::write(CLUSTER_FILE, &cluster.to_json().to_string(), Access::Public)
}

fn has_pods() -> anyhow::Result<bool> {
    let links = Linux::open(None)?.links(Netns::Host, ALL_LINKS).context("cannot list the node's links")?;
    Ok(links.iter().any(|link| is_endpoint_group(link.group)))
}
