//! Keeps a Kubernetes pod from starting before its NetworkPolicies are enforced.
//!
//! The node's daemon, `cnm-kubernetes`, writes the firewall rules. ADD reports each pod to the daemon through a socket,
//! and through a file in `/run/cnm` that says to which pod a host-side veth leads.
//!
//! The daemon keeps a marker file for each Kubernetes namespace that has a NetworkPolicy. In such a namespace, ADD
//! waits until the daemon has written the pod's rules. If the cluster has policies, ADD also waits in a namespace that
//! the daemon has not seen. All other pods start even if the daemon does not run.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cni_protocol::{Code, Error, Request};
use model::pod_admission::{
    ADMIT, DONE, LAST_SEEN_FILE, NAMESPACES, NETWORK, OPEN_NAMESPACES, POD_FILE_PREFIX, POD_FILES, PREPARE, REFRESH,
    SOCKET,
};
use model::{AttachmentId, KernelNames};
use system::file::{self, Access, Durability};
use system::socket::{self, Framing};
use system::wait::wait_until;

/// How long ADD waits for `cnm-kubernetes` to apply a pod's NetworkPolicies. kubelet repeats an ADD that has failed.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before ADD repeats a request to `cnm-kubernetes`. ADD has to poll, because no event reports that this
/// daemon has started.
const INTERVAL: Duration = Duration::from_millis(100);

/// Whether a Kubernetes namespace has NetworkPolicies.
#[derive(PartialEq)]
enum Policies {
    None,
    Some,
    /// The cluster has policies, and this node has not seen the namespace.
    Unknown,
}

/// A pod whose ADD is under way.
pub(crate) struct NewPod {
    /// The pod's Kubernetes namespace.
    namespace: String,
    /// Name of the pod's host-side veth.
    link: String,
}

impl NewPod {
    /// Reports a new pod to `cnm-kubernetes`, and waits for the pod's firewall rules if its namespace may
    /// have a NetworkPolicy. Call this before the pod's interface is created.
    ///
    /// Returns `None` if the container is not a pod, or if the network is not the cluster's pod network.
    pub(crate) fn prepare(request: &Request, attachment: &AttachmentId) -> Result<Option<Self>, Error> {
        if attachment.network != NETWORK {
            return Ok(None);
        }
        // Ignore invalid `CNI_ARGS` here: the network driver reports them when it parses the request.
        let arguments = request.cni_args(&["IP", "MAC"]).unwrap_or_default();
        let Some(namespace) = arguments.get("K8S_POD_NAMESPACE").filter(|name| !name.is_empty()) else {
            return Ok(None);
        };
        let name = arguments.get("K8S_POD_NAME").unwrap_or_default();
        let uid = arguments.get("K8S_POD_UID").unwrap_or_default();
        let pod = Self { namespace: namespace.to_owned(), link: attachment.host_link() };

        // Write the pod's file before checking for a NetworkPolicy. This order avoids a race if the namespace
        // gets its first policy during this ADD.
        //
        // For a first policy, `cnm-kubernetes` creates the namespace's marker file, and then reads the pods' files.
        // Each side thus writes its own file before it looks for the other side's file. So either ADD finds the marker
        // and waits for the firewall rules, or `cnm-kubernetes` finds the pod.
        let path = pod_file_path(&pod.link);
        let content = format!("{namespace}/{name}/{uid}");
        file::replace(&path, &path.with_extension("new"), content.as_bytes(), Access::Public, Durability::Volatile)
            .map_err(|error| Error::io("write", &path, error))?;
        pod.wait_for_daemon(PREPARE)?;
        Ok(Some(pod))
    }

    /// Reports to `cnm-kubernetes` that the pod has got its addresses. If the pod's namespace may have a
    /// NetworkPolicy, waits until the daemon has added the addresses to its nftables sets.
    pub(crate) fn admit(&self) -> Result<(), Error> {
        if self.policies() != Policies::None {
            return self.wait_for_daemon(ADMIT);
        }
        notify(&self.link);
        Ok(())
    }

    fn policies(&self) -> Policies {
        // If a marker cannot be examined, assume the worst, so that the pod does not start unprotected.
        let may_exist = |path: &Path| path.try_exists().unwrap_or(true);
        if may_exist(&Path::new(NAMESPACES).join(&self.namespace)) {
            return Policies::Some;
        }
        // The second marker counts if `/var/lib/cni` was deleted.
        let has_lost_markers = may_exist(Path::new(LAST_SEEN_FILE)) && !Path::new(NAMESPACES).exists();
        let cluster_has_policies = may_exist(Path::new(OPEN_NAMESPACES)) || has_lost_markers;
        if cluster_has_policies && !Path::new(OPEN_NAMESPACES).join(&self.namespace).exists() {
            return Policies::Unknown;
        }
        Policies::None
    }

    /// Repeats the request `verb` until `cnm-kubernetes` confirms it, and fails after [`TIMEOUT`]. Returns at once if
    /// the pod's namespace has no NetworkPolicy.
    fn wait_for_daemon(&self, verb: &str) -> Result<(), Error> {
        let mut response = String::new();
        let may_continue = wait_until(TIMEOUT, INTERVAL, || {
            if self.policies() == Policies::None {
                return true;
            }
            response = ask(&format!("{verb} {}", self.link)).unwrap_or_default();
            response.trim() == DONE
        });
        if may_continue {
            return Ok(());
        }
        let reason = if response.is_empty() { "cnm's pod on this node does not answer" } else { response.trim() };
        let namespace = &self.namespace;
        let msg = if self.policies() == Policies::Unknown {
            format!(
                "this node does not know yet whether the namespace {namespace} has a NetworkPolicy, or the API has no \
                 such namespace: {reason}"
            )
        } else {
            format!("the namespace {namespace} has a NetworkPolicy, which cannot be applied yet: {reason}")
        };
        Err(Error::new(Code::TryAgain, msg).with_details("see `kubectl --namespace cnm get pod --output wide`"))
    }
}

/// Deletes the file that maps a pod's host-side veth to the pod. Then notifies `cnm-kubernetes`,
/// which deletes the pod's firewall rules. Call this after the pod's interface is deleted.
pub(crate) fn forget(attachment: &AttachmentId) -> Result<(), Error> {
    if attachment.network == NETWORK {
        let link = attachment.host_link();
        let path = pod_file_path(&link);
        // Also delete the temporary file (`.new`), which remains if ADD was killed while it wrote the pod's file.
        for path in [path.with_extension("new"), path] {
            file::remove(&path).map_err(|error| Error::io("delete", &path, error))?;
        }
        notify(&link);
    }
    Ok(())
}

fn pod_file_path(link: &str) -> PathBuf {
    format!("{POD_FILES}/{POD_FILE_PREFIX}{link}").into()
}

fn ask(request: &str) -> io::Result<String> {
    socket::ask(&UnixStream::connect(SOCKET)?, request, Framing::Line, TIMEOUT)
}

/// Notifies `cnm-kubernetes` that the pod with the host-side veth `link` was connected or deleted. Does not wait for a
/// response.
fn notify(link: &str) {
    // Ignore errors: even without this message, `cnm-kubernetes` reads the files of all pods when it starts, and again
    // every few seconds.
    let _ =
        UnixStream::connect(SOCKET).and_then(|mut stream| stream.write_all(format!("{REFRESH} {link}\n").as_bytes()));
}
