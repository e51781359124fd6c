//! Moves links between the host's network namespace and the sandbox.

use std::os::fd::AsRawFd;

use model::{KernelError, LinkName, Netns};
use netlink::{Batch, refused};
use nix::errno::Errno;
use system::trace::Trace;

use super::list::get;
use super::message;
use super::netns_id;
use crate::sockets::Sockets;

/// Moves the link `index` from the host into the sandbox or back, and renames it to `name`.
pub(crate) fn move_link(sockets: &mut Sockets, from: Netns, index: u32, name: &str) -> Result<(), KernelError> {
    let to = if from == Netns::Host { Netns::Sandbox } else { Netns::Host };
    let what = format!("move link {index} {from} to {name} {to}");
    // Check first that `name` is free in the target namespace. Otherwise the kernel would move the link, and only then
    // fail to rename it.
    if get(sockets, to, &LinkName::Name(name.to_owned()))?.is_some() {
        return Err(KernelError::new(what, Errno::EEXIST as i32, ""));
    }
    let trace = Trace::start();
    let sandbox = sockets.sandbox_fd()?;
    let host = sockets.open_host_netns()?;
    let target = if to == Netns::Host { host.as_raw_fd() } else { sandbox };
    if to == Netns::Sandbox {
        // Assign a netns ID to the container's namespace, because `cnm prune` needs the ID to list the links there.
        netns_id::ensure(sockets, sandbox, &what)?;
    }
    let moved = sockets.send(from, &what, |batch: &mut Batch| message::move_to(batch, index, target, name))?;
    // The move can make the cached names and indexes of the host's links invalid.
    sockets.host_links.clear();
    trace.print([&what]);
    moved.map_err(|refusal| refused(what, refusal))
}
