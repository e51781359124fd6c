//! The files and the socket through which the CNI plugin reports each pod to the node's daemon, `cnm-kubernetes`, so
//! that NetworkPolicies apply from the pod's first packet.
//!
//! During an upgrade, the plugin and the daemon have different versions, so these formats must not change.

/// The name of the CNI network to which Kubernetes pods are connected.
pub const NETWORK: &str = "cluster-pods";
/// The directory in which cnm keeps an empty file for each Kubernetes namespace that has a NetworkPolicy. The directory
/// survives a reboot.
pub const NAMESPACES: &str = "/var/lib/cni/cnm-policies";
/// The directory in which ADD writes a file (a *record*) for each pod. A record contains the pod's
/// `NAMESPACE/NAME/UID`.
pub const RECORDS: &str = "/run/cnm";
/// A record's file name is this prefix, followed by the name of the pod's host-side veth.
pub const RECORD_PREFIX: &str = "pod-";
/// The Unix socket at which `cnm-kubernetes` accepts the plugin's requests. A request is one line: a verb such as
/// `prepare`, a space, and the name of the pod's host-side veth.
pub const SOCKET: &str = "/run/cnm/policy.sock";

/// The request that ADD sends before it creates a pod's interface. `cnm-kubernetes` then writes the firewall rules for
/// the pod's NetworkPolicies.
pub const PREPARE: &str = "prepare";
/// The request that ADD sends once the pod has its addresses. `cnm-kubernetes` adds the addresses to the policies'
/// nftables sets, and deletes conntrack entries from their previous use.
pub const ADMIT: &str = "admit";
/// The request that tells `cnm-kubernetes` that the pods' files in `RECORDS` have changed.
///
/// The plugin sends it after deleting a pod, or after connecting a pod whose namespace has no NetworkPolicy. The plugin
/// does not wait for the response.
pub const REFRESH: &str = "refresh";
/// The response of `cnm-kubernetes` to a request that has succeeded. Any other line is the reason why the plugin must
/// try again.
pub const DONE: &str = "done";
