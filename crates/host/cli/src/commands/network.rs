//! The commands that manage networks: `cnm create`, `cnm rm`, `cnm ls`, `cnm inspect` and `cnm exists`.
//!
//! Most networks have a configuration file on this host. The commands also know three kinds of networks without a file:
//!
//! - The built-in networks, like `host` and `none`.
//! - Overlays that exist only on other hosts of the cluster.
//! - Networks that appear only in the saved results.

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::{NetworkConfig, find_exact_network, find_network};
use cni_runtime::container::display_name;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::id::short_id;
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::Runtime;
use itertools::Itertools;
use networks::cluster::definitions::{self, OverlayRemoval};
use networks::create::remote_overlays::{self, is_remote_overlay};
use networks::default_drop::find_undecided_chains;
use networks::properties::{driver, scope};
use networks::readable::Readable;
use networks::remove::{IfInUse, check_has_no_file, check_removable, pod_network, remove_network, remove_without_file};
use networks::store::attachments::Attachments;
use networks::store::snapshot::HostSnapshot;
use networks::store::{self, podman::is_manageable_here};
use serde_json::{Value, json};
use system::process::is_root;
use system::progress;

use crate::arguments::{CreateArguments, InspectArguments, ListArguments, RemoveArguments};
use crate::filter::{Usage, is_selected};
use crate::inspect;
use crate::output::{Length, Output, Style, sort_key};
use crate::template::Format;

/// `cnm network create`: prints the id of the network, like Docker.
pub(crate) fn create(runtime: &Runtime, arguments: CreateArguments) -> Result<Output, Error> {
    let (new, flags) = arguments.into_request(runtime)?;
    let network = networks::create::create(runtime, new, &flags)?;
    // Only root can read the firewall.
    if is_root() {
        match find_undecided_chains(&network) {
            Ok(warnings) => warnings.into_iter().for_each(|(_, warning)| runtime.warn(warning.to_string())),
            Err(error) => runtime.warn(format!("cannot check whether a firewall blocks the network: {error}")),
        }
    }

    let NetworkConfig { name, file, metadata, .. } = network;
    Ok(Output::new(format!("{}\n", metadata.id), json!({"id": metadata.id, "name": name, "file": file})))
}

/// `cnm network rm NETWORK…`: prints each removed network, like Docker. Continues with the next network after a
/// failure.
pub(crate) fn remove(runtime: &Runtime, arguments: &RemoveArguments) -> Result<Output, Error> {
    let mut networks = store::networks(runtime)?;
    let mut removed = Vec::new();
    let mut errors = Vec::new();
    let if_in_use = if arguments.force { IfInUse::Force } else { IfInUse::Refuse };
    for argument in progress::count("network", &arguments.networks) {
        let removal = match store::network_among(runtime, &networks, argument) {
            Ok(network) => remove_one(runtime, &network, if_in_use).map(|()| {
                networks.retain(|other| other.file != network.file);
                Removal::Removed
            }),
            Err(not_found) if not_found.code == Code::InvalidConfig => {
                remove_unlisted(runtime, &networks, argument, if_in_use, not_found)
            }
            Err(error) => Err(error),
        };
        match removal {
            Ok(Removal::Removed) => removed.push(argument),
            Ok(Removal::Skipped) => {}
            Err(error) => errors.push(error),
        }
    }
    let text = removed.iter().map(|name| format!("{name}\n")).collect();
    Ok(Output { text, json: json!(removed), errors })
}

/// What `cnm network rm` has done with one argument.
enum Removal {
    Removed,
    /// The network does not exist, or exists only on other hosts.
    Skipped,
}

/// Handles an argument of `cnm network rm` that selects none of this host's `networks`. `not_found` is the error of
/// that lookup.
fn remove_unlisted(
    runtime: &Runtime,
    networks: &[NetworkConfig],
    argument: &str,
    if_in_use: IfInUse,
    not_found: Error,
) -> Result<Removal, Error> {
    check_has_no_file(runtime, networks, argument)?;
    if pod_network::remove_without_file(runtime, argument, if_in_use)? {
        return Ok(Removal::Removed);
    }
    // `cnm ls` also lists overlays that exist only on other hosts, so a script may pass such an overlay to `rm`. Do not
    // fail with "not found". Release whatever this host still has of the overlay.
    if let Some(name) = overlay_without_file(runtime, argument) {
        match remove_without_file(runtime, &name)? {
            OverlayRemoval::Complete => return Ok(Removal::Removed),
            OverlayRemoval::OnlyThisHost => eprintln!("note: {argument} exists only on other hosts; remove it there"),
            OverlayRemoval::Unreported => {}
        }
        return Ok(Removal::Skipped);
    }

    let mut networks = networks.to_vec();
    store::results::add_networks(runtime, &mut networks, HostSnapshot::new(runtime).attachments()?);
    if find_network(&networks, argument).is_some() {
        // The network is known only from its containers, so cnm cannot delete its file.
        return Err(not_found);
    }
    networks.extend(remote_overlays::list(runtime, &networks));
    check_id_is_unambiguous(&networks, argument)?;

    // Like Docker: with --force, a missing network is not an error.
    if if_in_use == IfInUse::Force { Ok(Removal::Skipped) } else { Err(not_found) }
}

fn check_id_is_unambiguous(networks: &[NetworkConfig], argument: &str) -> Result<(), Error> {
    let matching = networks.iter().filter(|network| network.metadata.id.starts_with(argument));
    let names: Vec<&str> = matching.map(|network| network.name.as_str()).collect();
    if argument.is_empty() || names.len() < 2 {
        return Ok(());
    }
    Err(Error::config(format!("several networks have an id that begins with {argument}"))
        .with_details(format!("use one of their names: {}", names.join(", "))))
}

/// Resolves `argument` to the name of an overlay that has no configuration file on this host. Either other hosts have
/// the overlay, or this host still has host subnets reserved in it.
fn overlay_without_file(runtime: &Runtime, argument: &str) -> Option<String> {
    let remote_name = remote_overlays::find(&HostSnapshot::new(runtime), argument).map(|network| network.name);
    remote_name.or_else(|| definitions::is_claimed(argument).then(|| argument.to_owned()))
}

fn remove_one(runtime: &Runtime, network: &NetworkConfig, if_in_use: IfInUse) -> Result<(), Error> {
    // If Docker removed the network while cnm's driver `cnm-overlay` was unreachable, the driver has missed the
    // removal. Delete the state that the driver still has for the network.
    if network.metadata.origin == Origin::Docker && docker_driver::is_forgotten(network) {
        let _lock = runtime.lock_configurations()?;
        return docker_driver::remove_forgotten(runtime, network);
    }
    check_removable(network)?;
    let _lock = runtime.lock_configurations()?;
    remove_network(runtime, network, if_in_use).map(drop)
}

/// `cnm ls`: prints the networks that match `--filter`, sorted by name.
pub(crate) fn list(runtime: &Runtime, arguments: &ListArguments, style: Style) -> Result<Output, Error> {
    let format = list_format(arguments).map(Format::parse).transpose()?;
    let snapshot = HostSnapshot::new(runtime);
    let mut networks = snapshot.networks()?.to_vec();
    let attachments = snapshot.readable_attachments()?;
    networks.extend(remote_overlays::list(runtime, &networks));
    let count_endpoints = |network: &NetworkConfig| endpoints_of(attachments, network).map(|endpoints| endpoints.len());
    // With `--format table…`, the headings are derived from the field names of an arbitrary network, the `example`.
    // Choose it before filtering, because the filter may leave no network. The unfiltered list always has the built-in
    // networks.
    let example = networks.first().map(|network| inspect::summary(network, None, Length::Full)).unwrap_or_default();
    networks.retain(|network| {
        let usage = match count_endpoints(network) {
            Some(1..) => Usage::InUse,
            Some(0) => Usage::Unused,
            None => Usage::Unknown,
        };
        is_selected(&arguments.filter, network, usage)
    });
    networks.sort_by_cached_key(|network| sort_key(&network.name));

    let length = if arguments.no_trunc { Length::Full } else { Length::Short };
    let id = |network: &NetworkConfig| inspect::id(network, length).to_owned();
    let summary = |network: &NetworkConfig| inspect::summary(network, count_endpoints(network), length);
    let has_headings = format.as_ref().map_or(!arguments.quiet, |format| format.is_table);
    let text: String = if let Some(format) = format {
        format.render(&networks.iter().map(summary).collect::<Vec<_>>(), &example, style)?
    } else if arguments.quiet {
        networks.iter().map(|network| format!("{}\n", id(network))).collect()
    } else {
        let row = |network: &NetworkConfig| {
            let driver = driver(network).to_owned();
            let scope = scope(network).to_owned();
            let subnets = network.subnets().join(", ");
            [id(network), network.name.clone(), driver, scope, subnets, count_text(count_endpoints(network))]
        };
        let rows: Vec<_> = networks.iter().map(row).collect();
        style.table(["NETWORK ID", "NAME", "DRIVER", "SCOPE", "SUBNET", "ENDPOINTS"], &rows)
    };

    let skipped_lines = usize::from(has_headings && arguments.noheading);
    let text = text.split_inclusive('\n').skip(skipped_lines).collect();
    let json = networks.iter().map(|network| summary_json(network, count_endpoints(network))).collect();
    Ok(Output::new(text, json))
}

/// Returns the template for `ls --format`, or `None` if the option is missing or empty.
///
/// As in Docker, `raw` is short for a predefined template, and `table` together with `--quiet` prints only the ids.
fn list_format(arguments: &ListArguments) -> Option<&str> {
    match (arguments.format.as_deref()?, arguments.quiet) {
        ("", _) => None,
        ("table", true) => Some("{{.ID}}"),
        ("raw", true) => Some("network_id: {{.ID}}"),
        ("raw", false) => Some("network_id: {{.ID}}\nname: {{.Name}}\ndriver: {{.Driver}}\nscope: {{.Scope}}\n"),
        (other, _) => Some(other),
    }
}

/// `cnm exists NETWORK`: reports through its exit status whether a network exists. Like podman, it prints nothing.
///
/// # Errors
/// An error without a message if there is no such network.
pub(crate) fn exists(runtime: &Runtime, argument: &str) -> Result<Output, Error> {
    let snapshot = HostSnapshot::new(runtime);
    let mut networks = snapshot.stored_networks()?.to_vec();
    if find_exact_network(&networks, argument).is_none() {
        networks = [&remote_overlays::list(runtime, &networks), snapshot.networks()?].concat();
    }
    match find_exact_network(&networks, argument) {
        Some(network) => Ok(Output::new(String::new(), json!({"name": network.name}))),
        None => Err(Error::config("")),
    }
}

/// Returns the JSON that `ls --json` prints for a network. Its key `default` is true for the built-in networks
/// `bridge`, `host` and `none`.
fn summary_json(network: &NetworkConfig, endpoints: Option<usize>) -> Value {
    let metadata = &network.metadata;
    json!({
        "id": metadata.id,
        "name": network.name,
        "driver": driver(network),
        "scope": scope(network),
        "subnets": network.subnets(),
        "labels": metadata.labels,
        "default": network.is_built_in() && !is_remote_overlay(network),
        "file": network.file,
        "endpoints": endpoints,
    })
}

fn count_text(count: Option<usize>) -> String {
    count.map_or_else(|| "?".to_owned(), |count| count.to_string())
}

/// `cnm inspect NETWORK…`: prints Docker's JSON, or text with `--pretty`. If some networks are missing, the others are
/// still printed.
pub(crate) fn inspect(runtime: &Runtime, arguments: &InspectArguments, style: Style) -> Result<Output, Error> {
    let format = arguments.format.as_deref().filter(|format| !format.is_empty());
    let is_json = format == Some("json");
    let format = format.map(Format::parse).transpose()?;

    let snapshot = HostSnapshot::new(runtime);
    let find = |argument: &String| {
        snapshot.network(argument).or_else(|error| remote_overlays::find(&snapshot, argument).ok_or(error))
    };
    let (networks, errors): (Vec<_>, _) = arguments.networks.iter().map(find).partition_result();

    let attachments = snapshot.readable_attachments()?;
    let locator = &Locator::remembering();
    let details: Vec<Value> = networks
        .iter()
        .map(|network| inspect::details(network, locator, endpoints_of(attachments, network).as_deref()))
        .collect();
    let text = match format {
        // `inspect --format json` prints one JSON array, as in Docker, and not a line for each network.
        Some(_) if is_json => format!("{}\n", json!(details)),
        Some(format) => format.render(&details, details.first().unwrap_or(&Value::Null), style)?,
        None if arguments.pretty => {
            let describe = |network| pretty(network, locator, endpoints_of(attachments, network), style);
            networks.iter().map(describe).join("\n")
        }
        // Serialising a JSON value cannot fail.
        None => serde_json::to_string_pretty(&Readable(&json!(details))).unwrap_or_default() + "\n",
    };
    Ok(Output { text, json: details.into(), errors })
}

/// Returns a network's endpoints, or `None` if this process cannot see them. That happens in these cases:
///
/// - The user may not read the saved results (`attachments` is `None`).
/// - The network belongs to rootless podman, but this process runs outside of podman's namespaces, or vice versa.
fn endpoints_of<'a>(attachments: Option<&'a Attachments>, network: &NetworkConfig) -> Option<Vec<&'a SavedResult>> {
    if !is_manageable_here(network) {
        return None;
    }
    Some(attachments?.of(&network.name).collect())
}

fn pretty(network: &NetworkConfig, locator: &Locator, endpoints: Option<Vec<&SavedResult>>, style: Style) -> String {
    let version = if network.version.is_empty() { "0.1.0" } else { &network.version };
    let file = match network.is_built_in() {
        true if is_remote_overlay(network) => "(on other hosts)".into(),
        true => "(built in)".into(),
        false if network.is_from_cached_result => {
            "(unknown; cnm knows this network only from its containers' cached CNI results)".into()
        }
        false => network.file.to_string_lossy(),
    };
    let mut text = format!("{}\n", style.bold(&network.name));
    for (label, value) in [
        ("driver", driver(network)),
        ("scope", scope(network)),
        ("subnet", &network.subnets().join(", ")),
        ("plugins", &network.plugins.iter().map(|plugin| plugin.listed_name()).join(" → ")),
        ("cniVersion", version),
        ("file", &file),
        ("endpoints", &count_text(endpoints.as_ref().map(Vec::len))),
    ] {
        text.push_str(&style.field(label, value, ""));
    }

    if let Some(mut endpoints) = endpoints.filter(|endpoints| !endpoints.is_empty()) {
        endpoints.sort_by_cached_key(|endpoint| sort_key(&display_name(endpoint)));
        let rows: Vec<[String; 5]> = endpoints.into_iter().map(|endpoint| endpoint_row(locator, endpoint)).collect();
        text.push('\n');
        text.push_str(&style.table(["SANDBOX", "INTERFACE", "ADDRESSES", "STATE", "CONTAINER"], &rows));
    }
    text
}

fn endpoint_row(locator: &Locator, saved: &SavedResult) -> [String; 5] {
    let state = match locator.netns_state(saved) {
        NetnsState::Exists => "connected",
        NetnsState::Deleted => "sandbox deleted",
        NetnsState::Unknown => "unknown",
    };
    let id = short_id(&saved.id.container).to_owned();
    let addresses = saved.addresses().join(", ");
    [display_name(saved), saved.id.ifname.clone(), addresses, state.to_owned(), id]
}
