//! Finds this node's sandboxes, and the pod of each.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use linux::Linux;
use linux::routing_table::RoutingTable;
use model::pod_admission::{NETWORK, RECORD_PREFIX, RECORDS};
use model::{Kernel, Netns, network_group};
use network_policy::{Cluster, ObjectName, PodId, Sandbox};

pub(super) struct Sandboxes {
    /// The sandboxes by the name of their interface on the node.
    pub(super) by_link: BTreeMap<String, Sandbox>,
    /// One of the pods that another project's plugin has connected. Such a plugin does not wait for the pod's rules.
    pub(super) with_foreign_plugin: Option<ObjectName>,
}

pub(super) fn find(cluster: &Cluster) -> anyhow::Result<Sandboxes> {
    let mut addresses_by_link: BTreeMap<u32, Vec<IpAddr>> = BTreeMap::new();
    for route in RoutingTable::open()?.main_routes()? {
        let is_to_one_address = route.dst.prefix_len() == route.dst.max_prefix_len();
        if is_to_one_address && route.gateway.is_none() && !is_gateway(cluster, route.dst.addr()) {
            addresses_by_link.entry(route.link).or_default().push(route.dst.addr());
        }
    }
    let links = Linux::open(None)?.links(Netns::Host, 0)?;

    // A record is written before its interface is created, so read the records last.
    let mut found = Sandboxes { by_link: read_records()?, with_foreign_plugin: None };
    for link in links.into_iter().filter(|link| link.name.starts_with("veth")) {
        // A pod keeps its addresses, and so its connections, while a deleted route waits for its repair.
        let mut addresses = addresses_by_link.remove(&link.index).unwrap_or_default();
        addresses.extend(cluster.sandbox(&link.name).into_iter().flat_map(|known| &known.addresses));
        addresses.sort_unstable();
        addresses.dedup();
        if let Some(sandbox) = found.by_link.get_mut(&link.name) {
            sandbox.addresses = addresses;
            continue;
        }

        // The plugins of 0.3.0 and of other projects write no record. Their pods are recognised by the address in the
        // API. A pod that is deleted from the API while it still runs keeps its identity.
        let in_api = addresses.iter().find_map(|address| cluster.local_pod_with(*address));
        let Some(pod) = in_api.or(cluster.sandbox(&link.name).map(|sandbox| &sandbox.pod)) else { continue };
        if ![network_group(NETWORK), model::leaving_group(NETWORK)].contains(&link.group) {
            found.with_foreign_plugin = Some(pod.name.clone());
        }
        found.by_link.insert(link.name, Sandbox { pod: pod.clone(), addresses });
    }

    for (link, sandbox) in &found.by_link {
        if sandbox.addresses.is_empty() && !cluster.has_pod(&sandbox.pod) {
            delete_abandoned_record(link)?;
        }
    }
    Ok(found)
}

/// Deletes the record of a pod that has ended without a DEL of cnm's plugin. A young record stays, because its ADD may
/// still be waiting.
fn delete_abandoned_record(link: &str) -> std::io::Result<()> {
    const MIN_AGE: Duration = Duration::from_secs(300);
    let path = Path::new(RECORDS).join(format!("{RECORD_PREFIX}{link}"));
    let age = path.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
    if age > Some(MIN_AGE) { system::file::remove(&path) } else { Ok(()) }
}

/// Each pod's interface has the node's gateway address, and for IPv6 the kernel adds a route to that address.
fn is_gateway(cluster: &Cluster, address: IpAddr) -> bool {
    cluster.gateways().contains_key(&address)
}

fn read_records() -> std::io::Result<BTreeMap<String, Sandbox>> {
    let mut sandboxes = BTreeMap::new();
    for file in system::file::file_names(Path::new(RECORDS))? {
        let Some(link) = file.strip_prefix(RECORD_PREFIX).filter(|link| !link.contains('.')) else { continue };
        let record = match fs::read_to_string(Path::new(RECORDS).join(&file)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            record => record?,
        };
        if let [namespace, name, uid, ..] = Vec::from_iter(record.split('/'))[..] {
            let pod = PodId { name: ObjectName { namespace: namespace.into(), name: name.into() }, uid: uid.into() };
            sandboxes.insert(link.to_owned(), Sandbox { pod, addresses: Vec::new() });
        }
    }
    Ok(sandboxes)
}
