//! Connects containers for Docker before version 28, which creates a container's network namespace too late for CNI.
//!
//! Before version 28, Docker creates the container's namespace only after `Join`, and expects the driver to leave an
//! interface on the host. But CNI plugins need a namespace. So the connection takes four steps:
//!
//! 1. The driver runs the plugins on a temporary namespace, which has the same name as the interface on the host.
//! 2. The driver moves the new interface to the host, and responds to `Join`.
//! 3. Docker moves the interface into the container, and sets its name and addresses.
//! 4. After the container has started, `container::update_after_join` restores the interface's other settings, such as
//!    its routes. The kernel resets these settings whenever an interface moves to another namespace.
//!
//! cnm saves each endpoint as a `SavedResult`, whose container id is the endpoint's id.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use cni_protocol::{Code, Error};
use cni_runtime::cache::{START_TIMEOUT, SavedResult};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use linux::named_netns;
use model::AttachmentId;
use networks::connect::attach::Connector;
use serde_json::Value;

use crate::hand_over::{move_to_host, temporary_name};

/// The digit that Docker appends to the interface name prefix from the `Join` response: `cnm` becomes `cnm0`.
///
/// Docker numbers a container's interfaces separately for each prefix. The driver uses each prefix only once in a
/// container, so the number is always 0.
const IFNAME_SUFFIX: char = '0';
/// How often to check, while waiting for a container's namespace, that Docker has not deleted the endpoint.
const ENDPOINT_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the first interface name among `cnm0`, `cnm10`, `cnm20`, … that no attachment in `netns` uses. The driver
/// chooses only the prefix (`cnm`, `cnm1`, `cnm2`), and Docker appends the 0.
pub(crate) fn free_ifname(saved_results: &[SavedResult], netns: &str) -> String {
    let mut name = format!("cnm{IFNAME_SUFFIX}");
    let mut index = 0;
    while saved_results.iter().any(|other| other.netns == netns && other.id.ifname == name) {
        index += 1;
        name = format!("cnm{index}{IFNAME_SUFFIX}");
    }
    name
}

/// Runs ADD on a temporary namespace, and moves the new interface to the host, where Docker picks it up. Returns the
/// response to `Join`.
///
/// `saved.netns` is the path at which Docker will create the container's namespace. On success, the saved result has
/// that path.
///
/// # Errors
/// If any step fails. The completed steps are then undone.
pub(crate) fn connect(
    runtime: &Runtime,
    connector: &Connector<'_>,
    network: &NetworkConfig,
    saved: &SavedResult,
) -> Result<Value, Error> {
    let AttachmentId { container: container_id, ifname, .. } = &saved.id;
    let prefix = ifname.strip_suffix(IFNAME_SUFFIX).ok_or_else(|| {
        Error::config(format!("the container's interface cannot have the name {ifname}")).with_details(
            "Docker before version 28 numbers the interfaces itself, so the name must end with 0, like eth0",
        )
    })?;

    let name = temporary_name(container_id);
    let temporary = SavedResult { netns: named_netns::path(&name).to_string_lossy().into_owned(), ..saved.clone() };
    // Write the saved result before creating the namespace. If this process is killed, the module `clean_up` can then
    // find the namespace and remove it.
    runtime.cache.write(&temporary)?;
    named_netns::create(&name).map_err(|error| {
        Error::new(Code::InvalidNetns, format!("cannot create the network namespace {name}: {error}"))
    })?;

    let connected = connector.connect(network, &temporary, |result| {
        let response = move_to_host(&temporary, prefix)?;
        remove_temporary_netns(container_id)?;
        runtime.cache.write(&SavedResult { result: Some(result), ..temporary.clone() }.with_netns(&saved.netns))?;
        Ok(response)
    });
    let removed = remove_temporary_netns(container_id);
    connected.and_then(|response| removed.map(|()| response))
}

/// Waits until Docker has created a container's network namespace, and then moves the sockets of the resolver into it.
///
/// The container's DNS queries fail while the sockets are in the temporary namespace.
///
/// Docker starts the container without waiting for this function. That works because moving the sockets is much faster
/// than starting a container.
pub(crate) fn move_dns_sockets(runtime: &Runtime, saved: &SavedResult) -> Result<(), Error> {
    let SavedResult { id, netns, .. } = saved;
    let start = Instant::now();
    // Stop waiting if the saved result disappears: Docker deletes the endpoint of a container that cannot start.
    while start.elapsed() < START_TIMEOUT && runtime.cache.contains(saved) {
        let is_created = named_netns::wait_for_namespace(Path::new(netns), ENDPOINT_INTERVAL).map_err(|error| {
            Error::new(Code::InvalidNetns, format!("cannot wait for the network namespace {netns}: {error}"))
        })?;
        if is_created {
            return Ok(resolver_client::move_sandbox(id, netns)?);
        }
    }
    Ok(())
}

/// Whether an attachment is still in its temporary namespace, which means that `Join` is running or was killed.
pub(crate) fn is_unfinished(saved: &SavedResult) -> bool {
    Path::new(&saved.netns) == named_netns::path(&temporary_name(&saved.id.container))
}

pub(crate) fn remove_temporary_netns(endpoint: &str) -> Result<(), Error> {
    let name = temporary_name(endpoint);
    match named_netns::remove(&name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::new(Code::InvalidNetns, format!("cannot remove the network namespace {name}: {error}")))
        }
        _ => Ok(()),
    }
}
