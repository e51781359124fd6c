//! Lets a short-lived process exit without waiting for the kernel's RCU grace periods.
//!
//! After a link or a firewall rule is deleted, the kernel waits 10 to 30 ms before it frees the memory. For a link,
//! this wait blocks the send(2) of the netlink request. For a rule, it blocks the close(2) of the netfilter socket.
//! This module lets somebody else make the blocking call:
//!
//! - With [`send_in_child`], a forked child sends the request that deletes the link.
//! - With [`ParkedSocket::new`], a kernel thread closes the netfilter socket.
//!
//! If either function returns `None`, the caller has to make the blocking call itself. [`finish_in_child`] does the
//! same for other slow work.

use std::fs;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::libc;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

use crate::process::{block_termination_signals, pidfd, prepare_child};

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

/// Sends a message from a forked child, so that the child blocks in send(2) instead of the caller.
///
/// Returns a pidfd that becomes readable when the child has exited. The exit does not prove that the message was sent.
///
/// Before it sends, the child closes all descriptors except `socket`. So while it blocks, it does not hold the caller's
/// file locks, or keep the pipes to the container runtime open.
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
            return pidfd(u32::try_from(child).ok()?).ok();
        }

        // `prepare_child` makes the kernel kill the child when the parent exits. Otherwise the child could send the
        // request after the parent's locks have been released.
        //
        // Then move the socket to descriptor 0, so that one close_range(2) can close all other descriptors.
        if prepare_child(Some(parent)).is_ok()
            && libc::dup2(socket, 0) == 0
            && libc::syscall(libc::SYS_close_range, 1, libc::c_uint::MAX, 0) == 0
        {
            libc::send(0, message.as_ptr().cast(), message.len(), 0);
        }
        libc::_exit(0)
    }
}

/// Runs `work` in a forked child, which may outlive this process. Returns `false` if the caller must do the work.
///
/// The child keeps only the descriptors in `kept`, so it holds neither the caller's other locks nor the pipes to the
/// container runtime. It blocks SIGTERM, which systemd sends when the caller's unit ends.
#[must_use]
pub fn finish_in_child(kept: &[BorrowedFd<'_>], work: impl FnOnce()) -> bool {
    if !IS_ENABLED.load(Ordering::Relaxed) || !are_orphans_reaped() {
        return false;
    }
    let Ok(null) = fs::File::options().read(true).write(true).open("/dev/null") else { return false };
    let Ok(open) = list_descriptors() else { return false };
    // SAFETY: the process has one thread, as `enable_background_waits` demands. The child ends without running
    // destructors, and `work` uses none of the descriptors that are closed under their owners.
    unsafe {
        let child = libc::fork();
        if child != 0 {
            return child > 0;
        }
        // Ignore errors: the work can be done all the same.
        let _ = block_termination_signals();
        for standard in 0..=2 {
            libc::dup2(null.as_raw_fd(), standard);
        }
        for descriptor in open {
            if descriptor > 2 && kept.iter().all(|kept| kept.as_raw_fd() != descriptor) {
                libc::close(descriptor);
            }
        }
        work();
        libc::_exit(0)
    }
}

fn list_descriptors() -> std::io::Result<Vec<RawFd>> {
    let names = fs::read_dir("/proc/self/fd")?.map(|entry| Ok(entry?.file_name()));
    let names = names.collect::<std::io::Result<Vec<_>>>()?;
    Ok(names.iter().filter_map(|name| name.to_str()?.parse().ok()).collect())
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

/// Makes the kernel close a socket in the background, because closing it would block for an RCU grace period.
///
/// Only the close(2) of a socket's last reference blocks. This type arranges for the kernel's garbage collector for
/// Unix sockets to release the last reference:
///
/// 1. `new` creates a pair of Unix sockets, `sender` and `receiver`. It sends two descriptors to `receiver`
///    (`SCM_RIGHTS`): the socket that is slow to close, and `receiver` itself. This message is never read.
/// 2. The caller closes its own descriptor of the slow socket. That is fast, because the message still refers to it.
/// 3. Dropping this value closes the pair. Only the message in its own queue then keeps `receiver` alive. The garbage
///    collector detects this cycle, and frees `receiver` and the slow socket.
///
/// Since Linux 6.9, the collector runs in a kernel thread. Earlier kernels run it in the process that drops this value.
#[derive(Debug)]
pub struct ParkedSocket {
    _pair: (UnixDatagram, UnixDatagram),
}

impl ParkedSocket {
    /// Takes a second reference to `socket`. When the `ParkedSocket` is dropped, the kernel releases this reference.
    ///
    /// Close `socket` before dropping the `ParkedSocket`. Otherwise `socket` may be the last reference, and closing it
    /// blocks for an RCU grace period.
    ///
    /// Returns `None` if [`enable_background_waits`] has not been called, or if a system call fails.
    #[must_use]
    pub fn new(socket: BorrowedFd<'_>) -> Option<Self> {
        if !IS_ENABLED.load(Ordering::Relaxed) {
            return None;
        }

        let (receiver, sender) = UnixDatagram::pair().ok()?;
        let rights = ControlMessage::ScmRights(&[socket.as_raw_fd(), receiver.as_raw_fd()]);
        sendmsg::<()>(sender.as_raw_fd(), &[], &[rights], MsgFlags::MSG_DONTWAIT, None).ok()?;
        // `receiver` must come first, because a tuple's fields are dropped in order. Closing `sender` starts the
        // kernel's garbage collector for Unix sockets, which frees `receiver` and its queued descriptors only if
        // `receiver` is already closed.
        Some(Self { _pair: (receiver, sender) })
    }
}
