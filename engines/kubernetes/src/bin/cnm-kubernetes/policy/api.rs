//! Watches policies, pods and namespaces, and reports an Event.
//!
//! All kinds are read as [`DynamicObject`], because the generated type of a Pod would make the image much larger.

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

const PAGE_SIZE: u32 = 200;
/// The pause after an error. It does not grow, because new pods would be open while the watch sleeps after an outage.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a watch must be free of errors before the API is asked whether it has recovered.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

pub(super) type Events = BoxStream<'static, (Kind, ObjectEvent)>;

struct Watch {
    api: Api<DynamicObject>,
    events: BoxStream<'static, watcher::Result<Event<DynamicObject>>>,
    listed: BTreeSet<ObjectName>,
    has_failed: bool,
}

/// Lists all objects of a kind, and then reports each change. The stream continues after an error.
pub(super) fn watch(client: &Client, kind: Kind) -> Events {
    let resource = match kind {
        Kind::Policy => ApiResource::erase::<NetworkPolicy>(&()),
        Kind::Namespace => ApiResource::erase::<core::Namespace>(&()),
        Kind::Pod => ApiResource::erase::<core::Pod>(&()),
    };
    // Policies are listed in one page, so that the kernel never gets a mixture of an old and a new list.
    let config = watcher::Config { page_size: (kind != Kind::Policy).then_some(PAGE_SIZE), ..watch_config(None) };
    let api = Api::all_with(client.clone(), &resource);
    let events = watcher(api.clone(), config).boxed();
    let watch = Watch { api, events, listed: BTreeSet::new(), has_failed: false };
    stream::unfold(watch, move |mut watch| async move { Some(((kind, watch.next().await?), watch)) }).boxed()
}

impl Watch {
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

/// Returns when the API answers. A watch that has recovered stays silent until an object changes, so it cannot say that
/// itself.
async fn wait_for_answer(api: &Api<DynamicObject>) {
    loop {
        sleep(RECOVERY_TIME).await;
        if api.list(&ListParams::default().limit(1)).await.is_ok() {
            return;
        }
    }
}

/// Creates the Event of cnm's pod that says that policies are not enforced.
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
        log::warn(format!("cannot create an Event: {error}"));
    }
}
