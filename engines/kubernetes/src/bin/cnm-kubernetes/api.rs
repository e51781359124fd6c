//! Follows the nodes and the Secret with the key. While the API is down, the last values stay.

use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::nodes::{Node, Nodes};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1 as core;
use kube::api::{Patch, PatchParams};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, Config, ResourceExt};
use serde_json::json;
use system::log;
use tokio::sync::watch;

use crate::daemon::{LastFailure, run_command};
use crate::files;

/// The name of the Secret in the pod's namespace.
const SECRET: &str = "cnm";
/// The field of the Secret that has the keys.
const KEY: &str = "key";
/// How many nodes are in memory at once with all their fields.
const PAGE_SIZE: u32 = 50;
/// The pause after the key could not be written.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// What the API has said. `None`: it has not answered yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct Objects {
    pub(crate) nodes: Option<Nodes>,
    pub(crate) key: Option<String>,
}

/// Starts the watches.
///
/// # Errors
/// If the pod has no service account.
pub(crate) fn follow() -> anyhow::Result<watch::Receiver<Objects>> {
    let config = Config::incluster().context("read the service account of the pod")?;
    let client = Client::try_from(config).context("create the client of the API")?;

    let (sender, receiver) = watch::channel(Objects::default());
    tokio::spawn(follow_nodes(Api::all(client.clone()), sender.clone()));
    tokio::spawn(follow_key(Api::default_namespaced(client), sender));
    Ok(receiver)
}

async fn follow_nodes(api: Api<core::Node>, objects: watch::Sender<Objects>) {
    let mut events = pin!(watcher(api, watcher::Config::default().page_size(PAGE_SIZE)).default_backoff());
    let (mut nodes, mut failure) = (Nodes::new(), LastFailure::default());
    while let Some(event) = events.next().await {
        let is_complete = matches!(event, Ok(Event::InitDone | Event::Apply(_) | Event::Delete(_)));
        match event.context("watch the nodes") {
            Ok(Event::Init) => nodes.clear(),
            Ok(Event::InitApply(node) | Event::Apply(node)) => drop(nodes.insert(node.name_any(), parse_node(node))),
            Ok(Event::Delete(node)) => drop(nodes.remove(&node.name_any())),
            Ok(Event::InitDone) => failure = LastFailure::default(),
            error @ Err(_) => drop(failure.report(error)),
        }

        // Most events are changes of other fields.
        if is_complete && objects.borrow().nodes.as_ref() != Some(&nodes) {
            objects.send_modify(|objects| objects.nodes = Some(nodes.clone()));
        }
    }
}

fn parse_node(node: core::Node) -> Node {
    let addresses = node.status.and_then(|status| status.addresses).unwrap_or_default();
    let internal = addresses.iter().filter(|address| address.type_ == "InternalIP");
    let pod_cidrs = node.spec.and_then(|spec| spec.pod_cidrs).unwrap_or_default();
    Node {
        addresses: internal.filter_map(|address| address.address.parse().ok()).collect(),
        pod_cidrs: pod_cidrs.iter().filter_map(|pod_cidr| pod_cidr.parse().ok()).collect(),
    }
}

async fn follow_key(api: Api<core::Secret>, objects: watch::Sender<Objects>) {
    let config = watcher::Config::default().fields(&format!("metadata.name={SECRET}"));
    let mut secrets = pin!(watcher(api.clone(), config).default_backoff().applied_objects());
    let mut failure = LastFailure::default();
    while let Some(secret) = secrets.next().await {
        let Some(secret) = failure.report(secret.context("watch the Secret")) else { continue };

        let key = secret.data.as_ref().and_then(|data| data.get(KEY)).filter(|key| !key.0.is_empty());
        if let Some(key) = key {
            objects.send_modify(|objects| objects.key = Some(String::from_utf8_lossy(&key.0).into_owned()));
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
