//! Restores what other programs have changed since containers were connected.

use cni::{Code, Error};
use libcni::cache::{Attachment, NetnsState};
use libcni::configuration::NetworkConfig;
use libcni::plugin_chain::{PluginChain, detach, network_of};
use libcni::runtime::Runtime;
use libcni::sandbox::{lock, short_name};
use serde_json::json;

use crate::endpoint_options::saved_options;
use crate::gateway_order::GatewayOrder;
use crate::privileges::quote;
use crate::remove::remove_network;
use crate::{ingress, podman_copies};

/// What was found and done for one attachment.
pub enum Outcome {
    /// CHECK finds no difference.
    Intact,
    /// The network has `disableCheck`.
    NotChecked,
    /// Another program has disconnected the container meanwhile.
    Disconnected,
    /// These differences were repaired, or would be in a dry run.
    Repaired(Vec<Error>),
    /// It cannot be repaired.
    Failed(Error),
}

/// Calls CHECK and REPAIR for each attachment of the network with this name, or of all networks.
///
/// # Errors
/// If the attachments cannot be read, or the host cannot join a network with `ingress`.
pub fn repair(runtime: &Runtime, network: Option<&str>, dry_run: bool) -> Result<Vec<(Attachment, Outcome)>, Error> {
    let attachments = runtime.attachments()?;
    let mut outcomes = Vec::new();
    for attachment in attachments.iter().filter(|attachment| network.is_none_or(|name| attachment.network == name)) {
        let outcome = repair_attachment(runtime, attachment, &attachments, dry_run);
        outcomes.push((attachment.clone(), outcome.unwrap_or_else(Outcome::Failed)));
    }

    if !dry_run {
        join_ingress_networks(runtime, network)?;
    }
    Ok(outcomes)
}

/// Makes this host publish the ports of overlays in which it has no container, for example after it was restarted, or
/// after podman has created one. `name` selects one network.
///
/// # Errors
/// If the host cannot join a network.
pub fn join_ingress_networks(runtime: &Runtime, name: Option<&str>) -> Result<(), Error> {
    let is_selected = |network: &NetworkConfig| name.is_none_or(|name| network.name == name);
    loop {
        let overlays = podman_copies::overlays(runtime)?;
        follow_podman(runtime, &overlays)?;
        ingress::join_all(runtime, is_selected)?;
        // systemd does not start the command again for a change that is made while it runs.
        if podman_copies::overlays(runtime)? == overlays {
            return Ok(());
        }
    }
}

/// Removes what is left of the overlays that podman has removed, and saves copies of the others.
fn follow_podman(runtime: &Runtime, overlays: &[NetworkConfig]) -> Result<(), Error> {
    let outdated = podman_copies::outdated(runtime, overlays);
    if overlays.is_empty() && outdated.is_empty() {
        return Ok(());
    }
    let _lock = runtime.lock_configurations()?;
    for copy in outdated {
        if let Err(error) = remove_network(runtime, &copy, false) {
            eprintln!("warning: podman has removed the network {}, but: {error}", copy.name);
        }
    }
    overlays.iter().try_for_each(podman_copies::save)
}

/// Repairs one of `all` attachments of the host.
fn repair_attachment(
    runtime: &Runtime,
    attachment: &Attachment,
    all: &[Attachment],
    dry_run: bool,
) -> Result<Outcome, Error> {
    let lock = lock(&attachment.netns)?;
    let Some(current) = runtime.cache.read_again(attachment) else { return Ok(Outcome::Disconnected) };
    if current != *attachment {
        // The container was connected again since the attachments were read, perhaps with other addresses.
        drop(lock);
        return repair_attachment(runtime, &current, all, dry_run);
    }
    if attachment.netns_state() == NetnsState::Deleted {
        return Err(Error::new(Code::InvalidNetns, "its network namespace was deleted"));
    }

    let network = network_of(runtime, attachment)?;
    let chain = PluginChain::new(runtime, &network, attachment)?;
    let differences = if dry_run { chain.differences() } else { chain.repair() };
    if !runtime.cache.contains(attachment) {
        // Container runtimes do not know the lock. They delete the file last, so DEL may have run before the repair.
        if !dry_run && !matches!(&differences, Ok(Some(differences)) if differences.is_empty()) {
            detach(runtime, attachment)?;
        }
        return Ok(Outcome::Disconnected);
    }

    let Some(mut differences) = differences? else { return Ok(Outcome::NotChecked) };
    // Reading all attachments again takes long, so it is done only for sandboxes with priorities.
    if GatewayOrder::of(attachment, all).is_some()
        && let Some(order) = GatewayOrder::of(attachment, &runtime.attachments()?)
    {
        if differences.is_empty() {
            differences.extend(order.find_difference()?);
        }
        // The plugins put a restored default route behind all others.
        if !dry_run && !differences.is_empty() {
            order.apply()?;
        }
    }
    Ok(if differences.is_empty() { Outcome::Intact } else { Outcome::Repaired(differences) })
}

/// Says what to do if an attachment cannot be repaired.
pub fn advice(attachment: &Attachment) -> String {
    let Attachment { network, container_id, ifname, netns, args, capabilities, .. } = attachment;
    if attachment.netns_state() == NetnsState::Deleted {
        return format!("remove what is left of it: cnm prune {}", quote(network));
    }
    if !container_id.starts_with("cnitool-") {
        return "restart the container".into();
    }

    let mut command = format!("cnm connect {} {} --ifname {ifname}", quote(network), quote(short_name(netns)));
    if !args.is_empty() {
        let args: Vec<String> = args.iter().map(|(key, value)| format!("{key}={value}")).collect();
        command.push_str(&format!(" --args {}", quote(&args.join(";"))));
    }
    if !capabilities.is_empty() {
        command.push_str(&format!(" --cap {}", quote(&json!(capabilities).to_string())));
    }
    format!("connect it again: {command}{}", saved_options(&attachment.config))
}
