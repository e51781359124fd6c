//! Connects a container before its network namespace exists: Docker before version 27 creates the namespace after `Join`, and then takes
//! an interface from the host.
//!
//! The plugins connect a temporary namespace. Then the interface is moved to the host, and Docker moves it to the container, where it
//! restores name and addresses. `container::describe` restores the rest.

use std::io;
use std::path::Path;

use cni::{Code, Error};
use linux::{Linux, named_netns};
use model::{Kernel, LinkName, Netns};
use serde_json::{Value, json};

use crate::cache::{Attachment, Object};
use crate::configuration::Network;
use crate::plugin_chain::attach;
use crate::runtime::Runtime;

/// The number that Docker appends to the prefix of an interface's name, because no other interface has the prefix.
const NUMBER: char = '0';

/// The first name that no other endpoint has in the same namespace. Docker chooses the number at the end, so the prefixes must differ.
pub(super) fn free_ifname(runtime: &Runtime, netns: &str) -> Result<String, Error> {
    let attachments = runtime.attachments()?;
    let is_free = |name: &String| !attachments.iter().any(|other| other.netns == netns && other.ifname == *name);
    let names = (0_u32..).map(|index| if index == 0 { format!("cnm{NUMBER}") } else { format!("cnm{index}{NUMBER}") });
    names.into_iter().find(is_free).ok_or_else(|| Error::internal("the container has too many interfaces"))
}

/// Connects a temporary namespace, and saves the attachment with the later one. Returns the answer to `Join`.
///
/// # Errors
/// Any failure. Then the caller disconnects the attachment.
pub(super) fn connect(runtime: &Runtime, network: &Network, attachment: &Attachment) -> Result<Value, Error> {
    let Attachment { container_id, ifname, netns, .. } = attachment;
    let prefix = ifname.strip_suffix(NUMBER).ok_or_else(|| {
        Error::config(format!("the interface cannot have the name {ifname}"))
            .with_details("with this version of Docker, the name must end with 0")
    })?;
    let name = temporary_name(container_id);
    let failed = |error: io::Error| Error::new(Code::InvalidNetns, format!("cannot create {name}: {error}"));
    let temporary = named_netns::create(&name).map_err(failed)?;
    let connected = attach_and_take(runtime, network, attachment, &temporary, &name);
    let removed = remove_temporary(container_id);
    let mut result = connected?;
    removed?;
    for interface in result.get_mut("interfaces").and_then(Value::as_array_mut).into_iter().flatten() {
        if interface["sandbox"] == json!(temporary) {
            interface["sandbox"] = json!(netns);
        }
    }
    runtime.cache.write(&Attachment { result: Some(result), ..attachment.clone() })?;
    Ok(json!({"InterfaceName": {"SrcName": name, "DstPrefix": prefix}}))
}

/// The name of an endpoint's temporary namespace, and of its interface while it is on the host.
fn temporary_name(endpoint: &str) -> String {
    format!("cnm-{}", endpoint.get(..10).unwrap_or(endpoint))
}

/// Whether an attachment is still in its temporary namespace. If `Join` does not run, it was killed.
pub(super) fn is_unfinished(attachment: &Attachment) -> bool {
    Path::new(&attachment.netns) == named_netns::path(&temporary_name(&attachment.container_id))
}

/// Removes the temporary namespace of an endpoint, if it exists.
///
/// # Errors
/// If it cannot be removed.
pub(super) fn remove_temporary(endpoint: &str) -> Result<(), Error> {
    let name = temporary_name(endpoint);
    match named_netns::remove(&name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::new(Code::InvalidNetns, format!("cannot remove the network namespace {name}: {error}")))
        }
        _ => Ok(()),
    }
}

/// Connects the namespace at `path`, and moves its interface to the host, where it gets a new name.
fn attach_and_take(
    runtime: &Runtime,
    network: &Network,
    attachment: &Attachment,
    path: &Path,
    name: &str,
) -> Result<Object, Error> {
    let temporary = Attachment { netns: path.to_string_lossy().into_owned(), ..attachment.clone() };
    let result = attach(runtime, network, &temporary, false)?;
    let sandbox = linux::Sandbox::open(&temporary.netns, false)
        .map_err(|error| Error::new(Code::InvalidNetns, format!("cannot open {}: {error}", path.display())))?;
    let mut kernel = Linux::open(Some(sandbox))?;
    let link = kernel.link(Netns::Sandbox, &LinkName::Name(attachment.ifname.clone()))?;
    let link = link.ok_or_else(|| Error::internal(format!("the plugins have not created {}", attachment.ifname)))?;
    kernel.move_link(Netns::Sandbox, link.index, name)?;
    Ok(result)
}
