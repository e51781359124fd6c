//! Error numbers of Linux, and what they mean in netlink replies about links, addresses and routes.
//!
//! The values come from `asm-generic`, which all architectures that cnm supports use.

/// Operation not permitted.
pub const EPERM: i32 = 1;
/// A file, sysctl or rule does not exist.
pub const ENOENT: i32 = 2;
/// The route does not exist.
pub const ESRCH: i32 = 3;
/// The call was interrupted. Also: the objects kept changing during a dump.
pub const EINTR: i32 = 4;
/// Input/output error.
pub const EIO: i32 = 5;
/// No such device or address. Also: the MTU of the link is too small for IPv6.
pub const ENXIO: i32 = 6;
/// The resource is busy for the moment, or a socket's timeout has passed.
pub const EAGAIN: i32 = 11;
/// The kernel has no memory for the request.
pub const ENOMEM: i32 = 12;
/// Permission denied. Also: IPv6 is disabled on the link.
pub const EACCES: i32 = 13;
/// Device or resource busy.
pub const EBUSY: i32 = 16;
/// The name, address or route exists already.
pub const EEXIST: i32 = 17;
/// The link does not exist.
pub const ENODEV: i32 = 19;
/// Invalid argument.
pub const EINVAL: i32 = 22;
/// The system has too many open files.
pub const ENFILE: i32 = 23;
/// The process has too many open files.
pub const EMFILE: i32 = 24;
/// The file system is read-only. Inside a container, `/proc/sys` is usually mounted read-only.
pub const EROFS: i32 = 30;
/// An attribute of the message is too long.
pub const ERANGE: i32 = 34;
/// A bridge cannot be the port of a bridge.
pub const ELOOP: i32 = 40;
/// The bridge is full: it has 1,023 ports.
pub const EXFULL: i32 = 54;
/// Protocol error: an object has an unknown format.
pub const EPROTO: i32 = 71;
/// The nftables ruleset has changed since it was read, so the transaction was refused.
pub const ERESTART: i32 = 85;
/// The kernel, or this kind of link, does not support the request.
pub const EOPNOTSUPP: i32 = 95;
/// The address family is not supported: the kernel has no IPv6.
pub const EAFNOSUPPORT: i32 = 97;
/// The port is in use. Also: the requested MAC address is taken by another link with the same parent interface.
pub const EADDRINUSE: i32 = 98;
/// Message too long.
pub const EMSGSIZE: i32 = 90;
/// The address is not available. Also: the MAC address is not valid for an interface.
pub const EADDRNOTAVAIL: i32 = 99;
/// The link is down.
pub const ENETDOWN: i32 = 100;
/// The gateway cannot be reached (IPv4).
pub const ENETUNREACH: i32 = 101;
/// The kernel has no buffer for the request, or has dropped a reply.
pub const ENOBUFS: i32 = 105;
/// The request has timed out.
pub const ETIMEDOUT: i32 = 110;
/// The gateway cannot be reached (IPv6).
pub const EHOSTUNREACH: i32 = 113;
/// A network file system has lost track of the file.
pub const ESTALE: i32 = 116;

/// The errors that say nothing about the object of a request, and that may be gone at the next attempt.
pub(crate) const TEMPORARY: [i32; 9] = [EINTR, EIO, EAGAIN, ENOMEM, ENFILE, EMFILE, ENOBUFS, ETIMEDOUT, ESTALE];

/// Whether a system call has failed for a reason that may be gone at the next attempt, such as a lack of memory. Such
/// an error never means that an object, a permission or a kernel feature is missing.
#[must_use]
pub fn is_temporary(error: &std::io::Error) -> bool {
    error.raw_os_error().is_some_and(|errno| TEMPORARY.contains(&errno))
}
