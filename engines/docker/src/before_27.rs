//! Connects a container before its network namespace exists: Docker before version 27 creates the namespace after
//! `Join`, and then takes an interface from the host.
//!
//! The plugins connect a temporary namespace instead. The driver then moves the interface to the host. Docker moves it
//! into the container, and sets its name and addresses. Each move resets the interface's other settings, such as its
//! routes, so `container::describe` restores them after the container has started.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use cni::{Code, Error};
use libcni::cache::Attachment;
use libcni::configuration::NetworkConfig;
use libcni::runtime::Runtime;
use libcni::sandbox::Sandbox;
use linux::named_netns;
use model::{Kernel, LinkName, Netns, Owner};
use networks::connect::attach::Connector;
use networks::store::docker::START_TIMEOUT;
use serde_json::{Value, json};

/// The last character of every interface name. Docker builds the name from the driver's prefix and a counter for that
/// prefix. The counter is always 0, because each endpoint gets a unique prefix.
const NUMBER: char = '0';
/// How often to check, while waiting for a container's namespace, that Docker has not deleted the endpoint.
const ENDPOINT_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the first of `cnm0`, `cnm10`, `cnm20`, … that no attachment in the namespace uses. Docker appends the final
/// 0 itself, so the names must differ in their prefixes.
pub(crate) fn free_ifname(attachments: &[Attachment], netns: &str) -> String {
    let mut name = format!("cnm{NUMBER}");
    let mut index = 0;
    while attachments.iter().any(|other| other.netns == netns && other.ifname == name) {
        index += 1;
        name = format!("cnm{index}{NUMBER}");
    }
    name
}

/// Connects a temporary namespace, and saves the attachment with the path of the container's future namespace. Returns
/// the response to `Join`.
///
/// # Errors
/// If any step fails. The completed steps are then undone.
pub(crate) fn connect(
    runtime: &Runtime,
    connector: &Connector<'_>,
    network: &NetworkConfig,
    attachment: &Attachment,
) -> Result<Value, Error> {
    let Attachment { container_id, ifname, .. } = attachment;
    let prefix = ifname.strip_suffix(NUMBER).ok_or_else(|| {
        Error::config(format!("the interface cannot have the name {ifname}"))
            .with_details("Docker before version 27 appends an index, so the name must end with 0")
    })?;

    let name = temporary_name(container_id);
    let temporary = Attachment { netns: named_netns::path(&name).to_string_lossy().into_owned(), ..attachment.clone() };
    // Save the attachment first, so that the clean-up finds the temporary namespace if this process is killed.
    runtime.cache.write(&temporary)?;
    named_netns::create(&name)
        .map_err(|error| Error::new(Code::InvalidNetns, format!("cannot create {name}: {error}")))?;

    let connected = connector.connect(network, &temporary, |result| {
        move_to_host(&temporary, &name)?;
        remove_temporary(container_id)?;
        runtime.cache.write(&Attachment { result: Some(result), ..temporary.clone() }.with_netns(&attachment.netns))
    });
    connected.and(remove_temporary(container_id))?;
    Ok(json!({"InterfaceName": {"SrcName": name, "DstPrefix": prefix}}))
}

/// Waits until Docker has created the namespace of a container that `Join` has connected, and opens the resolver's
/// sockets there.
///
/// `container::describe` would open the sockets only after the container has started, so the container's first DNS
/// queries would fail. Docker does not wait for this function. But opening the sockets takes much less time than Docker
/// needs between creating the namespace and starting the container.
pub(crate) fn move_dns_sockets(runtime: &Runtime, attachment: &Attachment) -> Result<(), Error> {
    let Attachment { network, container_id, ifname, netns, .. } = attachment;
    let start = Instant::now();
    // Stop waiting if the saved attachment disappears: Docker deletes the endpoint of a container that cannot start.
    while start.elapsed() < START_TIMEOUT && runtime.cache.read_again(attachment).is_some() {
        let is_created = named_netns::wait_for_namespace(Path::new(netns), ENDPOINT_INTERVAL)
            .map_err(|error| Error::new(Code::InvalidNetns, format!("cannot wait for {netns}: {error}")))?;
        if is_created {
            return Ok(dns::move_sandbox(&Owner::new(network, container_id, ifname), netns)?);
        }
    }
    Ok(())
}

/// Returns the name of an endpoint's temporary namespace. The interface has the same name while it is on the host.
fn temporary_name(endpoint: &str) -> String {
    format!("cnm-{}", endpoint.get(..10).unwrap_or(endpoint))
}

/// Whether an attachment is still in its temporary namespace, which means that `Join` is running or was killed.
pub(crate) fn is_unfinished(attachment: &Attachment) -> bool {
    Path::new(&attachment.netns) == named_netns::path(&temporary_name(&attachment.container_id))
}

/// Removes the temporary namespace of an endpoint, if it exists.
pub(crate) fn remove_temporary(endpoint: &str) -> Result<(), Error> {
    let name = temporary_name(endpoint);
    match named_netns::remove(&name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::new(Code::InvalidNetns, format!("cannot remove the network namespace {name}: {error}")))
        }
        _ => Ok(()),
    }
}

/// Moves the interface of an attachment to the host, where it gets a new name.
fn move_to_host(attachment: &Attachment, name: &str) -> Result<(), Error> {
    let mut kernel = Sandbox::at(&attachment.netns).open()?;
    let link = kernel.link(Netns::Sandbox, &LinkName::Name(attachment.ifname.clone()))?;
    let link = link.ok_or_else(|| Error::internal(format!("the plugins have not created {}", attachment.ifname)))?;
    Ok(kernel.move_link(Netns::Sandbox, link.index, name)?)
}
