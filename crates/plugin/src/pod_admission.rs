//! Tells `cnm-kubernetes` of each pod. If the pod's namespace has a NetworkPolicy, ADD waits until the daemon has
//! written the pod's rules. Other pods do not need the daemon.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cni::{Code, Error, Request};
use model::Owner;
use model::pod_admission::{ADMIT, DONE, NAMESPACES, NETWORK, PREPARE, RECORD_PREFIX, RECORDS, REFRESH, SOCKET};
use system::file::{self, Access, Durability};
use system::socket::{self, Framing};
use system::wait::wait_until;

/// How long ADD waits for the daemon. kubelet repeats an ADD that has failed.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two requests. No event reports that the daemon has started.
const INTERVAL: Duration = Duration::from_millis(100);

/// A pod whose ADD is under way.
pub(crate) struct NewPod {
    namespace: String,
    link: String,
}

impl NewPod {
    /// Call this before the pod's interface is created. Returns `None` for a container that is not a pod of the pod
    /// network.
    pub(crate) fn prepare(request: &Request, owner: &Owner) -> Result<Option<Self>, Error> {
        if owner.network != NETWORK {
            return Ok(None);
        }
        // The driver reports invalid arguments.
        let arguments = request.cni_args(&["IP", "MAC"]).unwrap_or_default();
        let Some(namespace) = arguments.get("K8S_POD_NAMESPACE").filter(|name| !name.is_empty()) else {
            return Ok(None);
        };
        let name = arguments.get("K8S_POD_NAME").unwrap_or_default();
        let uid = arguments.get("K8S_POD_UID").unwrap_or_default();
        let pod = Self { namespace: namespace.to_owned(), link: owner.host_link() };

        // Write the record before looking for the namespace's file. For a namespace's first policy, the daemon does the
        // reverse. So at least one of the two sees the other.
        let path = record_path(&pod.link);
        let record = format!("{namespace}/{name}/{uid}");
        file::replace(&path, &path.with_extension("new"), record.as_bytes(), Access::Public, Durability::Volatile)
            .map_err(|error| Error::io("write", &path, error))?;
        pod.wait_for_daemon(PREPARE)?;
        Ok(Some(pod))
    }

    /// Call this when the pod has its addresses.
    pub(crate) fn admit(&self) -> Result<(), Error> {
        if self.has_policy() {
            return self.wait_for_daemon(ADMIT);
        }
        notify(&self.link);
        Ok(())
    }

    fn has_policy(&self) -> bool {
        Path::new(NAMESPACES).join(&self.namespace).try_exists().unwrap_or(true)
    }

    fn wait_for_daemon(&self, verb: &str) -> Result<(), Error> {
        let mut response = String::new();
        let may_continue = wait_until(TIMEOUT, INTERVAL, || {
            if !self.has_policy() {
                return true;
            }
            response = ask(&format!("{verb} {}", self.link)).unwrap_or_default();
            response.trim() == DONE
        });
        if may_continue {
            return Ok(());
        }
        let reason = if response.is_empty() { "cnm's pod on this node does not answer" } else { response.trim() };
        let msg =
            format!("the namespace {} has a NetworkPolicy, which cannot be applied yet: {reason}", self.namespace);
        Err(Error::new(Code::TryAgain, msg).with_details("see `kubectl --namespace cnm get pod --output wide`"))
    }
}

/// Deletes a pod's record, and with it the pod's rules. Call this after the pod's interface is deleted.
pub(crate) fn forget(owner: &Owner) -> Result<(), Error> {
    if owner.network == NETWORK {
        let link = owner.host_link();
        let path = record_path(&link);
        for path in [path.with_extension("new"), path] {
            file::remove(&path).map_err(|error| Error::io("delete", &path, error))?;
        }
        notify(&link);
    }
    Ok(())
}

fn record_path(link: &str) -> PathBuf {
    format!("{RECORDS}/{RECORD_PREFIX}{link}").into()
}

fn ask(request: &str) -> io::Result<String> {
    socket::ask(&UnixStream::connect(SOCKET)?, request, Framing::Line, TIMEOUT)
}

fn notify(link: &str) {
    // Ignore errors: the daemon also reads the records when it starts, and every few seconds.
    let _ =
        UnixStream::connect(SOCKET).and_then(|mut stream| stream.write_all(format!("{REFRESH} {link}\n").as_bytes()));
}
