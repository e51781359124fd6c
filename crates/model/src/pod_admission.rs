//! The files and the socket by which a plugin tells `cnm-kubernetes` of a pod, so that NetworkPolicies hold from the
//! pod's first packet. During an upgrade, the two programs have different versions, so these formats must not change.

/// The name of the pod network of Kubernetes.
pub const NETWORK: &str = "cluster-pods";
/// The directory with an empty file for each namespace that has a policy. It survives a reboot.
pub const NAMESPACES: &str = "/var/lib/cni/cnm-policies";
/// The directory of the records. A record says to which pod an interface of the node leads, as `NAMESPACE/NAME/UID`.
pub const RECORDS: &str = "/run/cnm";
/// A record's file name is this prefix, followed by the name of the interface.
pub const RECORD_PREFIX: &str = "pod-";
/// The daemon's socket. A request is one line with a verb, a space and the interface name.
pub const SOCKET: &str = "/run/cnm/policy.sock";

/// The verb before the interface is created. The daemon writes the pod's rules.
pub const PREPARE: &str = "prepare";
/// The verb after the pod has got its addresses. The daemon adds them to its sets, and deletes their old connections.
pub const ADMIT: &str = "admit";
/// The verb after any other pod was connected or deleted. The plugin does not wait for the response.
pub const REFRESH: &str = "refresh";
/// The response after a success. Any other line is the reason why the plugin must try again.
pub const DONE: &str = "done";
