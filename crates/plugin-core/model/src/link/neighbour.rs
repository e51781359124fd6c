//! FDB entries (`bridge fdb`) and neighbour entries (`ip neigh`).

use std::fmt;
use std::net::IpAddr;

use crate::Mac;

/// A static entry of a forwarding table (fdb).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FdbEntry {
    /// MAC address. On a VXLAN device, all zeros stand for unknown destinations, broadcasts and multicasts.
    pub mac: Mac,
    /// The remote host that has the MAC address, for an entry in a VXLAN device's own table (`NTF_SELF`). `None` for an
    /// entry in the bridge's table (`NTF_MASTER`), which only names the port.
    pub vtep: Option<IpAddr>,
}

impl FdbEntry {
    /// Returns the entry that floods frames with an unknown destination to the host `vtep`.
    #[must_use]
    pub const fn flood_to(vtep: IpAddr) -> Self {
        Self { mac: Mac([0; 6]), vtep: Some(vtep) }
    }

    /// Returns the remote VXLAN host if this is a flood entry (all-zero MAC address), and `None` otherwise.
    #[must_use]
    pub fn floods_to(&self) -> Option<IpAddr> {
        if self.mac == Mac([0; 6]) { self.vtep } else { None }
    }
}

impl fmt::Display for FdbEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.vtep {
            Some(vtep) => write!(f, "{} dst {vtep}", self.mac),
            None => write!(f, "{} master", self.mac),
        }
    }
}

/// A permanent entry of a neighbour table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Neighbour {
    /// IP address.
    pub ip: IpAddr,
    /// MAC address.
    pub mac: Mac,
}
