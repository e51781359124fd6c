//! Reads and writes the Node annotation in which each node claims the addresses of its new pods.

use std::time::Duration;

use cnm_kubernetes::api_watch::ApiEvent;
use cnm_kubernetes::policy::{CLAIMS_ANNOTATION, Claim, NodeClaims};
use k8s_openapi::api::core::v1 as core;
use kube::{Client, ResourceExt};
use serde_json::json;
use system::log;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::api;

/// The shortest time between two changes of this node's annotation. The pods that start meanwhile share one change.
const PAUSE: Duration = Duration::from_secs(1);

/// Returns the name and the claims of the node that `event` is about.
pub(super) fn read(event: &ApiEvent<core::Node>) -> Option<(String, NodeClaims)> {
    match event {
        ApiEvent::Listed(node) | ApiEvent::Changed(node) => {
            let annotation = node.annotations().get(CLAIMS_ANNOTATION);
            let claims = annotation.map(|text| NodeClaims::parse(text, api::pod_cidrs(node)));
            Some((node.name_any(), claims.unwrap_or_default()))
        }
        // A deletion that the watch has missed does no harm: a claim has no effect once its pod is gone.
        ApiEvent::Deleted(node) => Some((node.name_any(), NodeClaims::default())),
        _ => None,
    }
}

/// Writes the `wanted` claims to the annotation of the Node `node`, again and again until `wanted` becomes `None`.
pub(super) async fn publish(client: Client, node: String, mut wanted: watch::Receiver<Option<Vec<Claim>>>) {
    let mut last_error: Option<String> = None;
    loop {
        let claims = wanted.borrow_and_update().clone();
        let Some(claims) = claims else {
            if wanted.changed().await.is_err() {
                return;
            }
            continue;
        };

        // The value `null` deletes the annotation.
        let text = (!claims.is_empty()).then(|| json!(claims).to_string());
        let patch = json!({"metadata": {"annotations": {CLAIMS_ANNOTATION: text}}});
        let error = api::send_node_patch(&client, &node, patch).await.err().map(|error| format!("{error:#}"));
        // Log a repeated error only once.
        if let Some(message) = &error
            && error != last_error
        {
            log::warn(format!("cannot publish the addresses of this node's new pods: {message}; trying again"));
        }
        last_error = error;
        sleep(PAUSE).await;
    }
}
