//! Exchanges the changes of an overlay's allow-lists with the other hosts, through `overlay-agent`.

use std::time::Duration;

use agent_protocol::Request;
use agent_protocol::lists::{ListEdit, NetworkLists};
use cni_protocol::{Code, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use itertools::Itertools;
use model::{ALLOW_LIST_KEYS, AllowList};
use serde::Deserialize;
use system::wait::wait_until;

use super::values::{Edit, NewValue};
use crate::cluster::agent;
use crate::store::subnets::LocalSubnets;

/// How long the other hosts may take to apply a change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct ListsResponse {
    lists: Vec<NetworkLists>,
}

/// Returns the cluster's edits of all overlays.
pub(super) fn read_all() -> Result<Vec<NetworkLists>, Error> {
    Ok(agent::require::<ListsResponse>(&Request::Lists {})?.lists)
}

/// Returns the cluster's edits of one overlay.
pub(super) fn read(network: &str) -> Result<NetworkLists, Error> {
    Ok(read_all()?.into_iter().find(|lists| lists.network == network).unwrap_or_default())
}

/// Returns the edits by which the other hosts follow the user's `requested` edits, which result in the new `values`.
/// It omits the entries for this host's local networks.
pub(super) fn describe_change(
    runtime: &Runtime,
    network: &NetworkConfig,
    requested: &[(String, Edit)],
    values: &[NewValue],
    in_cluster: &NetworkLists,
) -> Result<Vec<ListEdit>, Error> {
    let mut edits = Vec::new();
    for NewValue { key, text, .. } in values.iter().filter(|value| ALLOW_LIST_KEYS.contains(&value.key.name)) {
        let key = key.name;
        // An invalid list has no entry that the other hosts could share.
        let lists = runtime.allow_lists(network).unwrap_or_default();
        let old = lists.by_key().into_iter().find(|(name, _)| *name == key).and_then(|(_, list)| list.cloned());
        let new = text.as_ref().map(|text| AllowList::parse_option(key, text)).transpose()?;
        let others = in_cluster.of_other_hosts(key);
        let edit = |entry, is_listed| ListEdit { list: key.to_owned(), entry, is_listed, ..ListEdit::default() };
        if old.is_some() != new.is_some() || others.iter().any(|list| list.is_some() != new.is_some()) {
            edits.push(edit(String::new(), new.is_some()));
        }

        let old = old.unwrap_or_default().0;
        let new = new.unwrap_or_default().0;
        let mut concerned = Vec::new();
        for (_, request) in requested.iter().filter(|(name, _)| name == key) {
            if let Edit::Add(text) | Edit::Remove(text) = request {
                concerned.extend(AllowList::parse_option(key, text)?.0);
                continue;
            }
            // Another host may have an entry that only a later version of cnm knows.
            let elsewhere =
                others.iter().flatten().flatten().filter_map(|text| AllowList::parse_option(key, text).ok());
            concerned.extend(elsewhere.flat_map(|list| list.0).chain(old.iter().chain(&new).cloned()));
        }

        let local = LocalSubnets::read(runtime)?;
        for entry in concerned.iter().unique_by(|entry| entry.to_string()) {
            let text = entry.to_string();
            let is_listed = new.contains(entry);
            let changes_here = old.contains(entry) != is_listed;
            let differs_elsewhere =
                others.iter().any(|list| list.as_ref().is_some_and(|list| list.contains(&&*text)) != is_listed);

            if !local.contain(entry) && (changes_here || differs_elsewhere) {
                edits.push(edit(text, is_listed));
            } else if changes_here {
                runtime.note(format!("{entry} is in a local network, so the other hosts do not follow this change"));
            }
        }
    }
    Ok(edits)
}

/// Passes `edits` to the other hosts, and waits until the running ones have applied them.
///
/// # Errors
/// If a running host has not applied them in time. It still does so later.
pub(super) fn publish(runtime: &Runtime, network: &str, edits: Vec<ListEdit>) -> Result<(), Error> {
    // Without edits, an earlier change may still be missing on a host.
    if !edits.is_empty() {
        agent::require::<ListsResponse>(&Request::EditLists { network: network.to_owned(), edits })
            .map_err(|error| error.context(format!("only this host has the change of network {network}")))?;
    }

    wait_until(APPLY_TIMEOUT, POLL_INTERVAL, || read(network).is_ok_and(|lists| lists.lagging_hosts.is_empty()));
    let NetworkLists { lagging_hosts, absent_hosts, .. } = read(network)?;
    if !absent_hosts.is_empty() {
        runtime.note(format!("these hosts get the change when they return: {}", absent_hosts.join(", ")));
    }
    if lagging_hosts.is_empty() {
        return Ok(());
    }

    let msg =
        format!("this host has the change of network {network}, but these hosts do not: {}", lagging_hosts.join(", "));
    Err(Error::new(Code::TryAgain, msg).with_details(
        "run `cnm repair` there, and keep cnm-repair.service running; on a host with an older cnm, repeat this command",
    ))
}

/// Translates the pending edits of `lists` to edits of this host's overlay `network`.
pub(super) fn to_own_edits(
    runtime: &Runtime,
    network: &NetworkConfig,
    lists: &NetworkLists,
) -> Result<Vec<(String, Edit)>, Error> {
    let local = LocalSubnets::read(runtime)?;
    let mut own_edits = Vec::new();
    for (key, list) in runtime.allow_lists(network)?.by_key() {
        let (of_list, mut of_entries): (Vec<&ListEdit>, Vec<_>) =
            lists.edits.iter().filter(|edit| edit.list == key).partition(|edit| edit.entry.is_empty());
        // Only this host decides about the entries for its local networks.
        of_entries.retain(|edit| {
            !AllowList::parse_option(key, &edit.entry)
                .is_ok_and(|parsed| parsed.0.iter().any(|entry| local.contain(entry)))
        });
        let must_exist = of_list.iter().find(|edit| edit.is_pending).map(|edit| edit.is_listed);

        match (list, must_exist) {
            (Some(_), Some(false)) => own_edits.push((key.to_owned(), Edit::Unset)),
            (None, Some(true)) => {
                let text = of_entries.iter().filter(|edit| edit.is_listed).map(|edit| &edit.entry).join(",");
                own_edits.push((key.to_owned(), Edit::Set(if text.is_empty() { "none".into() } else { text })));
            }
            (None, _) => {}
            (Some(_), _) => {
                for edit in of_entries.iter().filter(|edit| edit.is_pending) {
                    let entry = edit.entry.clone();
                    own_edits
                        .push((key.to_owned(), if edit.is_listed { Edit::Add(entry) } else { Edit::Remove(entry) }));
                }
            }
        }
    }
    Ok(own_edits)
}

/// Tells the agent that this host has applied the pending edits of `lists`.
pub(super) fn confirm(lists: &NetworkLists) -> Result<(), Error> {
    let edits = lists.edits.iter().filter(|edit| edit.is_pending).cloned().collect();
    agent::require::<ListsResponse>(&Request::ConfirmLists { network: lists.network.clone(), edits }).map(drop)
}
