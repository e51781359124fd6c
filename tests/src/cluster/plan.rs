//! The plan of a cluster: number of hosts, cables and addresses.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::Root;

/// The greatest number of hosts.
pub const MOST_HOSTS: usize = 25;

/// An address family of the underlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Both families.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// Returns the prefix `/0` of this family. `ip -batch` needs it, because `default` always means IPv4.
    pub(crate) fn all_addresses(self) -> &'static str {
        match self {
            Self::V4 => "0.0.0.0/0",
            Self::V6 => "::/0",
        }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

/// What connects the hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Underlay {
    /// A router. Each cable is a subnet.
    Routed,
    /// A switch for the first cables of all hosts, and another for the second ones. Multicast needs it.
    Switched,
}

/// The plan of a cluster, for [`crate::cluster::Cluster::build`].
///
/// Host `n` (from 1) has the name `h<n>`. Its cable `k` (0 or 1) is the interface `up<k>` of the host and `h<n>-<k>` of
/// the router.
///
/// | | host | router |
/// |---|---|---|
/// | routed | `198.18.<100k+n>.1/24`, `2001:db8:<k>:<n>::1/64` | `.254`, `::fe` |
/// | switched | `198.18.<k>.<n>/24`, `2001:db8:<k>::<n>/64` | `.254`, `::fe` |
/// | with loopback addresses | `192.0.2.<n>/32`, `2001:db8:ffff::<n>/128` | |
///
/// Behind the router is the machine `outside` with `203.0.113.1/24` and `2001:db8:cafe::1/64`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub(crate) hosts: usize,
    pub(crate) cables: usize,
    pub(crate) underlay: Underlay,
    pub(crate) loopback: bool,
    pub(crate) mtu: u32,
    pub(crate) vlan: Option<u16>,
    pub(crate) root: Option<Root>,
}

impl Plan {
    /// Returns a plan with `hosts` hosts. Each has one cable with MTU 1500.
    ///
    /// # Panics
    /// If `hosts` is 0 or more than [`MOST_HOSTS`].
    #[must_use]
    #[track_caller]
    pub fn hosts(hosts: usize) -> Self {
        assert!((1..=MOST_HOSTS).contains(&hosts), "{hosts} hosts: the plan has room for 1 to {MOST_HOSTS}");
        Self { hosts, cables: 1, underlay: Underlay::Routed, loopback: false, mtu: 1500, vlan: None, root: None }
    }

    /// Gives each host two cables. Its default routes use both.
    #[must_use]
    pub fn two_cables(mut self) -> Self {
        self.cables = 2;
        self
    }

    /// Connects the hosts by switches instead of a router. The router is one more machine on them.
    #[must_use]
    pub fn switched(mut self) -> Self {
        self.underlay = Underlay::Switched;
        self
    }

    /// Puts the hosts' tunnel addresses on `lo` instead of a cable. Cannot be combined with [`Plan::switched`].
    #[must_use]
    pub fn loopback(mut self) -> Self {
        self.loopback = true;
        self
    }

    /// Sets the MTU of all cables.
    #[must_use]
    pub fn mtu(mut self, mtu: u32) -> Self {
        self.mtu = mtu;
        self
    }

    /// Puts the underlay in a VLAN. The kernel needs `CONFIG_VLAN_8021Q`. Cannot be combined with [`Plan::switched`].
    #[must_use]
    pub fn vlan(mut self, id: u16) -> Self {
        self.vlan = Some(id);
        self
    }

    /// Gives the hosts another root file system than the machine's.
    #[must_use]
    pub fn root(mut self, root: &Root) -> Self {
        self.root = Some(root.clone());
        self
    }

    /// Returns the number of cables of each host.
    #[must_use]
    pub fn cables(&self) -> usize {
        self.cables
    }

    /// Returns the numbers of the hosts.
    pub(crate) fn numbers(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.hosts
    }

    /// Returns the host's interface that has the address on a cable.
    pub(crate) fn uplink(&self, cable: usize) -> String {
        self.tagged(&format!("eth{cable}"))
    }

    /// Returns the router's interface for a host's cable.
    pub(crate) fn port(&self, host: usize, cable: usize) -> String {
        self.tagged(&plain_port(host, cable))
    }

    fn tagged(&self, device: &str) -> String {
        self.vlan.map_or_else(|| device.to_owned(), |id| format!("{device}.{id}"))
    }

    /// Returns the host's address on a cable, with prefix length.
    pub(crate) fn address(&self, family: Family, host: usize, cable: usize) -> IpNet {
        self.on_cable(family, host, cable, false)
    }

    /// Returns the router's address on a cable, with prefix length.
    pub(crate) fn gateway(&self, family: Family, host: usize, cable: usize) -> IpNet {
        self.on_cable(family, host, cable, true)
    }

    fn on_cable(&self, family: Family, host: usize, cable: usize, router: bool) -> IpNet {
        let (number, switched) = (part(host), self.underlay == Underlay::Switched);
        let subnet = if switched { part(cable) } else { part(100 * cable + host) };
        let station = match (router, switched) {
            (true, _) => 254,
            (false, true) => number,
            (false, false) => 1,
        };
        match family {
            Family::V4 => net(Ipv4Addr::new(198, 18, subnet, station).into(), 24),
            Family::V6 => {
                let subnet = if switched { 0 } else { u16::from(number) };
                let address = Ipv6Addr::new(0x2001, 0xdb8, u16::from(part(cable)), subnet, 0, 0, 0, u16::from(station));
                net(address.into(), 64)
            }
        }
    }

    /// Returns a host's tunnel address: its address on `lo`, or else on its first cable.
    pub(crate) fn vtep(&self, family: Family, host: usize) -> IpAddr {
        match family {
            _ if !self.loopback => self.address(family, host, 0).addr(),
            Family::V4 => Ipv4Addr::new(192, 0, 2, part(host)).into(),
            Family::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, u16::from(part(host))).into(),
        }
    }

    /// Returns the address of the machine behind the router, with prefix length.
    pub(crate) fn outside(family: Family) -> IpNet {
        Self::beyond(family, 1)
    }

    /// Returns the router's address in the subnet of the machine `outside`.
    pub(crate) fn outside_gateway(family: Family) -> IpNet {
        Self::beyond(family, 254)
    }

    fn beyond(family: Family, station: u8) -> IpNet {
        match family {
            Family::V4 => net(Ipv4Addr::new(203, 0, 113, station).into(), 24),
            Family::V6 => net(Ipv6Addr::new(0x2001, 0xdb8, 0xcafe, 0, 0, 0, 0, station.into()).into(), 64),
        }
    }
}

/// Returns the name of the bridge that connects the hosts' cables with this number.
pub(crate) fn switch(cable: usize) -> String {
    format!("lan{cable}")
}

/// Returns the router's end of a cable, without VLAN.
pub(crate) fn plain_port(host: usize, cable: usize) -> String {
    format!("h{host}-{cable}")
}

fn part(number: usize) -> u8 {
    u8::try_from(number).expect("at most 25 hosts with two cables fit")
}

fn net(address: IpAddr, length: u8) -> IpNet {
    IpNet::new(address, length).expect("a prefix length that fits")
}

#[cfg(test)]
mod tests {
    use super::{Family, MOST_HOSTS, Plan};
    use std::collections::BTreeSet;

    #[test]
    fn no_two_machines_have_the_same_address() {
        let plans = [Plan::hosts(MOST_HOSTS).two_cables(), Plan::hosts(MOST_HOSTS).two_cables().loopback()];
        for plan in plans.into_iter().flat_map(|plan| [plan.clone(), plan.switched()]) {
            for family in Family::ALL {
                let mut all = BTreeSet::from([Plan::outside(family).addr()]);
                let mut expected = 1;
                for host in plan.numbers() {
                    for cable in 0..plan.cables {
                        assert!(all.insert(plan.address(family, host, cable).addr()), "{plan:?} {host} {cable}");
                        all.insert(plan.gateway(family, host, cable).addr());
                        expected += 1;
                    }
                    expected += usize::from(plan.loopback);
                    all.insert(plan.vtep(family, host));
                }
                let routers = all.len() - expected;
                assert!([plan.cables, plan.cables * plan.hosts].contains(&routers), "{plan:?}: {routers} routers");
            }
        }
    }

    #[test]
    #[should_panic(expected = "room for 1 to 25")]
    fn more_hosts_than_addresses_are_refused() {
        let _ = Plan::hosts(MOST_HOSTS + 1);
    }
}
