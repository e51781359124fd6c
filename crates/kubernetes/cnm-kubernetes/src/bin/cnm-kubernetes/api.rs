//! Watches the Node objects in the Kubernetes API, and patches this node's object.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::api_watch::{self, ApiEvent};
use cnm_kubernetes::node_api::{NodeEvent, NodePatch};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use ipnet::IpNet;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Config, ResourceExt};
use pod_routes::{Mode, Node, Nodes, TUNNEL_ADDRESS_ANNOTATION};
use serde::Deserialize;
use serde_json::{Value, json};

/// The name of the annotation whose value is a [`pod_routes::Advertisement`] as JSON.
const ANNOTATION: &str = "cnm.dev/pod-network";
/// The page size for listing nodes. Node objects are large, so small pages limit the memory usage.
const PAGE_SIZE: u32 = 50;
/// The timeout of a request that is no watch.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The changes of the Node objects, as the API delivers them.
pub(crate) type NodeObjects = BoxStream<'static, ApiEvent<core::Node>>;

/// Creates the client of the Kubernetes API.
///
/// # Errors
/// If the pod has no service account.
pub(crate) fn connect() -> anyhow::Result<Client> {
    let config = Config::incluster().context(
        "cannot read the service account of the pod; cnm-kubernetes must run in a pod that mounts its token",
    )?;
    api_watch::create_client(config)
}

/// Lists all nodes, and then reports each change. The stream continues after an error.
pub(crate) fn watch_node_objects(client: &Client) -> NodeObjects {
    api_watch::watch(Api::all(client.clone()), Some(PAGE_SIZE))
}

/// Reduces Node objects to the fields that the pod network needs, and collects each list into one event.
pub(crate) fn parse_nodes(objects: NodeObjects) -> BoxStream<'static, anyhow::Result<NodeEvent>> {
    let mut listed = Nodes::new();
    let translate = move |event: ApiEvent<core::Node>| {
        std::future::ready(match event {
            ApiEvent::ListStarted => {
                listed.clear();
                None
            }
            ApiEvent::Listed(node) => {
                listed.insert(node.name_any(), parse_node(node));
                None
            }
            ApiEvent::ListComplete => Some(Ok(NodeEvent::All(std::mem::take(&mut listed)))),
            ApiEvent::Changed(node) => Some(Ok(NodeEvent::One(node.name_any(), Some(parse_node(node))))),
            ApiEvent::Deleted(node) => Some(Ok(NodeEvent::One(node.name_any(), None))),
            ApiEvent::Failed(error) => Some(Err(anyhow::anyhow!("cannot watch the nodes: {error}"))),
            ApiEvent::CaughtUp => Some(Ok(NodeEvent::CaughtUp)),
        })
    };
    objects.filter_map(translate).boxed()
}

fn parse_node(node: core::Node) -> Node {
    let annotation: Option<Value> = node.annotations().get(ANNOTATION).and_then(|text| text.parse().ok());
    let has_unknown_mode = annotation.as_ref().is_some_and(|value| Mode::deserialize(&value["mode"]).is_err());
    let advertisement = annotation.and_then(|value| serde_json::from_value(value).ok());
    let tunnel_address = node.annotations().get(TUNNEL_ADDRESS_ANNOTATION).cloned();
    let pod_cidrs = pod_cidrs(&node);
    let created_at = node.creation_timestamp().map_or(0, |time| time.0.as_second());
    let status = node.status.unwrap_or_default();

    let mut addresses = addresses_of_type(&status, "InternalIP");
    if addresses.is_empty() {
        addresses = addresses_of_type(&status, "ExternalIP");
    }

    Node {
        has_unknown_mode,
        addresses,
        tunnel_address,
        pod_cidrs,
        advertisement,
        created_at,
        is_ready: has_condition(&status, "Ready"),
        is_network_unavailable: has_condition(&status, "NetworkUnavailable"),
        runtime: runtime_name(&status).unwrap_or_default().to_owned(),
    }
}

/// Returns a node's `spec.podCIDRs`.
pub(crate) fn pod_cidrs(node: &core::Node) -> Vec<IpNet> {
    let pod_cidrs = node.spec.iter().flat_map(|spec| &spec.pod_cidrs).flatten();
    pod_cidrs.filter_map(|pod_cidr| model::parse_padded_subnet(pod_cidr)).collect()
}

fn addresses_of_type(status: &core::NodeStatus, address_type: &str) -> Vec<IpAddr> {
    let addresses = status.addresses.iter().flatten().filter(|address| address.type_ == address_type);
    addresses.filter_map(|address| address.address.parse().ok()).collect()
}

/// Returns the first part of a runtime's version like `containerd://1.7.24`.
fn runtime_name(status: &core::NodeStatus) -> Option<&str> {
    Some(status.node_info.as_ref()?.container_runtime_version.split_once("://")?.0)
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
    send_node_patch(client, name, patch).await
}

/// Applies a strategic merge patch to the node `name`. cnm may patch only the subresource `status`, which includes the
/// annotations.
pub(crate) async fn send_node_patch(client: &Client, name: &str, patch: Value) -> anyhow::Result<()> {
    let api = Api::<core::Node>::all(client.clone());
    tokio::time::timeout(REQUEST_TIMEOUT, api.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)))
        .await
        .context("cannot annotate this node: the API does not answer; cnm tries again by itself")?
        .context("cannot annotate this node (cnm needs the API server, and the permission to patch nodes/status)")?;
    Ok(())
}
