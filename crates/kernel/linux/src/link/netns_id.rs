//! Assigns and reads netns IDs (`RTM_NEWNSID`, `RTM_GETNSID`; `linux/net_namespace.h`).
//!
//! A netns ID, which `ip netns list-id` shows, is the number by which one network namespace, here the host's, refers to
//! another in netlink messages.

use std::os::fd::RawFd;

use model::{KernelError, Netns};
use netlink::{Batch, Message, flags, read_u32};
use nix::errno::Errno;
use nix::libc::{RTM_GETNSID, RTM_NEWNSID};

use crate::sockets::Sockets;

/// Length of `struct rtgenmsg`, with padding.
const HEADER: usize = 4;
const NETNSA_NSID: u16 = 1;
const NETNSA_FD: u16 = 3;
/// In a request: the kernel chooses an id. In a reply: the namespace has no id.
const NETNSA_NSID_NOT_ASSIGNED: i32 = -1;

/// Adds a request that gives a network namespace an id. The kernel refuses it with `EEXIST` if the namespace has an id.
pub(crate) fn assign(batch: &mut Batch, netns: RawFd) {
    batch.message(RTM_NEWNSID, flags::ACK, &[0; HEADER]);
    batch.u32(NETNSA_NSID, NETNSA_NSID_NOT_ASSIGNED.cast_unsigned());
    batch.u32(NETNSA_FD, netns.cast_unsigned());
}

/// Gives a network namespace an id on the host, unless it has one. `what` describes the operation in error messages.
pub(crate) fn ensure(sockets: &mut Sockets, netns: RawFd, what: &str) -> Result<(), KernelError> {
    // Ignore a refusal: it means that the namespace already has an id.
    sockets.send(Netns::Host, what, |batch| assign(batch, netns)).map(drop)
}

/// Returns the id that the network namespace `netns` has on the host, or `None` if it has no id. `what` describes the
/// operation in error messages, for example "look up the container's netns ID".
pub(crate) fn get(sockets: &mut Sockets, netns: RawFd, what: &str) -> Result<Option<i32>, KernelError> {
    let request = |batch: &mut Batch| {
        batch.message(RTM_GETNSID, 0, &[0; HEADER]);
        batch.u32(NETNSA_FD, netns.cast_unsigned());
    };
    sockets.get(Netns::Host, &|| what.to_owned(), &[], request, parse)
}

/// Whether the network namespace with this id is alive. The kernel still lists the id of a dead namespace for a while,
/// but refuses to look it up.
pub(crate) fn is_alive(sockets: &mut Sockets, id: i32) -> Result<bool, KernelError> {
    let request = |batch: &mut Batch| {
        batch.message(RTM_GETNSID, 0, &[0; HEADER]);
        batch.u32(NETNSA_NSID, id.cast_unsigned());
    };
    let what = || format!("look up the network namespace with the id {id}");
    Ok(sockets.get(Netns::Host, &what, &[Errno::ENOENT], request, parse)?.is_some())
}

/// Returns the ids of all network namespaces that have one on the host.
pub(crate) fn list(sockets: &mut Sockets) -> Result<Vec<i32>, KernelError> {
    let request = |batch: &mut Batch| batch.list(RTM_GETNSID, &[0; HEADER]);
    sockets.dump(Netns::Host, "list the ids of network namespaces", request, parse)
}

fn parse(message: &Message<'_>) -> Option<i32> {
    let (_, attributes) = message.parts(RTM_NEWNSID, HEADER)?;
    let id = attributes.find(NETNSA_NSID)?;
    Some(read_u32(id).cast_signed()).filter(|&id| id != NETNSA_NSID_NOT_ASSIGNED)
}
