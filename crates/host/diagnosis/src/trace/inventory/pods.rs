//! Finds the pods of other Kubernetes nodes.

use std::net::IpAddr;

use cni_protocol::{Code, Error};
use system::programs;

/// The program in cnm's Kubernetes pod that can query the API server.
const KUBERNETES_PROGRAM: &str = "cnm-kubernetes";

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
