//! Lets a short-lived process end before the kernel's RCU grace periods do.
//!
//! After a link or a firewall rule is gone, the kernel waits 10 to 30 ms until it frees the memory. It does so in the
//! system call that deletes the link, and when a netfilter socket is closed. Both functions here return `None` if they
//! cannot delegate the wait. Then the caller waits.

use std::fs;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::libc;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

use crate::process::{pidfd, prepare_child};

/// The inode of the machine's own PID namespace (`PROC_PID_INIT_INO`).
const INITIAL_PID_NAMESPACE: u64 = 0xefff_fffc;
/// Programs that reap orphans if they are the first process of a container.
const REAPERS: [&str; 6] = ["systemd", "tini", "catatonit", "docker-init", "podman-init", "dumb-init"];

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Switches this module on. Only for a process that has one thread and ends soon, because it does not reap the children
/// of [`send_in_child`].
pub fn leave_to_others() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Sends a message in a child process, which ends when the kernel returns. Returns a descriptor that is readable when
/// the child has ended, whether it has sent the message or not.
///
/// The child closes all other descriptors first, so it holds no lock, and no pipe of the container runtime.
#[must_use]
pub fn send_in_child(socket: BorrowedFd<'_>, message: &[u8]) -> Option<OwnedFd> {
    if !IS_ENABLED.load(Ordering::Relaxed) || !are_orphans_reaped() {
        return None;
    }

    let socket = socket.as_raw_fd();
    let parent = std::process::id();
    // SAFETY: the child only makes system calls, and ends without running destructors. `message` outlives the call that
    // reads it.
    unsafe {
        let child = libc::fork();
        if child != 0 {
            return pidfd(u32::try_from(child).ok()?);
        }

        // If the parent is killed, its locks are free, and the message must not be sent any more.
        if prepare_child(Some(parent)).is_ok()
            && libc::dup2(socket, 0) == 0
            && libc::syscall(libc::SYS_close_range, 1, libc::c_uint::MAX, 0) == 0
        {
            libc::send(0, message.as_ptr().cast(), message.len(), 0);
        }
        libc::_exit(0)
    }
}

/// Whether the first process of this PID namespace is known to reap orphans. In a container, it may be any program.
fn are_orphans_reaped() -> bool {
    if fs::metadata("/proc/self/ns/pid").is_ok_and(|namespace| namespace.ino() == INITIAL_PID_NAMESPACE) {
        return true;
    }
    // `/proc` may be that of another PID namespace.
    fs::read_link("/proc/self").is_ok_and(|pid| pid == Path::new(&std::process::id().to_string()))
        && fs::read_to_string("/proc/1/comm").is_ok_and(|name| REAPERS.contains(&name.trim_end()))
}

/// A second reference to a socket, which a thread of the kernel closes after this value is dropped.
///
/// It is in the queue of a Unix socket, together with that socket itself. Nothing can reach such a cycle, so the
/// kernel's garbage collector removes it. Before Linux 6.9, the collector runs in the process that drops this value.
#[derive(Debug)]
pub struct ParkedSocket {
    _pair: (UnixDatagram, UnixDatagram),
}

impl ParkedSocket {
    /// Parks a socket. Close the socket before the result is dropped: closing the last reference is what waits.
    #[must_use]
    pub fn new(socket: BorrowedFd<'_>) -> Option<Self> {
        if !IS_ENABLED.load(Ordering::Relaxed) {
            return None;
        }

        let (receiver, sender) = UnixDatagram::pair().ok()?;
        let rights = ControlMessage::ScmRights(&[socket.as_raw_fd(), receiver.as_raw_fd()]);
        sendmsg::<()>(sender.as_raw_fd(), &[], &[rights], MsgFlags::MSG_DONTWAIT, None).ok()?;
        // Closing the sender starts the collector, so the receiver is closed first.
        Some(Self { _pair: (receiver, sender) })
    }
}
