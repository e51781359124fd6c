//! Deletes a link without waiting until the kernel has freed it.
//!
//! The kernel first removes the link from its list of links (*unlists* it). It then blocks the sender of the request
//! for about 20 ms (RCU grace periods), until the link's memory can be freed. DEL needs only the first step.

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
/// A child process sends the request, because the sender is blocked until the link's memory can be freed. This
/// process waits only for the echo (`NLM_F_ECHO`), which the kernel (since Linux 6.2) sends when it unlists the link.
pub(crate) fn delete_link(socket: &mut Netlink, index: u32) -> io::Result<Result<(), Refusal>> {
    if let Some(reply) = delete_in_child(socket, index)? {
        return Ok(reply);
    }
    let mut batch = socket.batch();
    message::delete(&mut batch, index);
    Ok(socket.exchange(&batch, |_| {})?.pop().unwrap_or(Ok(())))
}

/// Lets a child process send the deletion, and returns the kernel's reply. `None` if no child could send the request.
fn delete_in_child(socket: &mut Netlink, index: u32) -> io::Result<Option<Result<(), Refusal>>> {
    let mut batch = socket.batch_for_other_process();
    let sequence = message::delete(&mut batch, index);
    batch.add_flags(flags::ECHO);
    let Some(child) = send_in_child(socket.socket().as_fd(), batch.as_bytes()) else { return Ok(None) };

    loop {
        let mut polled = [socket.socket().as_fd(), child.as_fd()].map(|file| PollFd::new(file, PollFlags::POLLIN));
        match poll(&mut polled, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let has_ended = polled[1].any().unwrap_or(true);

        let mut reply = None;
        while reply.is_none() {
            let has_received = socket.receive_now(|message| {
                if message.sequence == sequence {
                    // Any reply other than an ACK or an error is the deleted link's echo, which means success.
                    reply = Some(acknowledgement(&message).unwrap_or(Ok(())));
                }
                reply.is_none()
            })?;
            if !has_received {
                break;
            }
        }
        if reply.is_some() || has_ended {
            return Ok(reply);
        }
    }
}
