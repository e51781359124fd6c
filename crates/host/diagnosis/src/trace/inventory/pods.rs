//! Finds the pods of other Kubernetes nodes.

use std::net::IpAddr;

use cni_protocol::{Code, Error};
use system::programs;

/// The program in cnm's Kubernetes pod that can query the API server.
const KUBERNETES_PROGRAM: &str = "cnm-kubernetes";

/// The node on which a pod runs.
pub(crate) struct PodNode {
    pub(crate) name: String,
    /// The namespace and the name of cnm's pod on that node, if it has one.
    pub(crate) cnm_pod: Option<(String, String)>,
}

/// Finds the node of a pod, given as `NAMESPACE/NAME` or by its first address. `None` outside of cnm's pod, or if the
/// API server does not name a node. Callers then give advice without the node's name.
pub(crate) fn find_node(pod: &str) -> Option<PodNode> {
    let program = programs::find(KUBERNETES_PROGRAM, "").ok()?;
    let output = programs::run(&program, &["node", pod], "").ok()?;
    let mut words = output.split_whitespace().map(str::to_owned);
    Some(PodNode { name: words.next()?, cnm_pod: words.next().zip(words.next()) })
}

/// Returns the addresses of the pod `NAMESPACE/NAME`, which is not on this node.
pub(crate) fn find_pod(pod: &str) -> Result<Vec<IpAddr>, Error> {
    let missing = Error::new(Code::UnknownContainer, format!("there is no pod {pod} on this host"));
    let Ok(program) = programs::find(KUBERNETES_PROGRAM, "") else {
        return Err(missing.with_details("for a pod on another node, run the command in cnm's pod, or use the address"));
    };
    let list =
        programs::run(&program, &["addresses", pod], "").map_err(|error| missing.with_details(error.to_string()))?;
    let addresses = Vec::from_iter(list.split_whitespace().filter_map(|address| address.parse().ok()));
    if addresses.is_empty() {
        return Err(Error::new(Code::UnknownContainer, format!("the cluster has no running pod {pod}"))
            .with_details("`kubectl get pods --all-namespaces` lists the pods"));
    }
    Ok(addresses)
}
