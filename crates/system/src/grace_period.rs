//! Lets a short-lived process exit without waiting for the kernel's RCU grace periods.
//!
//! After a link or a firewall rule is deleted, the kernel waits 10 to 30 ms before it frees the memory. This blocks the
//! system call that deletes the link, or the close(2) of the netfilter socket. There are two ways to avoid the wait:
//!
//! - [`send_in_child`] lets a forked child send the netlink message that deletes the link.
//! - [`ParkedSocket::new`] lets a kernel thread close the netfilter socket.
//!
//! If either function returns `None`, the caller has to make the blocking call itself.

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
/// Init programs that are known to reap orphaned processes when they run as a container's PID 1.
const REAPERS: [&str; 6] = ["systemd", "tini", "catatonit", "docker-init", "podman-init", "dumb-init"];

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Allows this process to leave the wait for RCU grace periods to a forked child or a kernel thread.
///
/// Call it only in a single-threaded process that exits soon: the children of [`send_in_child`] stay zombies until this
/// process exits and PID 1 reaps them.
pub fn enable_background_waits() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Sends a message from a forked child, so that the child blocks in send(2) instead of the caller. Returns a pidfd that
/// becomes readable when the child has exited, whether it has sent the message or not. After `None`, the caller must
/// send the message itself.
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

        // The child must die with the parent. The parent's locks protect the change that the message requests, and they
        // are released when the parent exits.
        // Moving the socket to descriptor 0 lets one close_range(2) close all other descriptors.
        if prepare_child(Some(parent)).is_ok()
            && libc::dup2(socket, 0) == 0
            && libc::syscall(libc::SYS_close_range, 1, libc::c_uint::MAX, 0) == 0
        {
            libc::send(0, message.as_ptr().cast(), message.len(), 0);
        }
        libc::_exit(0)
    }
}

/// Whether PID 1 of this PID namespace is known to reap orphans. In a container, PID 1 may be any program.
fn are_orphans_reaped() -> bool {
    if fs::metadata("/proc/self/ns/pid").is_ok_and(|namespace| namespace.ino() == INITIAL_PID_NAMESPACE) {
        return true;
    }
    // Trust `/proc/1` only if `/proc` was mounted for this PID namespace.
    fs::read_link("/proc/self").is_ok_and(|pid| pid == Path::new(&std::process::id().to_string()))
        && fs::read_to_string("/proc/1/comm").is_ok_and(|name| REAPERS.contains(&name.trim_end()))
}

/// An extra reference to a socket. It leaves the slow final close to the kernel's garbage collector for Unix sockets.
///
/// `new` queues two descriptors (`SCM_RIGHTS`) on a Unix socket, `receiver`: the parked socket, and `receiver` itself.
/// After this value is dropped, `receiver` is referenced only by its own queue, so the collector closes both sockets.
///
/// Since Linux 6.9, the collector runs in a kernel thread. Earlier kernels run it in the process that drops this value.
#[derive(Debug)]
pub struct ParkedSocket {
    _pair: (UnixDatagram, UnixDatagram),
}

impl ParkedSocket {
    /// Keeps a second reference to `socket`, which a kernel thread closes after the result is dropped.
    ///
    /// Close `socket` before dropping the result. Otherwise `socket` may be the last reference, and closing it blocks
    /// for an RCU grace period. Returns `None` if background waits are not enabled, or a system call fails.
    #[must_use]
    pub fn new(socket: BorrowedFd<'_>) -> Option<Self> {
        if !IS_ENABLED.load(Ordering::Relaxed) {
            return None;
        }

        let (receiver, sender) = UnixDatagram::pair().ok()?;
        let rights = ControlMessage::ScmRights(&[socket.as_raw_fd(), receiver.as_raw_fd()]);
        sendmsg::<()>(sender.as_raw_fd(), &[], &[rights], MsgFlags::MSG_DONTWAIT, None).ok()?;
        // The tuple's order closes `receiver` first. Closing `sender` then starts the kernel's garbage collector for
        // Unix sockets, which can free `receiver` and its queued descriptors only if `receiver` is already closed.
        Some(Self { _pair: (receiver, sender) })
    }
}
