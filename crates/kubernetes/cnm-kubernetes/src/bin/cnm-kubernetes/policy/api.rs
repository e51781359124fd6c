//! Watches NetworkPolicies, pods and namespaces in the Kubernetes API. Also creates the Kubernetes Events that warn of
//! policies that are not enforced.
//!
//! All objects are read as [`DynamicObject`]. Deserialising into `k8s_openapi`'s type `Pod` would make cnm's container
//! image much larger.

use std::collections::BTreeSet;
use std::future::ready;
use std::mem::take;
use std::time::Duration;

use cnm_kubernetes::api_watch::{self, ApiEvent};
use cnm_kubernetes::policy::{Kind, ObjectEvent, ObjectName};
use cnm_kubernetes::settings::Settings;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, PostParams};
use kube::{Api, Client};
use serde_json::json;
use system::log;
use tokio::time::{sleep, timeout};

use crate::api::REQUEST_TIMEOUT;

/// The number of pods or namespaces that one list request fetches.
const PAGE_SIZE: u32 = 200;
/// How often the daemon tries to create an Event. After a flush of the firewall, the API server's service is
/// unreachable until kube-proxy has restored its rules.
const EVENT_ATTEMPTS: u32 = 24;
const EVENT_RETRY_PAUSE: Duration = Duration::from_secs(5);
const HTTP_FORBIDDEN: u16 = 403;
const HTTP_CONFLICT: u16 = 409;

pub(super) type Events = BoxStream<'static, (Kind, ObjectEvent)>;

/// Lists all objects of a kind, and then reports each change. The stream continues after an error.
pub(super) fn watch(client: &Client, kind: Kind) -> Events {
    let resource = match kind {
        Kind::Policy => ApiResource::erase::<NetworkPolicy>(&()),
        Kind::Namespace => ApiResource::erase::<core::Namespace>(&()),
        Kind::Pod => ApiResource::erase::<core::Pod>(&()),
    };
    // Fetch all policies in a single page. cnm updates the firewall whenever objects arrive, so with several pages it
    // would enforce a mixture of old and new policies until the last page has arrived.
    let page_size = (kind != Kind::Policy).then_some(PAGE_SIZE);
    let api = Api::<DynamicObject>::all_with(client.clone(), &resource);

    // With the names in the current list, the receiver can forget all other objects.
    let mut listed = BTreeSet::new();
    let translate = move |event: ApiEvent<DynamicObject>| {
        let event = match event {
            ApiEvent::ListStarted => {
                listed.clear();
                return ready(None);
            }
            ApiEvent::Listed(object) => {
                listed.insert(ObjectName::of(&object));
                ObjectEvent::Changed(object.into())
            }
            ApiEvent::ListComplete => ObjectEvent::Listed(take(&mut listed)),
            ApiEvent::Changed(object) => ObjectEvent::Changed(object.into()),
            ApiEvent::Deleted(object) => ObjectEvent::Deleted(ObjectName::of(&object)),
            ApiEvent::Failed(error) => ObjectEvent::Failed(error),
            ApiEvent::CaughtUp => ObjectEvent::CaughtUp,
        };
        ready(Some((kind, event)))
    };
    api_watch::watch(api, None, page_size).filter_map(translate).boxed()
}

/// Attaches a Kubernetes Event to cnm's pod, with the warning that NetworkPolicies are or were not enforced. `reason`
/// is the Event's name for programs.
pub(super) async fn warn_by_event(client: Client, settings: Settings, reason: &'static str, message: String) {
    let namespace = client.default_namespace().to_owned();
    let resource = ApiResource::erase::<core::Event>(&());
    let now = Timestamp::now();
    let pod = json!({"kind": "Pod", "namespace": namespace, "name": settings.pod_name, "uid": settings.pod_uid});
    let event =
        DynamicObject::new(&format!("{}.{:x}", settings.pod_name, now.as_nanosecond()), &resource).data(json!({
            "involvedObject": pod, "source": {"component": "cnm", "host": settings.node},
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
