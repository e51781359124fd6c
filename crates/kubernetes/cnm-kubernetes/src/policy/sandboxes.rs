//! Finds out which pod each veth of this node belongs to, because the rules for NetworkPolicies match interface names.
//!
//! During ADD, cnm's plugin writes the pod's `NAMESPACE/NAME/UID` to the file `/run/cnm/pod-INTERFACE`. The pod's
//! addresses are taken from the node's /32 and /128 routes through that interface.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use linux::Linux;
use linux::routing_table::RoutingTable;
use model::pod_admission::{NETWORK, POD_FILE_PREFIX, POD_FILES};
use model::{ALL_LINKS, Kernel, Netns, network_group};
use network_policy::{Cluster, ObjectName, PodId, Sandbox};

/// The pod sandboxes that [`find`] has found on this node.
pub(super) struct Sandboxes {
    /// The sandboxes by the name of their interface on the node.
    pub(super) by_link: BTreeMap<String, Sandbox>,
    /// One of the pods that another project's CNI plugin has connected. Such a plugin lets a pod start before its
    /// NetworkPolicies are enforced.
    pub(super) with_foreign_plugin: Option<ObjectName>,
}

/// Lists this node's pods with their interfaces and addresses.
pub(super) fn find(cluster: &Cluster) -> anyhow::Result<Sandboxes> {
    let mut addresses_by_link: BTreeMap<u32, Vec<IpAddr>> = BTreeMap::new();
    for route in RoutingTable::open()?.main_routes()? {
        let is_to_one_address = route.dst.prefix_len() == route.dst.max_prefix_len();
        // The node's end of each veth has the gateway address. For IPv6, the kernel adds a /128 route for that address,
        // which must not be mistaken for a route to a pod.
        if is_to_one_address && route.gateway.is_none() && !cluster.gateways().contains_key(&route.dst.addr()) {
            addresses_by_link.entry(route.link).or_default().push(route.dst.addr());
        }
    }
    let links = Linux::open(None)?.links(Netns::Host, ALL_LINKS)?;

    // Read the files `/run/cnm/pod-INTERFACE` only after listing the links. cnm's plugin writes a pod's file before it
    // creates the pod's link, so this order finds the file even for a link that has just been created.
    let mut sandboxes = Sandboxes { by_link: read_pod_files()?, with_foreign_plugin: None };
    for link in links.into_iter().filter(|link| link.name.starts_with("veth")) {
        // Use the addresses from the veth's routes, plus the addresses that the previous call of `find` has found. The
        // routes alone are not enough, because another program may have deleted one. cnm would then conclude that the
        // pod has given up the address, and would delete the pod's conntrack entries.
        let mut addresses = addresses_by_link.remove(&link.index).unwrap_or_default();
        addresses.extend(cluster.sandbox(&link.name).into_iter().flat_map(|known| &known.addresses));
        addresses.sort_unstable();
        addresses.dedup();
        if let Some(sandbox) = sandboxes.by_link.get_mut(&link.name) {
            sandbox.addresses = addresses;
            continue;
        }

        // No file `/run/cnm/pod-INTERFACE` names this veth's pod: other projects' plugins do not write
        // that file. So search the Kubernetes API for a pod that has one of the veth's `addresses`.
        let in_api = addresses.iter().find_map(|address| cluster.local_pod_with(*address));
        // A pod that was deleted from the API may still be running. So if the API has no match, use the pod that the
        // previous call of `find` has found for this veth.
        let Some(pod) = in_api.or(cluster.sandbox(&link.name).map(|sandbox| &sandbox.pod)) else { continue };
        // cnm puts its veths into the pod network's link group (`IFLA_GROUP`), and moves them to a second group during
        // DEL. A veth in neither group was created by another project's plugin.
        if ![network_group(NETWORK), model::leaving_group(NETWORK)].contains(&link.group) {
            sandboxes.with_foreign_plugin = Some(pod.name.clone());
        }
        sandboxes.by_link.insert(link.name, Sandbox { pod: pod.clone(), addresses });
    }

    for (link, sandbox) in &sandboxes.by_link {
        if sandbox.addresses.is_empty() && !cluster.has_pod(&sandbox.pod) {
            delete_abandoned_pod_file(link)?;
        }
    }
    Ok(sandboxes)
}

/// Deletes the file `/run/cnm/pod-INTERFACE` for the interface `link`. The file is left over if a pod has ended without
/// a DEL of cnm's plugin. A recent file is kept, because the pod's ADD may still be in progress.
fn delete_abandoned_pod_file(link: &str) -> std::io::Result<()> {
    const MIN_AGE: Duration = Duration::from_secs(300);
    let path = Path::new(POD_FILES).join(format!("{POD_FILE_PREFIX}{link}"));
    let age = path.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
    if age.is_some_and(|age| age > MIN_AGE) { system::file::remove(&path) } else { Ok(()) }
}

/// Reads the files `/run/cnm/pod-INTERFACE`, and returns each interface's pod. The files contain no IP addresses, so
/// `Sandbox::addresses` is left empty for the caller to fill in.
fn read_pod_files() -> std::io::Result<BTreeMap<String, Sandbox>> {
    let mut sandboxes = BTreeMap::new();
    for file in system::file::file_names(Path::new(POD_FILES))? {
        // Skip names with a dot: these are temporary files that the plugin is still writing.
        let Some(link) = file.strip_prefix(POD_FILE_PREFIX).filter(|link| !link.contains('.')) else { continue };
        let content = match fs::read_to_string(Path::new(POD_FILES).join(&file)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            content => content?,
        };
        if let [namespace, name, uid, ..] = Vec::from_iter(content.split('/'))[..] {
            let pod = PodId { name: ObjectName { namespace: namespace.into(), name: name.into() }, uid: uid.into() };
            sandboxes.insert(link.to_owned(), Sandbox { pod, addresses: Vec::new() });
        }
    }
    Ok(sandboxes)
}
