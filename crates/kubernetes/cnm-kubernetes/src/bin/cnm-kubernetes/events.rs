//! Creates Kubernetes Events for cnm's pod.

use std::time::Duration;

use cnm_kubernetes::settings::Settings;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, PostParams};
use kube::{Api, Client};
use serde_json::json;
use system::log;
use tokio::time::{sleep, timeout};

use crate::api::REQUEST_TIMEOUT;

/// How often the daemon tries to create an Event. After a flush of the firewall, the API server's service is
/// unreachable until kube-proxy has restored its rules.
const EVENT_ATTEMPTS: u32 = 24;
const EVENT_RETRY_PAUSE: Duration = Duration::from_secs(5);
const HTTP_FORBIDDEN: u16 = 403;
const HTTP_CONFLICT: u16 = 409;

/// Attaches a Kubernetes Event with a warning to cnm's pod. `reason` is the Event's name for programs.
pub(crate) async fn warn(client: Client, settings: Settings, reason: &'static str, message: String) {
    let namespace = client.default_namespace().to_owned();
    let resource = ApiResource::erase::<core::Event>(&());
    let now = Timestamp::now();
    let pod = json!({"kind": "Pod", "namespace": namespace, "name": settings.pod_name, "uid": settings.pod_uid});
    let event =
        DynamicObject::new(&format!("{}.{:x}", settings.pod_name, now.as_nanosecond()), &resource).data(json!({
            "involvedObject": pod, "source": {"component": "cnm", "host": settings.routed.node},
            "type": "Warning", "reason": reason, "message": message,
            "count": 1, "firstTimestamp": now.to_string(), "lastTimestamp": now.to_string(),
        }));
    let api = Api::<DynamicObject>::namespaced_with(client, &namespace, &resource);

    let parameters = PostParams::default();
    for _ in 0..EVENT_ATTEMPTS {
        match timeout(REQUEST_TIMEOUT, api.create(&parameters, &event)).await {
            Ok(Ok(_)) => return,
            // An earlier attempt has created the Event.
            Ok(Err(kube::Error::Api(status))) if status.code == HTTP_CONFLICT => return,
            Ok(Err(kube::Error::Api(status))) if status.code == HTTP_FORBIDDEN => {
                log::warn(format!(
                    "cannot create the Event {reason}: {}; apply the whole manifest of this cnm version, including \
                     its RBAC rules",
                    status.message
                ));
                return;
            }
            _ => {}
        }
        sleep(EVENT_RETRY_PAUSE).await;
    }
    log::warn(format!("cannot create the Event {reason}, because requests to the API server keep failing"));
}
