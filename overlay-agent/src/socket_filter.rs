//! The socket option `SO_ATTACH_FILTER`, which nix lacks.

use nix::libc::{self, sock_fprog};
use nix::{setsockopt_impl, sockopt_impl};

sockopt_impl!(
    /// A program of classic BPF that selects the datagrams of a socket, see socket(7).
    AttachFilter,
    SetOnly,
    libc::SOL_SOCKET,
    libc::SO_ATTACH_FILTER,
    sock_fprog
);
