//! Watches the Kubernetes nodes, and the Secret with the cluster key of `overlay-agent`. While the API server is down,
//! the last received values stay in use.

use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::api_watch::{self, ApiEvent};
use cnm_kubernetes::daemon::{LastFailure, run_command};
use cnm_kubernetes::files;
use cnm_kubernetes::node_api::NodeEvent;
use futures_util::StreamExt;
use k8s_openapi::api::core::v1 as core;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use pod_routes::{Node, Nodes};
use serde_json::json;
use system::log;
use tokio::sync::watch;

use crate::api;

/// The name of the Kubernetes Secret that stores the cluster key of `overlay-agent`. The Secret is in the namespace of
/// cnm's pod.
const SECRET: &str = "cnm";
/// The data field of the Kubernetes Secret that stores the cluster key.
const KEY_FIELD: &str = "key";
/// The pause before another attempt to write the cluster key to the Secret.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const HTTP_FORBIDDEN: u16 = 403;
const HTTP_NOT_FOUND: u16 = 404;
const HTTP_CONFLICT: u16 = 409;

/// The Kubernetes nodes, and the secret cluster key of `overlay-agent`. A field is `None` until the API server has
/// delivered it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Objects {
    pub(crate) nodes: Option<Nodes>,
    pub(crate) key: Option<String>,
}

/// Starts watching the Kubernetes nodes and the Secret with the cluster key. The returned receiver has their latest
/// values.
pub(crate) fn follow(client: Client) -> watch::Receiver<Objects> {
    let (sender, receiver) = watch::channel(Objects::default());
    tokio::spawn(follow_nodes(client.clone(), sender.clone()));
    tokio::spawn(follow_key(Api::default_namespaced(client), sender));
    receiver
}

/// Keeps the nodes in `objects` up to date with the Kubernetes API.
async fn follow_nodes(client: Client, objects: watch::Sender<Objects>) {
    let mut events = api::watch_nodes(&client, None);
    let mut failure = LastFailure::default();
    // Keep only the fields that the agent needs, so that changes of other fields do not trigger a reconfiguration.
    let reduce = |Node { addresses, pod_cidrs, .. }| Node { addresses, pod_cidrs, ..Node::default() };
    while let Some(event) = events.next().await {
        let Some(event) = failure.ok_or_log(event) else { continue };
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
            (NodeEvent::CaughtUp, _) => false,
        });
    }
}

/// Whether cnm's Secret contains a cluster key for `overlay-agent`.
pub(crate) async fn has_key(client: &Client) -> anyhow::Result<bool> {
    let parameters = ListParams::default().fields(&format!("metadata.name={SECRET}"));
    match Api::<core::Secret>::default_namespaced(client.clone()).list(&parameters).await {
        Ok(secrets) => Ok(secrets.iter().any(|secret| key_of(secret).is_some())),
        // Treat "forbidden" as "no key". Only the mode `overlay` needs the Secret, so in other modes the operator may
        // have deleted the Role that allows reading it.
        Err(kube::Error::Api(status)) if status.code == HTTP_FORBIDDEN => Ok(false),
        Err(error) => Err(anyhow::anyhow!("cannot read the Secret {SECRET}: {error}")),
    }
}

fn key_of(secret: &core::Secret) -> Option<String> {
    let key = secret.data.as_ref()?.get(KEY_FIELD).filter(|key| !key.0.is_empty())?;
    Some(String::from_utf8_lossy(&key.0).into_owned())
}

/// Publishes the Secret's key in `objects` whenever the Secret changes. Writes a key to the Secret if it is empty.
async fn follow_key(api: Api<core::Secret>, objects: watch::Sender<Objects>) {
    let mut events = api_watch::watch(api.clone(), Some(SECRET), None);
    let mut failure = LastFailure::default();
    while let Some(event) = events.next().await {
        let secret = match event {
            ApiEvent::Listed(secret) | ApiEvent::Changed(secret) => Ok(secret),
            ApiEvent::Failed(error) => Err(anyhow::anyhow!("cannot watch the Secret: {error}")),
            _ => continue,
        };
        let Some(secret) = failure.ok_or_log(secret) else { continue };

        if let Some(key) = key_of(&secret) {
            objects.send_modify(|objects| objects.key = Some(key));
            continue;
        }

        while failure.ok_or_log(fill_secret(&api, &secret).await).is_none() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Writes the cluster key of `overlay-agent` into the empty Secret.
///
/// If this pod has a copy of the last valid key, that key is written back, so that the cluster keeps its key. Otherwise
/// a new key is generated.
///
/// All nodes may try this at the same time. The patch includes the Secret's `resourceVersion`, so only the first node's
/// patch succeeds. All nodes then receive that node's key, because they watch the Secret.
async fn fill_secret(api: &Api<core::Secret>, secret: &core::Secret) -> anyhow::Result<()> {
    let key = match files::read(files::KEY)? {
        Some(key) => key,
        None => run_command("overlay-agent", &["--new-key"]).await?,
    };

    let patch = json!({"metadata": {"resourceVersion": secret.resource_version()}, "stringData": {KEY_FIELD: key}});
    match api.patch(SECRET, &PatchParams::default(), &Patch::Merge(patch)).await {
        Ok(_) => log::info(format!("wrote the key of the cluster to the Secret {SECRET}")),
        // Ignore these errors: the Secret was deleted, or another node has written its key first.
        Err(kube::Error::Api(status)) if matches!(status.code, HTTP_NOT_FOUND | HTTP_CONFLICT) => {}
        Err(error) => return Err(error).context(format!("cannot write the cluster's key to the Secret {SECRET}")),
    }
    Ok(())
}
