//! Creates tap devices through `/dev/net/tun` (`linux/if_tun.h`), because netlink cannot create them.

use std::ffi::{c_int, c_short, c_ulong};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use model::Tap;
use nix::errno::Errno;
use nix::libc::{self, IFF_MULTI_QUEUE, IFF_NO_PI, IFF_TAP, IFF_TUN_EXCL, IFNAMSIZ};
use system::process::{self, Call};

const DEVICE: &str = "/dev/net/tun";
/// The SELinux context of the next program that this thread executes.
const EXEC_CONTEXT: &str = "/proc/thread-self/attr/exec";

/// `struct ifreq`, as `TUNSETIFF` reads it.
#[repr(C)]
struct InterfaceRequest {
    name: [u8; IFNAMSIZ],
    flags: c_short,
    rest: [u8; 22],
}

/// A newly created tap device, and its open file if this process has one.
///
/// Dropping the value closes the file, which deletes the tap. [`OpenTap::keep`] prevents that.
///
/// There is no file if the tap has an SELinux context, because such a tap is created by running `ip tuntap`. That tap
/// is persistent from the start, so dropping the value does not delete it.
pub(super) struct OpenTap(Option<File>);

impl OpenTap {
    /// Creates a tap in the network namespace of the calling thread. If the name is taken, the error is `EEXIST`.
    pub(super) fn create(name: &str, tap: &Tap) -> io::Result<Self> {
        if let Some(context) = &tap.selinux_context {
            return create_with_context(name, tap, context).map(|()| Self(None));
        }
        let file = File::options().read(true).write(true).open(DEVICE)?;
        let flags = IFF_TAP | IFF_NO_PI | IFF_TUN_EXCL | if tap.multi_queue { IFF_MULTI_QUEUE } else { 0 };
        let mut request = InterfaceRequest { name: [0; IFNAMSIZ], flags: flags as c_short, rest: [0; 22] };
        // Copy the name, but leave the buffer's last byte as the terminating NUL.
        for (to, from) in request.name[..IFNAMSIZ - 1].iter_mut().zip(name.bytes()) {
            *to = from;
        }
        // SAFETY: the kernel reads and writes 40 bytes, the size of the structure, which outlives the call; the
        // descriptor is open.
        let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
        // With `IFF_TUN_EXCL`, the kernel returns EBUSY if the name is taken.
        Errno::result(result).map_err(|errno| if errno == Errno::EBUSY { Errno::EEXIST } else { errno })?;
        for (operation, id) in [(libc::TUNSETOWNER, tap.owner), (libc::TUNSETGROUP, tap.group)] {
            if let Some(id) = id {
                set(&file, operation, id.into())?;
            }
        }
        Ok(Self(Some(file)))
    }

    /// Returns the tap's open file, to which frames can be written. `None` for a tap with an SELinux context.
    pub(super) fn into_file(self) -> Option<File> {
        self.0
    }

    /// Makes the tap persistent, so that it outlives its file descriptor.
    pub(super) fn keep(self) -> io::Result<()> {
        self.0.map_or(Ok(()), |file| set(&file, libc::TUNSETPERSIST, 1))
    }
}

/// Calls a tun ioctl that takes an integer.
fn set(file: &File, operation: libc::Ioctl, value: c_ulong) -> io::Result<()> {
    // SAFETY: these operations take a number and touch no memory of this process; the descriptor is open.
    let result: c_int = unsafe { libc::ioctl(file.as_raw_fd(), operation, value) };
    Errno::result(result).map(drop).map_err(io::Error::from)
}

/// Creates a tap with the SELinux `context`.
///
/// A tap inherits the context of the process that creates it. The way to get a process with another context is to
/// execute a program. So this function runs `ip tuntap` in `context`, like the reference plugin.
fn create_with_context(name: &str, tap: &Tap, context: &str) -> io::Result<()> {
    let [owner, group] = [tap.owner, tap.group].map(|id| id.map(|id| id.to_string()));
    let mut arguments = vec!["tuntap", "add", "mode", "tap", "name", name];
    if tap.multi_queue {
        arguments.push("multi_queue");
    }
    if let Some(owner) = &owner {
        arguments.extend(["user", owner]);
    }
    if let Some(group) = &group {
        arguments.extend(["group", group]);
    }
    fs::write(EXEC_CONTEXT, context)
        .map_err(|error| io::Error::other(format!("selinuxContext {context:?} cannot be used: {error}")))?;
    let output = process::run(&Call { arguments: &arguments, ..Call::new(Path::new("ip")) });
    // Reset the SELinux context by writing an empty line. Otherwise every program that this thread executes later, such
    // as the IPAM plugin, would also run in the tap's context.
    fs::write(EXEC_CONTEXT, "\n")?;
    let output = output.map_err(|error| io::Error::new(error.kind(), format!("cannot execute `ip`: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    // If the name is taken, the kernel returns EBUSY, which `ip` prints as "Device or resource busy".
    if text.contains("busy") {
        return Err(Errno::EEXIST.into());
    }
    Err(io::Error::other(format!("ip {}: {}", arguments.join(" "), text.trim())))
}
