//! Error numbers of Linux, and what they mean in netlink replies about links, addresses and routes.
//!
//! The values come from `asm-generic`, which all architectures that cnm supports use.

/// Operation not permitted.
pub const EPERM: i32 = 1;
/// A file, sysctl or rule does not exist.
pub const ENOENT: i32 = 2;
/// The route does not exist.
pub const ESRCH: i32 = 3;
/// Input/output error.
pub const EIO: i32 = 5;
/// No such device or address. Also: the MTU of the link is too small for IPv6.
pub const ENXIO: i32 = 6;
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
/// The file system is read-only. Inside a container, `/proc/sys` is usually mounted read-only.
pub const EROFS: i32 = 30;
/// An attribute of the message is too long.
pub const ERANGE: i32 = 34;
/// A bridge cannot be the port of a bridge.
pub const ELOOP: i32 = 40;
/// The bridge is full: it has 1,023 ports.
pub const EXFULL: i32 = 54;
/// The nftables ruleset has changed since it was read, so the transaction was refused.
pub const ERESTART: i32 = 85;
/// The kernel, or this kind of link, does not support the request.
pub const EOPNOTSUPP: i32 = 95;
/// The address family is not supported: the kernel has no IPv6.
pub const EAFNOSUPPORT: i32 = 97;
/// The port is in use. Also: the requested MAC address is taken by another link with the same parent interface.
pub const EADDRINUSE: i32 = 98;
/// The address is not available. Also: the MAC address is not valid for an interface.
pub const EADDRNOTAVAIL: i32 = 99;
/// The link is down.
pub const ENETDOWN: i32 = 100;
/// The gateway cannot be reached (IPv4).
pub const ENETUNREACH: i32 = 101;
/// The gateway cannot be reached (IPv6).
pub const EHOSTUNREACH: i32 = 113;
