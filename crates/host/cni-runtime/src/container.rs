//! Finds a container by the name or id that a user types, and names containers in messages.

use std::collections::BTreeSet;

use cni_protocol::{Code, Error};
use itertools::Itertools;
use model::configuration::NAME_KEYS;

use crate::cache::SavedResult;
use crate::endpoint::{Locator, NetnsState, is_path_of_process};
use crate::id::{is_prefix_of, short_id};
use crate::sandbox::short_name;

/// The `CNI_ARGS` key in which `cnm` passes a sandbox's name to the plugins. podman uses the same key.
pub const POD_NAME: &str = "K8S_POD_NAME";
/// The `CNI_ARGS` key that holds the id by which Docker or a Kubernetes runtime knows the container.
///
/// Kubernetes runtimes set it to the id of the pod's sandbox. cnm's driver for Docker sets it to Docker's container id,
/// because that driver already uses `CNI_CONTAINERID` for Docker's endpoint id.
pub const ENGINE_ID: &str = "K8S_POD_INFRA_CONTAINER_ID";

pub(crate) fn cni_arg<'a>(saved: &'a SavedResult, wanted: &str) -> Option<&'a str> {
    saved.args.iter().find(|(key, _)| key == wanted).map(|(_, value)| value.as_str())
}

/// The name of an attachment's container, if the runtime has passed it to the plugins.
pub fn name(saved: &SavedResult) -> Option<&str> {
    NAME_KEYS.iter().find_map(|key| cni_arg(saved, key))
}

/// Returns the name of an attachment's container. For Nomad, appends the short allocation id (`web-ae8eb08d`), because
/// several allocations share one name.
fn unique_name(saved: &SavedResult) -> Option<String> {
    let name = name(saved)?;
    Some(cni_arg(saved, "NOMAD_ALLOC_ID").map_or_else(|| name.to_owned(), |id| format!("{name}-{}", short_id(id))))
}

/// Returns the id by which Docker or a Kubernetes runtime knows an attachment's container, if `CNI_ARGS` has that id.
pub fn engine_id(saved: &SavedResult) -> Option<&str> {
    cni_arg(saved, ENGINE_ID)
}

/// Returns the name of an attachment's container. If the container has no name, returns the name or path of its
/// sandbox.
///
/// Scripts read this value in JSON output. Output for people has [`display_name`].
pub fn name_or_sandbox(saved: &SavedResult) -> String {
    unique_name(saved).unwrap_or_else(|| short_name(&saved.netns).to_owned())
}

/// Returns the name by which people know an attachment's container.
pub fn display_name(saved: &SavedResult) -> String {
    name_in_id(saved).map_or_else(|| name_or_sandbox(saved), str::to_owned)
}

/// Whether an engine has made up this name of a network namespace.
pub fn is_generated_sandbox_name(name: &str) -> bool {
    name.starts_with("netns-") || name.starts_with("cni-")
}

/// Returns the id of a container for which [`name_or_sandbox`] has only a path like `/proc/PID/ns/net`. `ctr` passes
/// the container's name only in the id, as in `default-web`.
pub fn name_in_id(saved: &SavedResult) -> Option<&str> {
    let id = saved.id.container.as_str();
    // cnitool and `cnm connect` derive such an id from the path, which the user has typed and knows better.
    let is_hash_of_path = id.starts_with("cnitool-");
    let lacks_name = saved.netns.is_empty() || (is_path_of_process(&saved.netns) && !is_hash_of_path);
    (name(saved).is_none() && lacks_name).then_some(id)
}

/// Describes an attachment for a message by its container and interface, like `web (eth0)`.
///
/// If the container has no name, the name of its network namespace in `/run/netns` is used, or else the container's id.
pub fn describe(saved: &SavedResult) -> String {
    let sandbox = short_name(&saved.netns);
    let is_named_netns = !sandbox.is_empty() && !sandbox.contains('/');
    let fallback_name = if is_named_netns { sandbox } else { &saved.id.container };
    format!("{} ({})", unique_name(saved).as_deref().unwrap_or(fallback_name), saved.id.ifname)
}

/// The MAC address of an attachment's interface, if its result has it.
pub fn mac(saved: &SavedResult) -> Option<&str> {
    Some(saved.sandbox_interface()?.mac_text).filter(|mac| !mac.is_empty())
}

/// Returns the ids that a user may type for an attachment's container.
fn ids(saved: &SavedResult) -> impl Iterator<Item = &str> {
    let id = saved.id.container.as_str();
    // With ctr and nerdctl, `CNI_CONTAINERID` begins with the containerd namespace, as in `default-1f3870be…`. Accept
    // the id without that prefix, too.
    [id].into_iter().chain(id.split_once('-').map(|(_, hash)| hash)).chain(engine_id(saved))
}

/// Finds the container whose name or id is `argument`, and returns one of its saved results. If nothing matches
/// exactly, `argument` may also be the beginning of an id. If both existing and deleted containers match, the deleted
/// ones are ignored.
///
/// # Errors
/// If several containers match.
pub fn find<'a>(saved_results: &'a [SavedResult], argument: &str) -> Result<Option<&'a SavedResult>, Error> {
    let mut matching: Vec<&SavedResult> = saved_results
        .iter()
        .filter(|saved| {
            [name(saved), unique_name(saved).as_deref()].contains(&Some(argument))
                || ids(saved).any(|id| id == argument)
        })
        .collect();
    let matched_by = if matching.is_empty() { "an id that begins with" } else { "the name" };
    if matching.is_empty() {
        matching.extend(saved_results.iter().filter(|saved| ids(saved).any(|id| is_prefix_of(argument, id))));
    }

    let locator = Locator::default();
    let (existing, deleted_or_unknown): (Vec<&SavedResult>, Vec<&SavedResult>) =
        matching.into_iter().partition(|saved| locator.netns_state(saved) == NetnsState::Exists);
    let candidates = if existing.is_empty() { deleted_or_unknown } else { existing };

    // A container has one attachment for each of its networks, so count the different ids and not the attachments.
    let ids: BTreeSet<&str> = candidates.iter().map(|saved| engine_id(saved).unwrap_or(&saved.id.container)).collect();
    if ids.len() > 1 {
        return Err(Error::new(Code::InvalidNetns, format!("several containers have {matched_by} {argument}"))
            .with_details(format!("use one of their ids: {}", ids.iter().join(", "))));
    }
    Ok(candidates.into_iter().next())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved_result(id: &str, name: &str, netns: &str) -> SavedResult {
        let args = vec![("K8S_POD_NAME".into(), name.into())];
        SavedResult {
            id: model::AttachmentId::new("", id, "eth0"),
            netns: netns.into(),
            args,
            ..SavedResult::default()
        }
    }

    #[test]
    fn allocations_of_nomad_are_found_by_the_id_that_it_shows() {
        let saved_results = ["ae8eb08d", "0b7c11f2"].map(|start| {
            let id = format!("{start}-e163-32a6-5efe-304938172ff4");
            let args = vec![("NOMAD_GROUP_NAME".into(), "web".into()), ("NOMAD_ALLOC_ID".into(), id.clone())];
            SavedResult { args, ..saved_result(&id, "", "/gone") }
        });
        for argument in ["ae8eb08d", "ae8e", "ae8eb08d-e1", "web-ae8eb08d"] {
            assert_eq!(find(&saved_results, argument).unwrap(), Some(&saved_results[0]), "{argument}");
        }
        assert_eq!(describe(&saved_results[1]), "web-0b7c11f2 (eth0)");
        assert!(find(&saved_results, "web").unwrap_err().msg.contains("several containers"));
    }

    #[test]
    fn containers_are_found_by_name_and_id() {
        let podman = saved_result("0123456789abcdef", "web", "/proc/self/ns/net");
        let nerdctl = saved_result("default-fedcba9876543210", "db", "/gone");
        let ctr = saved_result("default-my-shop", "", "/gone");
        let saved_results = [podman.clone(), nerdctl.clone(), saved_result("77", "web", "/gone"), ctr.clone()];
        let found = |argument: &str| find(&saved_results, argument).unwrap().cloned();
        assert_eq!(found("web"), Some(podman.clone()), "the other one is deleted");
        assert_eq!(found("0123"), Some(podman.clone()));
        assert_eq!(found("fedcba987654"), Some(nerdctl.clone()));
        assert_eq!(found("db"), Some(nerdctl));
        assert_eq!(found("my-shop"), Some(ctr));
        assert_eq!([found("012"), found("shop"), found("defa")], [None, None, None]);
        let named = saved_result("99", "0123", "/gone");
        assert_eq!(find(&[podman, named.clone()], "0123").unwrap(), Some(&named), "a name is before a prefix");
        let both = [saved_result("1", "web", "/gone"), saved_result("2", "web", "/gone")];
        assert_eq!(
            find(&both, "web").unwrap_err().to_string(),
            "several containers have the name web; use one of their ids: 1, 2"
        );
    }
}
