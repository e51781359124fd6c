//! Deletes a link without waiting until the kernel has freed it.
//!
//! The kernel first removes the link from its list of links. It then blocks the sender of the request for about 20 ms
//! (RCU grace periods), until the link's memory can be freed. DEL needs only the first step. So a child process sends
//! the request and is blocked, while the caller continues as soon as the link is off the list.

use std::io;
use std::os::fd::AsFd;

use netlink::{Netlink, Refusal, acknowledgement, flags};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use system::grace_period::send_in_child;

use super::message;

/// Deletes the link `index`, and returns as soon as the kernel has removed it from the list of links. The names and
/// addresses of the link and of its veth peer are free by then.
///
/// A child process sends the request on the shared `socket`. The request has the flag `NLM_F_ECHO`, so Linux 6.2 and
/// later send a notification as soon as the link is off the list. The calling process waits only for that notification.
/// On older kernels it waits for the ACK, which comes when the link is freed.
pub(crate) fn delete_link(socket: &mut Netlink, index: u32) -> io::Result<Result<(), Refusal>> {
    if let Some(reply) = delete_in_child(socket, index)? {
        return Ok(reply);
    }
    // No child process could send the request, so send it from this process, and accept the delay.
    let mut batch = socket.batch();
    message::delete(&mut batch, index);
    Ok(socket.exchange(&batch, |_| {})?.pop().unwrap_or(Ok(())))
}

/// Forks a child process that sends the request to delete the link `index`, and returns the kernel's reply. Returns
/// `None` if the child could not be started, or has exited without sending the request.
fn delete_in_child(socket: &mut Netlink, index: u32) -> io::Result<Option<Result<(), Refusal>>> {
    let mut batch = socket.batch_for_other_process();
    let sequence = message::delete(&mut batch, index);
    batch.add_flags(flags::ECHO);
    let Some(child) = send_in_child(socket.socket().as_fd(), batch.as_bytes()) else { return Ok(None) };

    loop {
        // Wait until the socket has a message or the child has exited. `child` is a pidfd.
        let mut polled = [socket.socket().as_fd(), child.as_fd()].map(|file| PollFd::new(file, PollFlags::POLLIN));
        match poll(&mut polled, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let has_child_exited = polled[1].any().unwrap_or(true);

        let mut reply = None;
        let mut has_received = true;
        while has_received && reply.is_none() {
            has_received = socket.receive_now(|message| {
                if message.sequence == sequence {
                    // Because of `NLM_F_ECHO`, the kernel replies with a notification about the deleted link. So a
                    // reply that is neither an ACK nor an error is this notification, and means success.
                    reply = Some(acknowledgement(&message).unwrap_or(Ok(())));
                }
                reply.is_none()
            })?;
        }
        if reply.is_some() || has_child_exited {
            return Ok(reply);
        }
    }
}
