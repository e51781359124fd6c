//! The errors of the IPAM plugin `host-local`, and their CNI error codes.
//!
//! Errors that the reference plugin also reports keep its wording, because container runtimes match on these strings.

use std::io::{self, ErrorKind};
use std::path::Path;

use cni_protocol::Code;

use crate::address::Address;

/// The container already has an address from the range set.
pub const DUPLICATE: Code = Code::Other(100);
/// A requested address is outside of the subnet, or is the gateway, network or broadcast address.
pub const OUT_OF_RANGE: Code = Code::Other(101);
/// A requested address is taken.
pub const OCCUPIED: Code = Code::Other(102);
/// A path has the wrong file type, for example a file where a directory should be.
pub const BROKEN_STORE: Code = Code::Other(103);
/// CHECK does not find the reservation that ADD made.
pub const DRIFT: Code = Code::Other(104);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{address} has been allocated to {container}, duplicate allocation is not allowed")]
    Duplicate { address: Address, container: String },
    #[error("no IP addresses available in range set: {set}")]
    Exhausted { set: String },
    #[error(
        "no IP addresses available in range set: {set}: {address} has no container, but is the host's DNS server, in \
         /etc/hosts, or in `ip neigh`; a container gets such an address only on request, as with --ip"
    )]
    OnlyKnownMachines { set: String, address: Address },
    #[error("requested ip {address} is subnet's {purpose}")]
    Unassignable { address: Address, purpose: &'static str },
    #[error("failed to allocate all requested IPs: {address}: it is outside of the network's subnet {subnets}")]
    OutsideSubnets { address: Address, subnets: String },
    #[error("requested IP address {address} is not available in range set {set}: {holder} has it")]
    Taken { address: Address, set: String, holder: String, is_own: bool },
    /// host-local could not find out whether an address is in use without a reservation.
    #[error("{0}")]
    Kernel(#[from] cni_protocol::Error),
    #[error("{action} {path}: {source}")]
    Io { action: &'static str, path: String, source: io::Error },
    #[error("{path}: {reason}")]
    Broken { path: String, reason: &'static str },
    /// Wraps another error, and adds the index of the range set in which that error has occurred.
    #[error("failed to allocate for range {set_index}: {source}")]
    InSet { set_index: usize, source: Box<Error> },
}

impl Error {
    /// Creates the error for a failed system call on `path`. `action` is the verb for the message, for example `read`.
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        match source.kind() {
            ErrorKind::NotADirectory => Self::broken(path, "a part of the path is not a directory"),
            ErrorKind::IsADirectory => Self::broken(path, "this is a directory, but should be a file"),
            _ => Self::Io { action, path: path.display().to_string(), source },
        }
    }

    pub(crate) fn broken(path: &Path, reason: &'static str) -> Self {
        Self::Broken { path: path.display().to_string(), reason }
    }

    /// Returns advice on how to fix the error. May be empty.
    fn advice(&self) -> &'static str {
        match self {
            Self::Unassignable { .. } => "choose another address in the subnet, or leave it out to get a free one",
            Self::InSet { source, .. } => source.advice(),
            _ => "",
        }
    }

    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Duplicate { .. } => DUPLICATE,
            // A retry can succeed, because addresses become free when other containers are deleted.
            Self::Exhausted { .. } | Self::OnlyKnownMachines { .. } => Code::TryAgain,
            Self::Unassignable { .. } | Self::OutsideSubnets { .. } => OUT_OF_RANGE,
            Self::Taken { is_own: true, .. } => OCCUPIED,
            Self::Taken { is_own: false, .. } => Code::AddressOfOther,
            Self::Kernel(error) => error.code,
            Self::Io { .. } => Code::Io,
            Self::Broken { .. } => BROKEN_STORE,
            Self::InSet { source, .. } => source.code(),
        }
    }
}

impl From<Error> for cni_protocol::Error {
    fn from(error: Error) -> Self {
        Self::new(error.code(), error.to_string()).with_details(error.advice())
    }
}
