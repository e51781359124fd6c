//! Builds the CNI configuration list with which the runtime connects the pods of a Kubernetes node.

use ipnet::IpNet;
use serde_json::{Value, json};

use crate::pod_subnets;

/// The name of the pod network.
pub const NETWORK: &str = model::pod_admission::NETWORK;

/// Returns the CNI configuration list for a node with these `podCIDRs`.
#[must_use]
pub fn configuration(pod_cidrs: &[IpNet], mtu: u32) -> Value {
    let ranges = Vec::from_iter(pod_cidrs.iter().map(|subnet| json!([{"subnet": subnet}])));
    let default_route = |subnet: &IpNet| json!({"dst": if subnet.addr().is_ipv6() { "::/0" } else { "0.0.0.0/0" }});
    let routes = Vec::from_iter(pod_cidrs.iter().map(default_route));
    let ipam = json!({"type": "host-local", "ranges": ranges, "routes": routes});

    // Without `disableGC`, the GC of CRI-O with Multus would disconnect running pods.
    json!({
        "cniVersion": "1.0.0",
        "disableGC": true,
        "name": NETWORK,
        "plugins": [
            {"type": "ptp", "mtu": mtu, "ipam": ipam},
            {"type": "portmap", "capabilities": {"portMappings": true}},
            {"type": "bandwidth", "capabilities": {"bandwidth": true}},
        ],
    })
}

/// Adds the key `unreachableSubnetsFile` to a list from [`configuration`].
///
/// The key makes `ptp` add `unreachable` routes for the cluster's pod subnets. If a pod starts before `cnm-kubernetes`,
/// these routes keep its packets to other pods from taking the default route.
pub(crate) fn with_unreachable_subnets(mut list: Value) -> Value {
    list["plugins"][0]["unreachableSubnetsFile"] = pod_subnets::FILE.into();
    list
}
