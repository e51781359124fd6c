//! The files and the socket through which the CNI plugin reports each pod to the node's daemon, `cnm-kubernetes`, so
//! that NetworkPolicies apply from the pod's first packet.
//!
//! ADD writes a file for the pod in [`POD_FILES`], and then looks in [`NAMESPACES`] to see whether the pod's Kubernetes
//! namespace has a NetworkPolicy. If it has one, or may have one, ADD sends the requests [`PREPARE`] and [`ADMIT`], and
//! waits until the daemon has confirmed each of them.
//!
//! During an upgrade, the plugin and the daemon have different versions, so these formats must not change.

/// The name of the CNI network to which Kubernetes pods are connected.
pub const NETWORK: &str = "cluster-pods";
/// The directory in which cnm keeps an empty file for each Kubernetes namespace that has a NetworkPolicy. The directory
/// survives a reboot.
pub const NAMESPACES: &str = "/var/lib/cni/cnm-policies";
/// Like [`NAMESPACES`], for the namespaces that are known to have no NetworkPolicy. The directory exists only while the
/// cluster has a policy.
pub const OPEN_NAMESPACES: &str = "/var/lib/cni/cnm-open-namespaces";
/// An empty file that exists while this node should have rules for NetworkPolicies. Its modification time is when the
/// daemon has last seen these rules in the kernel.
pub const LAST_SEEN_FILE: &str = "/run/cnm/policies-last-seen";
/// The directory in which ADD writes a file for each pod. The file contains the pod's `NAMESPACE/NAME/UID`.
pub const POD_FILES: &str = "/run/cnm";
/// The prefix of each pod's file name in the directory [`POD_FILES`]. The rest of the file name is the name of the
/// pod's host-side veth.
pub const POD_FILE_PREFIX: &str = "pod-";
/// The Unix socket at which `cnm-kubernetes` accepts the plugin's requests. A request is one line: a verb such as
/// `prepare`, a space, and the name of the pod's host-side veth.
pub const SOCKET: &str = "/run/cnm/policy.sock";

/// The request that ADD sends before it creates a pod's interface. `cnm-kubernetes` then writes the firewall rules for
/// the pod's NetworkPolicies.
pub const PREPARE: &str = "prepare";
/// The request that ADD sends once the pod has its addresses. `cnm-kubernetes` adds the addresses to the policies'
/// nftables sets, and deletes the conntrack entries that earlier pods with the same addresses have left.
pub const ADMIT: &str = "admit";
/// The request that makes `cnm-kubernetes` reread the directory [`POD_FILES`].
///
/// The plugin sends this request after deleting a pod, or after connecting a pod whose namespace has no NetworkPolicy.
/// The plugin does not wait for the response.
pub const REFRESH: &str = "refresh";
/// The response of `cnm-kubernetes` to a successful request. Any other response is an error message, after which the
/// plugin repeats the request.
pub const DONE: &str = "done";
