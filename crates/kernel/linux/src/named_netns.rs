//! Creates, lists and removes named network namespaces. As with `ip netns`, such a namespace is bind-mounted on a file
//! in `/run/netns`, and the file's name is the namespace's name.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use model::errno::is_temporary;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statfs::statfs;
use system::file::file_names;
use system::lock::lock_file;

use crate::netns::{NSFS_MAGIC, THREAD_NETNS};

/// The directory of named network namespaces.
pub const DIRECTORY: &str = "/run/netns";
/// The path at which cnm's Kubernetes pod reaches the node's `/run/netns`, if the node's `/proc/1` is mounted at
/// `/node-init`. In that case, the pod's [`DIRECTORY`] is a symbolic link to this path.
pub const DIRECTORY_OF_NODE: &str = "/node-init/root/run/netns";

/// Returns the directory in which this process creates namespaces, normally [`DIRECTORY`].
///
/// In cnm's Kubernetes pod, [`DIRECTORY`] can be a symbolic link into the node's mount namespace. The pod cannot mount
/// anything there, so it uses a directory of its own.
fn directory() -> &'static str {
    let is_in_pod = fs::read_link(DIRECTORY).is_ok_and(|target| target == Path::new(DIRECTORY_OF_NODE));
    if is_in_pod { "/run/pod/netns" } else { DIRECTORY }
}

/// Returns the path of a named network namespace.
#[must_use]
pub fn path(name: &str) -> PathBuf {
    Path::new(directory()).join(name)
}

/// Whether a network namespace can have this name: it must be a valid file name.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= 255 && !name.contains(['/', '\0']) && name != "." && name != ".."
}

fn check_name(name: &str) -> io::Result<()> {
    is_valid_name(name).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "not a valid file name"))
}

/// Creates a named network namespace. Its loopback device is down, as after `ip netns add`.
///
/// # Errors
/// `AlreadyExists` if the name is taken. A failed call leaves no new namespace or name behind.
pub fn create(name: &str) -> io::Result<PathBuf> {
    check_name(name)?;
    prepare_directory()?;
    let path = path(name);
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o444).open(&path)?;
    // unshare(2) moves the calling thread to the new namespace, so it is called in a new thread.
    let target = path.clone();
    let thread = std::thread::spawn(move || -> io::Result<()> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        Ok(mount(Some(THREAD_NETNS), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
    });
    let advice = "the thread that creates the namespace has panicked; this is a bug in cnm, please report it";
    if let Err(error) = thread.join().unwrap_or_else(|_| Err(io::Error::other(advice))) {
        let _ = fs::remove_file(&path);
        return Err(error);
    }
    Ok(path)
}

/// Removes the name of a network namespace. The kernel deletes the namespace when no process uses it any more.
///
/// # Errors
/// `NotFound` if there is no such name.
pub fn remove(name: &str) -> io::Result<()> {
    check_name(name)?;
    let path = path(name);
    match umount2(&path, MntFlags::MNT_DETACH) {
        // EINVAL: the namespace was unmounted before, and its file is left.
        Ok(()) | Err(Errno::EINVAL) => {}
        Err(errno) => return Err(errno.into()),
    }
    fs::remove_file(path)
}

/// Returns the sorted names of all files in the directory of named namespaces. The list is empty if the directory does
/// not exist.
///
/// Not every file is a namespace, because unmounting a namespace leaves an empty file behind. [`is_namespace`] tells
/// the difference.
pub fn list() -> io::Result<Vec<String>> {
    file_names(Path::new(directory()))
}

/// Whether the file at `path` is a namespace. After a temporary error, assumes that it is one, because callers
/// disconnect a container whose namespace is gone.
#[must_use]
pub fn is_namespace(path: &Path) -> bool {
    match statfs(path) {
        Ok(file_system) => file_system.filesystem_type() == NSFS_MAGIC,
        Err(errno) => is_temporary(&io::Error::from(errno)),
    }
}

/// Waits until another program has mounted a namespace at `path`. Returns `false` after the timeout.
pub fn wait_for_namespace(path: &Path, timeout: Duration) -> io::Result<bool> {
    let mounts = File::open("/proc/self/mountinfo")?;
    let start = Instant::now();
    while !is_namespace(path) {
        let left = PollTimeout::try_from(timeout.saturating_sub(start.elapsed())).unwrap_or(PollTimeout::MAX);
        // Wait for the next mount or unmount, which the kernel signals by `POLLPRI` on the mount table in /proc.
        if poll(&mut [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)], left)? == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Creates the directory of named namespaces, and makes it a shared mount. When a network namespace is later unmounted
/// from this directory, the unmount then propagates to the mount namespaces of containers.
///
/// The directory is locked meanwhile, so that two concurrent processes do not both bind-mount it.
fn prepare_directory() -> io::Result<()> {
    fs::create_dir_all(directory())?;
    let locked_directory = File::open(directory())?;
    lock_file(&locked_directory)?;
    let share = || mount(None::<&str>, directory(), None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>);
    // Only a mount point can be shared. EINVAL means that the directory is not one yet, so bind-mount it on itself.
    if share() == Err(Errno::EINVAL) {
        mount(Some(directory()), directory(), None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
        share()?;
    }
    drop(locked_directory);
    Ok(())
}
