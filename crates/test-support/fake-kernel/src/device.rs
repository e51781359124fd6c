//! A link, with everything that the kernel deletes with it except routes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{FdbEntry, LinkKind, Mac, PortFlags, PortVlan, Qdiscs};

/// Identifies a network namespace. 0 is the host.
pub(crate) type NsId = u32;

/// Smallest MTU for IPv6 (RFC 8200). Linux disables IPv6 on links with a smaller MTU.
const IPV6_MIN_MTU: u32 = 1280;

/// State of a bridge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bridge {
    /// Whether at least one port forwards. `None` for a new bridge that had no port yet: it has a carrier, and its
    /// operational state is unknown.
    pub(crate) carrier: Option<bool>,
    /// The MAC address was set by a program, so it does not change with the ports (`NET_ADDR_SET`).
    pub(crate) mac_set: bool,
    /// The MTU was set by a program, so it does not change with the ports (`BROPT_MTU_SET_BY_USER`).
    pub(crate) mtu_set: bool,
}

/// State of a bridge port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Port {
    /// Index of the bridge.
    pub(crate) master: u32,
    pub(crate) flags: PortFlags,
    /// A program has disabled the port (`BR_STATE_DISABLED`). The bridge enables it when it comes up again.
    pub(crate) disabled: bool,
    /// VLANs by their id.
    pub(crate) vlans: BTreeMap<u16, PortVlan>,
}

/// An IPv4 address of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AddressV4 {
    pub(crate) net: Ipv4Net,
    /// An earlier address has the same subnet (`IFA_F_SECONDARY`). A secondary address is deleted with its primary
    /// address.
    pub(crate) secondary: bool,
    /// `IFA_F_NOPREFIXROUTE`.
    pub(crate) noprefixroute: bool,
    /// When the address was added, on the namespace's event counter.
    pub(crate) added_at: u32,
}

/// An IPv6 address of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AddressV6 {
    pub(crate) net: Ipv6Net,
    pub(crate) nodad: bool,
    /// `IFA_F_NOPREFIXROUTE`.
    pub(crate) noprefixroute: bool,
    /// The address can be used: duplicate address detection has ended, or was not needed.
    pub(crate) local: bool,
    /// When the address was added, on the namespace's event counter.
    pub(crate) added_at: u32,
}

impl AddressV6 {
    /// Whether the address is in `fe80::/10`.
    pub(crate) fn is_link_local(&self) -> bool {
        self.net.addr().is_unicast_link_local()
    }
}

/// A link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) name: String,
    /// Whether the link is `lo`.
    pub(crate) is_loopback: bool,
    pub(crate) kind: LinkKind,
    /// The other end of a veth pair: namespace and index.
    pub(crate) peer: Option<(NsId, u32)>,
    /// The parent of a macvlan, an ipvlan or a VLAN: namespace and index.
    pub(crate) parent: Option<(NsId, u32)>,
    /// State of a bridge; `None` for other links.
    pub(crate) bridge: Option<Bridge>,
    pub(crate) mac: Mac,
    pub(crate) mtu: u32,
    pub(crate) group: u32,
    pub(crate) up: bool,
    /// When the link last came up, on the namespace's event counter.
    pub(crate) up_since: u32,
    pub(crate) promisc: bool,
    pub(crate) nf_call_iptables: bool,
    pub(crate) allmulti: bool,
    pub(crate) txqlen: u32,
    pub(crate) qdiscs: Qdiscs,
    pub(crate) alias: String,
    pub(crate) port: Option<Port>,
    pub(crate) v4: Vec<AddressV4>,
    pub(crate) v6: Vec<AddressV6>,
    /// IPv6 was configured after the link came up and had a carrier (`IF_READY`).
    pub(crate) v6_ready: bool,
    /// Static entries for this port in its own forwarding table and in its bridge's table.
    pub(crate) fdb: Vec<FdbEntry>,
    /// Permanent neighbours.
    pub(crate) neighbours: BTreeMap<IpAddr, Mac>,
}

impl Device {
    pub(crate) fn new(name: &str, kind: LinkKind, mac: Mac, mtu: u32) -> Self {
        // `TX_Q_LIMIT` of ifb, `DEFAULT_TX_QUEUE_LEN` of the rest.
        let txqlen = if kind == LinkKind::Ifb { 32 } else { 1000 };
        Self {
            name: name.to_owned(),
            is_loopback: false,
            kind,
            peer: None,
            parent: None,
            bridge: None,
            mac,
            mtu,
            group: 0,
            up: false,
            up_since: 0,
            promisc: false,
            nf_call_iptables: false,
            allmulti: false,
            txqlen,
            qdiscs: Qdiscs::default(),
            alias: String::new(),
            port: None,
            v4: Vec::new(),
            v6: Vec::new(),
            v6_ready: false,
            fdb: Vec::new(),
            neighbours: BTreeMap::new(),
        }
    }

    /// Whether the link is `lo` or a network card. They cannot be deleted.
    pub(crate) fn is_hardware_or_lo(&self) -> bool {
        self.kind == LinkKind::default()
    }

    /// Whether the link is a network card.
    pub(crate) fn is_card(&self) -> bool {
        self.is_hardware_or_lo() && !self.is_loopback
    }

    /// Index of the bridge that the link is a port of, 0 for none.
    pub(crate) fn master(&self) -> u32 {
        self.port.as_ref().map_or(0, |port| port.master)
    }

    /// Whether the MTU is large enough for IPv6.
    pub(crate) fn mtu_allows_ipv6(&self) -> bool {
        self.mtu >= IPV6_MIN_MTU
    }

    /// Returns the link's addresses, except for IPv6 link-local addresses.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpNet> {
        let v4 = self.v4.iter().map(|address| IpNet::V4(address.net));
        v4.chain(self.v6.iter().filter(|address| !address.is_link_local()).map(|address| IpNet::V6(address.net)))
    }

    /// Whether the link has this address.
    pub(crate) fn has_address(&self, ip: IpAddr) -> bool {
        match ip {
            IpAddr::V4(ip) => self.v4.iter().any(|address| address.net.addr() == ip),
            IpAddr::V6(ip) => self.v6.iter().any(|address| address.net.addr() == ip),
        }
    }
}
