//! Watches NetworkPolicies, pods and namespaces in the Kubernetes API. Also creates the Kubernetes Event that warns of
//! policies that are not enforced.
//!
//! All objects are read as [`DynamicObject`]. Deserialising into `k8s_openapi`'s type `Pod` would make cnm's container
//! image much larger.

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use cnm_kubernetes::policy::{Kind, ObjectEvent, ObjectName};
use cnm_kubernetes::settings::Settings;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, ListParams, PostParams};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client};
use serde_json::json;
use system::log;
use tokio::time::sleep;

use crate::api::watch_config;

/// The number of pods or namespaces that one list request fetches.
const PAGE_SIZE: u32 = 200;
/// The pause before a failed watch is retried. There is no exponential backoff: after an API outage, the node would
/// learn of new policies late, and new pods would be unprotected meanwhile.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The interval at which `wait_for_answer` polls the API after a watch has failed, to find out whether the API works
/// again.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

pub(super) type Events = BoxStream<'static, (Kind, ObjectEvent)>;

/// A watch of one kind of Kubernetes object, such as pods.
struct Watch {
    api: Api<DynamicObject>,
    events: BoxStream<'static, watcher::Result<Event<DynamicObject>>>,
    /// The names of the objects that the current listing has delivered so far. When the listing is complete, the names
    /// are passed on in `ObjectEvent::Listed`, so that the receiver can forget all other objects.
    listed: BTreeSet<ObjectName>,
    /// Whether the watch has reported an error, and the API has not answered since.
    has_failed: bool,
}

/// Lists all objects of a kind, and then reports each change. The stream continues after an error.
pub(super) fn watch(client: &Client, kind: Kind) -> Events {
    let resource = match kind {
        Kind::Policy => ApiResource::erase::<NetworkPolicy>(&()),
        Kind::Namespace => ApiResource::erase::<core::Namespace>(&()),
        Kind::Pod => ApiResource::erase::<core::Pod>(&()),
    };
    // Fetch all policies in a single page. cnm updates the firewall whenever objects arrive, so with several pages it
    // would enforce a mixture of old and new policies until the last page has arrived.
    let config = watcher::Config { page_size: (kind != Kind::Policy).then_some(PAGE_SIZE), ..watch_config(None) };
    let api = Api::all_with(client.clone(), &resource);
    let events = watcher(api.clone(), config).boxed();
    let watch = Watch { api, events, listed: BTreeSet::new(), has_failed: false };
    stream::unfold(watch, move |mut watch| async move { Some(((kind, watch.next().await?), watch)) }).boxed()
}

impl Watch {
    /// Waits for the next event of the watch.
    ///
    /// A watch that has reconnected after a failure stays silent until an object changes. So after a failure, this
    /// function also polls the API, and returns `ObjectEvent::Recovered` if the API answers before the next event
    /// arrives.
    async fn next(&mut self) -> Option<ObjectEvent> {
        if self.has_failed {
            sleep(RETRY_PAUSE).await;
        }
        loop {
            let event = tokio::select! {
                event = self.events.next() => event?,
                () = wait_for_answer(&self.api), if self.has_failed => {
                    self.has_failed = false;
                    return Some(ObjectEvent::Recovered);
                }
            };
            // `Init` comes before each attempt to list, so it does not show that the API works.
            if !matches!(event, Ok(Event::Init)) {
                self.has_failed = event.is_err();
            }
            return Some(match event {
                Ok(Event::Init) => {
                    self.listed.clear();
                    continue;
                }
                Ok(Event::InitApply(object)) => {
                    self.listed.insert(ObjectName::of(&object));
                    ObjectEvent::Changed(object.into())
                }
                Ok(Event::InitDone) => ObjectEvent::Listed(take(&mut self.listed)),
                Ok(Event::Apply(object)) => ObjectEvent::Changed(object.into()),
                Ok(Event::Delete(object)) => ObjectEvent::Deleted(ObjectName::of(&object)),
                Err(error) => ObjectEvent::Failed(error.to_string()),
            });
        }
    }
}

/// Polls the API until a request succeeds. The watch itself does not show that the API is back, because it delivers no
/// event until an object changes.
async fn wait_for_answer(api: &Api<DynamicObject>) {
    loop {
        sleep(RECOVERY_TIME).await;
        if api.list(&ListParams::default().limit(1)).await.is_ok() {
            return;
        }
    }
}

/// Attaches a Kubernetes Event to cnm's pod, with the warning that NetworkPolicies are not enforced.
pub(super) async fn warn_by_event(client: Client, settings: Settings, message: String) {
    let namespace = client.default_namespace().to_owned();
    let resource = ApiResource::erase::<core::Event>(&());
    let now = Timestamp::now();
    let pod = json!({"kind": "Pod", "namespace": namespace, "name": settings.pod_name, "uid": settings.pod_uid});
    let event =
        DynamicObject::new(&format!("{}.{:x}", settings.pod_name, now.as_nanosecond()), &resource).data(json!({
            "involvedObject": pod, "source": {"component": "cnm", "host": settings.node},
            "type": "Warning", "reason": "NetworkPolicyNotEnforced", "message": message,
            "count": 1, "firstTimestamp": now.to_string(), "lastTimestamp": now.to_string(),
        }));
    let api = Api::<DynamicObject>::namespaced_with(client, &namespace, &resource);
    if let Err(error) = api.create(&PostParams::default(), &event).await {
        log::warn(format!(
            "cannot create an Event to warn that NetworkPolicies are not enforced: {error}; if a permission is \
             missing, apply the whole manifest of this cnm version, including its RBAC rules"
        ));
    }
}
