//! Watches NetworkPolicies, pods and namespaces in the Kubernetes API.
//!
//! All objects are read as [`DynamicObject`]. Deserialising into `k8s_openapi`'s type `Pod` would make cnm's container
//! image much larger.

use std::collections::BTreeSet;
use std::future::ready;
use std::mem::take;

use cnm_kubernetes::api_watch::{self, ApiEvent};
use cnm_kubernetes::policy::{Kind, ObjectEvent, ObjectName};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{ApiResource, DynamicObject};
use kube::{Api, Client};

/// The number of pods or namespaces that one list request fetches.
const PAGE_SIZE: u32 = 200;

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
    api_watch::watch(api, page_size).filter_map(translate).boxed()
}
