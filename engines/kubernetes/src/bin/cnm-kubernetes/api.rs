//! Watches the Node objects in the Kubernetes API, and patches this node's object.
//!
//! Each node publishes an annotation on its Node object, from which the other nodes learn how to reach its pods.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::node_api::{NodeEvent, NodePatch};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, Config, ResourceExt};
use pod_routes::{Node, Nodes, TUNNEL_ADDRESS_ANNOTATION};
use serde_json::json;

/// The name of the annotation that tells other nodes how to reach a node's pods: for example through VXLAN, and at
/// which UDP port. Its value is a [`pod_routes::Advertisement`] as JSON.
const ANNOTATION: &str = "cnm.dev/pod-network";
/// The page size for listing nodes. Node objects are large, so small pages limit the memory usage.
const PAGE_SIZE: u32 = 50;
/// The timeout of a watch request, in seconds. The API server ends the request after this time, so a connection that
/// stays silent for longer has failed.
const WATCH_SECONDS: u32 = 50;
/// The timeout for patching a node. It also limits connecting to the API, and the test request in `is_reachable`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the client of the Kubernetes API.
///
/// # Errors
/// If the pod has no service account.
pub(crate) fn connect() -> anyhow::Result<Client> {
    let mut config = Config::incluster().context(
        "cannot read the service account of the pod; cnm-kubernetes must run in a pod that mounts its token",
    )?;
    config.connect_timeout = Some(REQUEST_TIMEOUT);
    // Wait longer than a watch request lasts, so that a watch without events does not time out.
    config.read_timeout = Some(Duration::from_secs((WATCH_SECONDS + 10).into()));
    Client::try_from(config).context("cannot create the Kubernetes API client")
}

/// Returns the configuration to watch the object `name`, or all objects if `name` is `None`.
pub(crate) fn watch_config(name: Option<&str>) -> watcher::Config {
    let config = watcher::Config::default().page_size(PAGE_SIZE).timeout(WATCH_SECONDS);
    watcher::Config { field_selector: name.map(|name| format!("metadata.name={name}")), ..config }
}

/// Lists all nodes, or only the node `name`, and then reports each change. The stream continues after an error.
pub(crate) fn watch_nodes(client: &Client, name: Option<&str>) -> BoxStream<'static, anyhow::Result<NodeEvent>> {
    // The watcher delivers a full list as `Init`, one `InitApply` per node, and `InitDone`. Collect these events into
    // one `NodeEvent::All`.
    let mut listed = Nodes::new();
    let translate = move |event: Result<Event<core::Node>, watcher::Error>| {
        std::future::ready(match event {
            Ok(Event::Init) => {
                listed.clear();
                None
            }
            Ok(Event::InitApply(node)) => {
                listed.insert(node.name_any(), parse_node(node));
                None
            }
            Ok(Event::InitDone) => Some(Ok(NodeEvent::All(std::mem::take(&mut listed)))),
            Ok(Event::Apply(node)) => Some(Ok(NodeEvent::One(node.name_any(), Some(parse_node(node))))),
            Ok(Event::Delete(node)) => Some(Ok(NodeEvent::One(node.name_any(), None))),
            Err(error) => Some(Err(anyhow::anyhow!("cannot watch the nodes: {error}"))),
        })
    };
    watcher(Api::all(client.clone()), watch_config(name)).default_backoff().filter_map(translate).boxed()
}

/// Whether the API answers a request for the node `name`.
pub(crate) async fn is_reachable(client: &Client, name: &str) -> bool {
    matches!(tokio::time::timeout(REQUEST_TIMEOUT, watch_nodes(client, Some(name)).next()).await, Ok(Some(Ok(_))))
}

fn parse_node(node: core::Node) -> Node {
    let advertisement = node.annotations().get(ANNOTATION).and_then(|text| serde_json::from_str(text).ok());
    let tunnel_address = node.annotations().get(TUNNEL_ADDRESS_ANNOTATION).cloned();
    let status = node.status.unwrap_or_default();

    let mut addresses = addresses_of_type(&status, "InternalIP");
    if addresses.is_empty() {
        addresses = addresses_of_type(&status, "ExternalIP");
    }

    let pod_cidrs = node.spec.and_then(|spec| spec.pod_cidrs).unwrap_or_default();
    Node {
        addresses,
        tunnel_address,
        pod_cidrs: pod_cidrs.iter().filter_map(|pod_cidr| pod_cidr.parse().ok()).collect(),
        advertisement,
        is_ready: has_condition(&status, "Ready"),
        is_network_unavailable: has_condition(&status, "NetworkUnavailable"),
    }
}

fn addresses_of_type(status: &core::NodeStatus, address_type: &str) -> Vec<IpAddr> {
    let addresses = status.addresses.iter().flatten().filter(|address| address.type_ == address_type);
    addresses.filter_map(|address| address.address.parse().ok()).collect()
}

fn has_condition(status: &core::NodeStatus, name: &str) -> bool {
    status.conditions.iter().flatten().any(|condition| condition.type_ == name && condition.status == "True")
}

/// Writes cnm's annotation of the node `name`, and clears its condition `NetworkUnavailable` if `change` says so.
pub(crate) async fn patch_node(client: &Client, name: &str, change: NodePatch<'_>) -> anyhow::Result<()> {
    let mut patch = json!({"metadata": {"annotations": {ANNOTATION: json!(change.advertisement).to_string()}}});
    if change.clears_network_unavailable {
        let now = Timestamp::now().to_string();
        patch["status"] = json!({"conditions": [{
            "type": "NetworkUnavailable", "status": "False", "reason": "CnmIsUp", "message": "cnm routes the pods",
            "lastHeartbeatTime": now, "lastTransitionTime": now,
        }]});
    }

    let api = Api::<core::Node>::all(client.clone());
    tokio::time::timeout(REQUEST_TIMEOUT, api.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)))
        .await
        .context("cannot annotate this node: the API does not answer; cnm tries again by itself")?
        .context("cannot annotate this node (cnm needs the API server, and the permission to patch nodes/status)")?;
    Ok(())
}
