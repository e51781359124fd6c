//! Access to the sandbox. [`Sandbox::open`] opens and validates it, and [`SandboxNetns::enter`] runs code in it.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, RawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use model::KernelError;
use model::errno::is_temporary;
use netlink::{self, Netlink};
use nix::errno::Errno;
use nix::libc;
use nix::sched::{CloneFlags, setns};
use nix::sys::statfs::{FsType, fstatfs};
use system::file::file_names;

/// `NSFS_MAGIC` (`linux/magic.h`): type of the file system that has the files of namespaces.
pub(crate) const NSFS_MAGIC: FsType = FsType(0x6e73_6673);
/// Network namespace of the thread that opens this file.
pub(crate) const THREAD_NETNS: &str = "/proc/thread-self/ns/net";

/// An open handle to a container's network namespace (the sandbox). To configure the namespace, pass the handle to
/// [`Linux::open`](crate::Linux::open).
#[derive(Debug)]
pub struct Sandbox {
    pub(crate) netns: SandboxNetns,
    /// An rtnetlink socket in the host's network namespace. [`Sandbox::open`] opens it, and later netlink requests to
    /// the host reuse it.
    pub(crate) host_socket: Netlink,
}

/// The network namespace of a sandbox, and the host's namespace to return to.
#[derive(Debug)]
pub(crate) struct SandboxNetns {
    path: String,
    file: File,
    host: File,
}

/// Why a path cannot be opened as a sandbox.
#[derive(Debug, derive_more::Display)]
pub enum SandboxError {
    /// The file does not exist.
    #[display("no such file or directory")]
    Missing,
    /// The file is not a network namespace. Unmounting a namespace leaves such a file behind.
    #[display("the file is not a network namespace")]
    NotANetns,
    /// The file is the network namespace of the host, in which the plugin runs.
    #[display("it is the plugin's own namespace")]
    HostNetns,
    /// The file cannot be opened.
    Unreadable(io::Error),
}

/// Whether a namespace file is a network namespace (`NS_GET_NSTYPE`, ioctl_ns(2)). Also true on kernels before 4.11,
/// which cannot tell.
fn is_network_namespace(file: &File) -> bool {
    // SAFETY: the request takes no argument and touches no memory of this process; the descriptor is open.
    let kind = unsafe { libc::ioctl(file.as_raw_fd(), libc::NS_GET_NSTYPE) };
    kind == libc::CLONE_NEWNET || kind < 0
}

/// Opens the network namespace of a netlink socket. The calling thread must be in that namespace.
///
/// Asks the socket by `SIOCGSKNS` (kernel 4.10), and opens `/proc/thread-self/ns/net` only if that fails. The file in
/// `/proc` takes several times as long to open, because the kernel has to create the process's directory first.
pub(crate) fn open_netns_of(socket: &Netlink) -> io::Result<File> {
    netns_of_socket(socket.socket().as_fd()).or_else(|_| File::open(THREAD_NETNS))
}

/// Opens the network namespace of any socket.
///
/// # Errors
/// If the descriptor is not a socket, or this process lacks `CAP_NET_ADMIN` in the socket's namespace.
pub fn netns_of_socket(socket: BorrowedFd<'_>) -> io::Result<File> {
    const SIOCGSKNS: libc::Ioctl = 0x894c;
    // SAFETY: the request takes no argument and touches no memory of this process; the descriptor is open.
    let descriptor = Errno::result(unsafe { libc::ioctl(socket.as_raw_fd(), SIOCGSKNS) })?;
    // SAFETY: the kernel has just created this descriptor, and nothing else uses it.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}

/// Returns the cookie of a socket's network namespace (`SO_NETNS_COOKIE`). Unlike an inode number, a cookie is never
/// reused. `None` on kernels before 5.14.
#[must_use]
pub fn netns_cookie(socket: BorrowedFd<'_>) -> Option<u64> {
    const SO_NETNS_COOKIE: libc::c_int = 71;
    let mut cookie = 0u64;
    let mut length = size_of::<u64>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes to `cookie`, which has this size; the descriptor is open.
    let result = unsafe {
        let cookie = (&raw mut cookie).cast();
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, SO_NETNS_COOKIE, cookie, &raw mut length)
    };
    (result == 0).then_some(cookie)
}

/// Returns a path `/proc/PID/ns/net` for each network namespace that has a process, with the namespace's lowest PID.
/// Omits the processes that this user may not inspect.
pub fn netns_paths_of_processes() -> Result<Vec<String>, KernelError> {
    let names = file_names(Path::new("/proc")).map_err(|error| KernelError::io("list /proc", &error))?;
    let mut processes: Vec<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
    processes.sort_unstable();

    let mut inodes = HashSet::new();
    let mut paths = Vec::new();
    for process in processes {
        let path = format!("/proc/{process}/ns/net");
        match fs::metadata(&path) {
            Ok(file) if inodes.insert(file.ino()) => paths.push(path),
            Err(error) if is_temporary(&error) => return Err(KernelError::io(format!("read {path}"), &error)),
            _ => {}
        }
    }
    Ok(paths)
}

/// Runs `work` in the network namespace of a socket.
///
/// # Errors
/// If the namespace cannot be entered. Then `work` was not run.
pub fn run_in_netns_of<T>(socket: BorrowedFd<'_>, work: impl FnOnce() -> T) -> io::Result<T> {
    run_in_netns(netns_of_socket(socket)?, work)
}

/// Runs `work` in a network namespace that [`netns_of_socket`] has opened.
///
/// # Errors
/// If the namespace cannot be entered. Then `work` was not run.
pub fn run_in_netns<T>(file: File, work: impl FnOnce() -> T) -> io::Result<T> {
    let host = File::open(THREAD_NETNS)?;
    SandboxNetns { path: "of a socket".to_owned(), file, host }.enter(work).map_err(io::Error::other)
}

impl Sandbox {
    /// Opens the network namespace at `path`. The calling thread must be in the host's network namespace.
    ///
    /// # Errors
    /// See [`SandboxError`].
    pub fn open(path: &str) -> Result<Self, SandboxError> {
        let sandbox = Self::open_allowing_host(path)?;
        let container = sandbox.netns.file.metadata().map_err(SandboxError::Unreadable)?;
        let host = sandbox.netns.host.metadata().map_err(SandboxError::Unreadable)?;
        if container.dev() == host.dev() && container.ino() == host.ino() {
            return Err(SandboxError::HostNetns);
        }
        Ok(sandbox)
    }

    /// Opens a network namespace like [`Sandbox::open`], but also accepts the host's own namespace.
    pub fn open_allowing_host(path: &str) -> Result<Self, SandboxError> {
        // Use `O_NONBLOCK` in case `path` is a FIFO: opening it would otherwise wait for a writer.
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path);
        let file = file.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => SandboxError::Missing,
            _ => SandboxError::Unreadable(error),
        })?;
        let file_system = fstatfs(file.as_fd()).map_err(|errno| SandboxError::Unreadable(errno.into()))?;
        if file_system.filesystem_type() != NSFS_MAGIC || !is_network_namespace(&file) {
            return Err(SandboxError::NotANetns);
        }
        let host_socket = Netlink::open(netlink::ROUTE).map_err(SandboxError::Unreadable)?;
        let host = open_netns_of(&host_socket).map_err(SandboxError::Unreadable)?;
        Ok(Self { netns: SandboxNetns { path: path.to_owned(), file, host }, host_socket })
    }

    /// Returns the path with which the sandbox was opened.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.netns.path
    }

    /// Whether the sandbox is owned by a user namespace other than the initial user namespace, as with rootless podman.
    #[must_use]
    pub fn is_in_user_namespace(&self) -> bool {
        /// The fixed inode number of the initial user namespace (`PROC_USER_INIT_INO` in the kernel).
        const INITIAL: u64 = 0xefff_fffd;
        // SAFETY: the request takes no argument; a result that is not negative is a new descriptor that nothing else
        // owns.
        let owner = unsafe {
            let descriptor = libc::ioctl(self.netns.fd(), libc::NS_GET_USERNS);
            (descriptor >= 0).then(|| File::from_raw_fd(descriptor))
        };
        owner.and_then(|owner| owner.metadata().ok()).is_none_or(|owner| owner.ino() != INITIAL)
    }

    /// Runs `work` in the sandbox's network namespace.
    ///
    /// # Errors
    /// If the namespace cannot be entered. Then `work` was not run.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> Result<T, KernelError> {
        self.netns.enter(work)
    }
}

impl SandboxNetns {
    /// The file descriptor, for attributes of netlink messages (`IFLA_NET_NS_FD`).
    pub(crate) fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Runs `work` in the sandbox's network namespace, then returns to the host's. No other function of this crate
    /// calls setns(2).
    ///
    /// Aborts the process if it cannot return. Otherwise all later code would change the sandbox instead of the host.
    ///
    /// # Errors
    /// If the namespace cannot be entered. Then `work` was not run.
    #[expect(clippy::disallowed_methods, reason = "the only function that changes the namespace; it always returns")]
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> Result<T, KernelError> {
        setns(self.file.as_fd(), CloneFlags::CLONE_NEWNET).map_err(|errno| {
            KernelError::new(format!("enter the network namespace {}", self.path), errno as i32, "")
        })?;
        let result = work();
        if setns(self.host.as_fd(), CloneFlags::CLONE_NEWNET).is_err() {
            std::process::abort();
        }
        Ok(result)
    }
}
