//! Follows the nodes and the Secret with the key. While the API is down, the last values stay.

use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::daemon::{LastFailure, run_command};
use cnm_kubernetes::files;
use cnm_kubernetes::node_api::NodeEvent;
use futures_util::StreamExt;
use k8s_openapi::api::core::v1 as core;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use pod_routes::{Node, Nodes};
use serde_json::json;
use system::log;
use tokio::sync::watch;

use crate::api;

/// The name of the Secret in the pod's namespace.
const SECRET: &str = "cnm";
/// The field of the Secret that has the keys.
const KEY: &str = "key";
/// The pause after the key could not be written.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// What the API has said. `None`: it has not answered yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct Objects {
    pub(crate) nodes: Option<Nodes>,
    pub(crate) key: Option<String>,
}

/// Starts the watches.
pub(crate) fn follow(client: Client) -> watch::Receiver<Objects> {
    let (sender, receiver) = watch::channel(Objects::default());
    tokio::spawn(follow_nodes(client.clone(), sender.clone()));
    tokio::spawn(follow_key(Api::default_namespaced(client), sender));
    receiver
}

async fn follow_nodes(client: Client, objects: watch::Sender<Objects>) {
    let (mut events, mut failure) = (api::watch_nodes(&client, None), LastFailure::default());
    // Most events are changes of other fields.
    let reduce = |Node { addresses, pod_cidrs, .. }| Node { addresses, pod_cidrs, ..Node::default() };
    while let Some(event) = events.next().await {
        let Some(event) = failure.report(event) else { continue };
        objects.send_if_modified(|Objects { nodes, .. }| match (event, nodes) {
            (NodeEvent::All(all), nodes) => {
                *nodes = Some(all.into_iter().map(|(name, node)| (name, reduce(node))).collect());
                true
            }
            (NodeEvent::One(name, node), Some(nodes)) => match node.map(reduce) {
                Some(node) => nodes.insert(name, node.clone()) != Some(node),
                None => nodes.remove(&name).is_some(),
            },
            (NodeEvent::One(..), None) => false,
        });
    }
}

/// Whether an agent has written a key to the Secret.
pub(crate) async fn has_key(client: &Client) -> anyhow::Result<bool> {
    let parameters = ListParams::default().fields(&format!("metadata.name={SECRET}"));
    match Api::<core::Secret>::default_namespaced(client.clone()).list(&parameters).await {
        Ok(secrets) => Ok(secrets.iter().any(|secret| key_of(secret).is_some())),
        // A routed cluster does not need the Role.
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(false),
        Err(error) => Err(anyhow::anyhow!("the API does not answer: {error}")),
    }
}

fn key_of(secret: &core::Secret) -> Option<String> {
    let key = secret.data.as_ref()?.get(KEY).filter(|key| !key.0.is_empty())?;
    Some(String::from_utf8_lossy(&key.0).into_owned())
}

async fn follow_key(api: Api<core::Secret>, objects: watch::Sender<Objects>) {
    let mut secrets = pin!(watcher(api.clone(), api::watch_config(Some(SECRET))).default_backoff().applied_objects());
    let mut failure = LastFailure::default();
    while let Some(secret) = secrets.next().await {
        let Some(secret) = failure.report(secret.context("watch the Secret")) else { continue };

        if let Some(key) = key_of(&secret) {
            objects.send_modify(|objects| objects.key = Some(key));
            continue;
        }

        let known = files::read(files::KEY);
        while failure.report(fill_secret(&api, &secret, known.clone()).await).is_none() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Writes a key into the empty Secret: the `known` one that the agent uses, or a new one.
///
/// The version of the Secret is a condition, so only one node succeeds. All get its key from their watch.
async fn fill_secret(api: &Api<core::Secret>, secret: &core::Secret, known: Option<String>) -> anyhow::Result<()> {
    let key = match known {
        Some(key) => key,
        None => run_command("overlay-agent", &["--new-key"]).await?,
    };

    let patch = json!({"metadata": {"resourceVersion": secret.resource_version()}, "stringData": {KEY: key}});
    match api.patch(SECRET, &PatchParams::default(), &Patch::Merge(patch)).await {
        Ok(_) => log::info(format!("wrote the key of the cluster to the Secret {SECRET}")),
        // Another node was faster, or the Secret is deleted.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
        Err(error) => return Err(error).context("write the key to the Secret"),
    }
    Ok(())
}
