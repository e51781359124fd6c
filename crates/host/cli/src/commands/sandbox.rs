//! `cnm sandbox`: creates, removes and lists sandboxes, which here are the named network namespaces in `/run/netns`.

use std::io;

use cni_protocol::{AttachmentId, Code, Error};
use cni_runtime::container::{display_name, is_generated_sandbox_name};
use engine_client::storage::engine_command;
use itertools::Itertools;
use linux::named_netns;
use networks::connect::name_files;
use networks::remove::IfInUse;
use networks::store::snapshot::HostSnapshot;
use serde_json::json;
use system::message::quote;

use crate::inspect::endpoints_json;
use crate::output::{Output, Style, cell};
use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::Locator;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::{Sandbox, without_var};

/// Creates a named network namespace, for `cnm sandbox create NAME`.
///
/// # Errors
/// If the name exists or is not valid, or the kernel cannot create a network namespace.
pub(crate) fn create(runtime: &Runtime, name: &str, style: Style) -> Result<Output, Error> {
    let path = named_netns::create(name).map_err(|error| {
        if error.kind() == io::ErrorKind::AlreadyExists {
            return Error::new(Code::InvalidNetns, format!("cannot create sandbox {name}: it exists already"))
                .with_details(format!("choose another name, or remove it with `cnm sandbox rm {}`", quote(name)));
        }
        Error::new(Code::InvalidNetns, format!("cannot create sandbox {name}: {error}"))
    })?;
    let path = path.to_string_lossy();
    // Delete the DNS files that an earlier sandbox of this name may have left in `/etc/netns`.
    name_files::update(runtime, &path, []);
    let text = format!("{} {}\n", style.green(&format!("created sandbox {name}:")), cell(&path));
    Ok(Output::new(text, json!({"name": name, "path": path})))
}

/// Removes a named network namespace, for `cnm sandbox rm NAME`.
///
/// # Errors
/// If the sandbox does not exist, or is connected to a network and the removal is not forced.
pub(crate) fn remove(runtime: &Runtime, name: &str, if_in_use: IfInUse, style: Style) -> Result<Output, Error> {
    let missing = || {
        Error::new(Code::InvalidNetns, format!("there is no sandbox {name}"))
            .with_details("`cnm sandbox ls` lists all sandboxes")
    };
    if !named_netns::path(name).exists() {
        return Err(match engine_command(name) {
            Some(engine) => {
                missing().with_details(format!("{name} is a {engine} container: use `{engine} rm {}`", quote(name)))
            }
            None => missing(),
        });
    }

    let sandbox = Sandbox::from_argument(name)?;
    let mut connected = runtime.saved_results()?;
    connected.retain(|saved| sandbox.is_at(&saved.netns));
    if if_in_use == IfInUse::Refuse
        && let Some(SavedResult { id: AttachmentId { network, ifname, .. }, .. }) = connected.first()
    {
        let msg = format!("sandbox {name} is still connected: {}", networks_text(&connected));
        return Err(Error::new(Code::InvalidNetns, msg).with_details(format!(
            "disconnect it with `cnm disconnect {network} {} --ifname {}`; or remove it with --force, and \
             then run `cnm prune` to clean up",
            quote(name),
            quote(ifname)
        )));
    }

    named_netns::remove(name).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => missing(),
        _ => Error::new(Code::InvalidNetns, format!("cannot remove sandbox {name}: {error}")),
    })?;
    name_files::update(runtime, &sandbox.path, []);
    // A forced removal does not disconnect the sandbox. Its endpoints remain as stale state, until `cnm prune` runs.
    let stale = endpoints_json(&Locator::default(), &connected);
    let text = format!("{}\n", style.green(&format!("removed sandbox {name}")));
    Ok(Output::new(text, json!({"name": name, "stale": stale})))
}

/// Lists the named network namespaces, each with its networks, for `cnm sandbox ls`.
pub(crate) fn list(runtime: &Runtime, style: Style) -> Result<Output, Error> {
    let names = named_netns::list()
        .map_err(|error| Error::new(Code::InvalidNetns, format!("cannot read {}: {error}", named_netns::DIRECTORY)))?;
    let snapshot = HostSnapshot::new(runtime);
    let saved_results = snapshot.readable_attachments()?.map(|attachments| attachments.all());
    let mut by_path = saved_results.map(|all| all.iter().into_group_map_by(|saved| without_var(&saved.netns)));
    let locator = Locator::default();

    let mut rows = Vec::new();
    let mut json = Vec::new();
    for name in names {
        let is_namespace = named_netns::is_namespace(&named_netns::path(&name));
        let sandbox = Sandbox::from_argument(&name)?;
        let connected = by_path.as_mut().map(|by_path| by_path.remove(without_var(&sandbox.path)).unwrap_or_default());
        json.push(json!({
            "name": name,
            "path": sandbox.path,
            "alive": is_namespace,
            "endpoints": connected.as_ref().map(|connected| endpoints_json(&locator, connected.iter().copied())),
        }));
        let state = if is_namespace { "exists" } else { "unmounted" };
        let name = match connected.iter().flatten().next() {
            Some(saved) if is_generated_sandbox_name(&name) => display_name(saved),
            _ => name,
        };
        let networks = connected.map_or_else(|| "?".to_owned(), networks_text);
        rows.push([name, state.to_owned(), networks]);
    }
    Ok(Output::new(style.table(["NAME", "STATE", "NETWORKS"], &rows), json.into()))
}

/// Lists a sandbox's networks and interfaces, like `bridge (eth0), lan (eth1)`.
fn networks_text<'a>(saved_results: impl IntoIterator<Item = &'a SavedResult>) -> String {
    saved_results.into_iter().map(|saved| format!("{} ({})", saved.id.network, saved.id.ifname)).join(", ")
}
