//! `cnm repair`: restores what other programs have changed since containers were connected.

use cni::{Code, Error};
use serde_json::{Value, json};

use crate::arguments::RepairArguments;
use crate::cache::{Attachment, NetnsState};
use crate::commands::endpoint_options::saved_options;
use crate::commands::gateway_order::GatewayOrder;
use crate::commands::ingress;
use crate::commands::remove::remove_unused_network;
use crate::configuration::Network;
use crate::container;
use crate::docker::endpoint_json;
use crate::output::{Output, Style, escape_control_characters};
use crate::plugin_chain::{PluginChain, detach, network_of};
use crate::podman::copies;
use crate::privileges::quote;
use crate::runtime::Runtime;
use crate::sandbox::{lock, short_name};

/// What was found and done for one attachment.
enum Outcome {
    /// CHECK finds no difference.
    Intact,
    /// The network has `disableCheck`.
    NotChecked,
    /// Another program has disconnected the container meanwhile.
    Disconnected,
    /// These differences were repaired, or would be (`--dry-run`).
    Repaired(Vec<Error>),
    /// It cannot be repaired.
    Failed(Error),
}

/// `cnm repair [NETWORK]`: calls CHECK for each attachment, and REPAIR of the plugins that find a difference.
///
/// # Errors
/// If an attachment cannot be repaired. The others are repaired nevertheless, and the text lists all of them.
pub(crate) fn repair(runtime: &Runtime, arguments: &RepairArguments, style: Style) -> Result<Output, Error> {
    let all = runtime.attachments()?;
    let mut attachments = all.clone();
    if let Some(network) = &arguments.network {
        let name = runtime.network_name(network);
        attachments.retain(|attachment| attachment.network == name);
        if attachments.is_empty() {
            // An error if there is no such network.
            runtime.network(network)?;
        }
    }
    if arguments.ingress {
        return join_ingress_networks(runtime, arguments).map(|()| Output::new(String::new(), json!([])));
    }
    let outcomes: Vec<(Attachment, Outcome)> = attachments
        .into_iter()
        .map(|attachment| {
            let outcome = repair_attachment(runtime, &attachment, &all, arguments.dry_run);
            (attachment, outcome.unwrap_or_else(Outcome::Failed))
        })
        .collect();
    if !arguments.dry_run {
        join_ingress_networks(runtime, arguments)?;
    }
    let failed = outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Failed(_))).count();
    if failed > 0 {
        // Errors are printed without colours.
        let text = text(&outcomes, arguments.dry_run, Style::PLAIN);
        let msg = format!("{failed} of {} connections cannot be repaired\n{text}", outcomes.len());
        return Err(Error::new(Code::Internal, msg.trim_end()));
    }
    let json = outcomes.iter().map(|(attachment, outcome)| to_json(attachment, outcome, arguments.dry_run)).collect();
    Ok(Output::new(text(&outcomes, arguments.dry_run, style), json))
}

/// Makes this host publish the ports of overlays in which it has no container, for example after it was restarted, or after
/// podman has created one.
fn join_ingress_networks(runtime: &Runtime, arguments: &RepairArguments) -> Result<(), Error> {
    let name = arguments.network.as_ref().map(|network| runtime.network_name(network));
    let is_selected = |network: &Network| name.as_ref().is_none_or(|name| network.name == *name);
    loop {
        let overlays = copies::overlays(runtime)?;
        follow_podman(runtime, &overlays)?;
        ingress::join_all(runtime, is_selected)?;
        // systemd does not start the command again for a change that is made while it runs.
        if copies::overlays(runtime)? == overlays {
            return Ok(());
        }
    }
}

/// Removes what is left of the overlays that podman has removed, and saves copies of the others.
fn follow_podman(runtime: &Runtime, overlays: &[Network]) -> Result<(), Error> {
    let outdated = copies::outdated(runtime, overlays);
    if overlays.is_empty() && outdated.is_empty() {
        return Ok(());
    }
    let _lock = runtime.lock_configurations()?;
    for copy in outdated {
        if let Err(error) = remove_unused_network(runtime, &copy) {
            eprintln!("warning: podman has removed the network {}, but: {error}", copy.name);
        }
    }
    overlays.iter().try_for_each(copies::save)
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
    let found = if dry_run { chain.differences() } else { chain.repair() };
    if !runtime.cache.contains(attachment) {
        // Container runtimes do not know the lock. They delete the file last, so DEL may have run before the repair.
        if !dry_run && !matches!(&found, Ok(Some(differences)) if differences.is_empty()) {
            detach(runtime, attachment)?;
        }
        return Ok(Outcome::Disconnected);
    }
    let Some(mut differences) = found? else { return Ok(Outcome::NotChecked) };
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
fn advice(attachment: &Attachment) -> String {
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

/// One line for each attachment that is not intact, followed by the reasons, and a summary.
fn text(outcomes: &[(Attachment, Outcome)], dry_run: bool, style: Style) -> String {
    let mut text = String::new();
    let mut intact = 0;
    for (attachment, outcome) in outcomes {
        let (state, reasons) = match outcome {
            Outcome::Intact => {
                intact += 1;
                continue;
            }
            Outcome::NotChecked => ("not checked", vec!["the network has disableCheck".to_owned()]),
            Outcome::Disconnected => ("disconnected meanwhile", Vec::new()),
            Outcome::Repaired(differences) => {
                let state = if dry_run { "would be repaired" } else { "repaired" };
                (state, differences.iter().map(ToString::to_string).collect())
            }
            Outcome::Failed(error) => ("cannot be repaired", vec![error.to_string(), advice(attachment)]),
        };
        let Attachment { network, ifname, .. } = attachment;
        let name = escape_control_characters(container::name_or_sandbox(attachment));
        text.push_str(&format!("{}: {ifname} of {name} {state}\n", style.bold(network)));
        reasons.iter().for_each(|reason| text.push_str(&format!("  {}\n", escape_control_characters(reason))));
    }
    if intact > 0 || outcomes.is_empty() {
        let connections = if intact == 1 { "connection is" } else { "connections are" };
        text.push_str(&format!("{intact} {connections} intact\n"));
    }
    text
}

fn to_json(attachment: &Attachment, outcome: &Outcome, dry_run: bool) -> Value {
    let (state, differences) = match outcome {
        Outcome::Intact => ("intact", [].as_slice()),
        Outcome::NotChecked => ("notChecked", [].as_slice()),
        Outcome::Disconnected => ("disconnected", [].as_slice()),
        Outcome::Repaired(differences) => (if dry_run { "different" } else { "repaired" }, differences.as_slice()),
        Outcome::Failed(error) => ("failed", std::slice::from_ref(error)),
    };
    let mut json = endpoint_json(attachment);
    json["state"] = state.into();
    json["differences"] = differences.iter().map(ToString::to_string).collect();
    json
}
