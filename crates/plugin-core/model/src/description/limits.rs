//! The connections that a driver cannot carry, however well its network is set up.

/// A limit that follows from a network's driver and configuration, without sending a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// The containers and their own host do not reach each other.
    OwnHost,
    /// Without an uplink, the containers do not reach addresses of their subnet on other machines.
    NoUplink,
    /// Without hairpin mode, a container does not reach itself through its published port.
    NoHairpin,
    /// Under rootless podman, the containers do not reach the host at the address of its uplink.
    RootlessHostAddress,
}

impl Limit {
    /// Whether the driver with this name, as Docker calls it, has the limit.
    #[must_use]
    pub fn applies_to(self, driver: &str) -> bool {
        match self {
            Self::OwnHost => matches!(driver, "macvlan" | "ipvlan"),
            Self::NoUplink | Self::RootlessHostAddress => driver == "bridge",
            Self::NoHairpin => matches!(driver, "bridge" | "overlay"),
        }
    }

    /// States the limit for a network.
    #[must_use]
    pub fn describe(self, driver: &str, network: &str) -> String {
        let predicate = match self {
            Self::OwnHost => "does not connect its containers with their host",
            Self::NoUplink => "has no uplink, so it connects only the containers of this host",
            Self::NoHairpin => "has no hairpin mode, so a container does not reach itself at its published port",
            Self::RootlessHostAddress => {
                "is rootless, so its containers do not reach the host at the host's own address"
            }
        };
        format!("the {driver} network {network} {predicate}")
    }
}
