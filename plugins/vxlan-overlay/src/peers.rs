//! Parses the configuration keys that say how this host finds the other hosts of an overlay (its peers). From these
//! keys, it derives the FDB and neighbour entries that the kernel needs to reach the peers' containers.

use std::collections::HashSet;
use std::net::IpAddr;

use cni_protocol::json::Node;
use cni_protocol::{Error, Request};
use model::keys::vxlan_overlay as keys;
use model::{ControlPlane, FdbEntry, Flood, Mac, Neighbour};

/// How this host finds out on which other host a container is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Peers {
    /// A frame with an unknown destination MAC is copied to each of these hosts (head-end replication). The kernel
    /// learns from the replies which host has that MAC.
    Flood(Vec<IpAddr>),
    /// A frame with an unknown destination MAC is sent to this multicast group. The kernel learns from the replies
    /// which host has that MAC.
    Group(IpAddr),
    /// The configuration lists all containers. Nothing is flooded or learned, and the bridge answers ARP and neighbour
    /// discovery itself.
    Static {
        /// Each container's MAC address, with its host's tunnel address.
        fdb: Vec<(Mac, IpAddr)>,
        /// The IP and MAC addresses of the containers.
        neighbours: Vec<Neighbour>,
    },
    /// A daemon writes the FDB and neighbour entries for containers on other hosts. The bridge answers ARP and
    /// neighbour discovery from these entries. Other broadcasts and multicasts go to all hosts.
    ControlPlane(ControlPlane),
}

impl Peers {
    /// Parses how the hosts find each other. The configuration may use only one of four methods:
    ///
    /// - `controlPlane`. If no method is given, the default is the control plane `overlay-agent`.
    /// - `peers`. An empty list is ignored if another method is given.
    /// - `group`.
    /// - `fdb`, together with `neighbours`.
    pub(crate) fn parse(request: &Request) -> Result<Self, Error> {
        let conf = request.conf();
        let control_plane = parse_control_plane(&conf)?;
        let group = keys::GROUP.get(&conf)?;
        let fdb = parse_fdb(&conf)?;
        let peers = keys::PEERS.read(&conf)?;
        let hosts = peers.iter().map(|peer| check_vtep(peer, peer.as_ip()?)).collect::<Result<Vec<_>, _>>()?;
        let neighbours = parse_neighbours(&conf, &fdb)?;

        let is_static = is_set(&conf, keys::FDB.name) || is_set(&conf, keys::NEIGHBOURS.name);
        let exclusive_keys = [
            (keys::CONTROL_PLANE.name, control_plane.is_some()),
            (keys::GROUP.name, group.is_some()),
            (keys::PEERS.name, !hosts.is_empty()),
            (keys::FDB.name, is_static),
        ];
        let given_keys: Vec<&str> =
            exclusive_keys.into_iter().filter(|(_, is_given)| *is_given).map(|(key, _)| key).collect();
        if let [first, second, ..] = given_keys[..] {
            return Err(conf
                .key_error(first, format!("cannot be used together with {second}"))
                .with_details("the two keys are alternative ways to find the other hosts; remove one of them"));
        }

        match (group, control_plane) {
            (Some(group), _) if !group.is_multicast() => {
                Err(conf.invalid_value(keys::GROUP.name, "expected a multicast address (224.0.0.0/4 or ff00::/8)"))
            }
            (Some(group), _) => Ok(Self::Group(group)),
            (None, Some(daemon)) => Ok(Self::ControlPlane(daemon)),
            (None, None) if is_static => Ok(Self::Static { fdb, neighbours }),
            (None, None) if is_set(&conf, keys::PEERS.name) => Ok(Self::Flood(hosts)),
            (None, None) => Ok(Self::ControlPlane(ControlPlane::OverlayAgent)),
        }
    }

    /// Returns the configured destinations of VXLAN packets: the other hosts' addresses, or the multicast group. If a
    /// control plane finds the hosts, the configuration has no such addresses, and the list is empty.
    pub(crate) fn hosts(&self) -> Vec<IpAddr> {
        match self {
            Self::Flood(hosts) => hosts.clone(),
            Self::Group(group) => vec![*group],
            Self::Static { fdb, .. } => fdb.iter().map(|(_, vtep)| *vtep).collect(),
            Self::ControlPlane(_) => Vec::new(),
        }
    }

    pub(crate) const fn group(&self) -> Option<IpAddr> {
        if let Self::Group(group) = self { Some(*group) } else { None }
    }

    /// Returns whether the kernel learns from received frames which MAC address is on which host.
    pub(crate) const fn learns(&self) -> bool {
        matches!(self, Self::Flood(_) | Self::Group(_))
    }

    /// Returns the kinds of frames that the bridge floods to the VXLAN device, and so to the other hosts.
    pub(crate) const fn flood(&self) -> Flood {
        match self {
            Self::Flood(_) | Self::Group(_) => Flood::All,
            Self::ControlPlane(_) => Flood::Multicast,
            Self::Static { .. } => Flood::Nothing,
        }
    }

    pub(crate) const fn control_plane(&self) -> Option<ControlPlane> {
        if let Self::ControlPlane(daemon) = self { Some(*daemon) } else { None }
    }

    /// Removes this host and its containers from the configured peers. The configuration may list them, because all
    /// hosts can share one file.
    ///
    /// `is_local` says whether an address belongs to this host.
    pub(crate) fn remove_this_host(&mut self, is_local: impl Fn(IpAddr) -> bool) {
        match self {
            Self::Flood(hosts) => hosts.retain(|host| !is_local(*host)),
            Self::Group(_) | Self::ControlPlane(_) => {}
            Self::Static { fdb, neighbours } => {
                fdb.retain(|(_, vtep)| !is_local(*vtep));
                let remote: HashSet<Mac> = fdb.iter().map(|(mac, _)| *mac).collect();
                neighbours.retain(|neighbour| remote.contains(&neighbour.mac));
            }
        }
    }

    /// Returns the forwarding entries for the VXLAN device.
    ///
    /// Each container in the configuration key `fdb` needs two entries. The bridge's entry forwards frames for the
    /// container to the VXLAN device. The VXLAN device's entry has the address of the container's host.
    pub(crate) fn fdb(&self) -> Vec<FdbEntry> {
        match self {
            Self::Flood(hosts) => hosts.iter().map(|host| FdbEntry::flood_to(*host)).collect(),
            Self::Group(_) | Self::ControlPlane(_) => Vec::new(),
            Self::Static { fdb, .. } => fdb
                .iter()
                // The entry without a `vtep` is the bridge's.
                .flat_map(|(mac, vtep)| [Some(*vtep), None].map(|vtep| FdbEntry { mac: *mac, vtep }))
                .collect(),
        }
    }

    /// Returns the neighbour entries of the bridge, from which it answers ARP and neighbour discovery.
    pub(crate) fn neighbours(&self) -> Vec<Neighbour> {
        if let Self::Static { neighbours, .. } = self { neighbours.clone() } else { Vec::new() }
    }
}

/// Returns whether a key has a value other than `null`.
pub(crate) fn is_set(conf: &Node<'_>, key: &str) -> bool {
    conf.get(key).is_ok_and(|value| value.is_some_and(|value| !value.is_null()))
}

/// Checks that `address` can be another host's tunnel address. `node` is the JSON value that contains the address, and
/// is used for the error message.
fn check_vtep(node: &Node<'_>, address: IpAddr) -> Result<IpAddr, Error> {
    if address.is_multicast() || address.is_unspecified() || address.is_loopback() {
        return Err(node.invalid("expected the address of another host"));
    }
    Ok(address)
}

fn parse_mac(node: &Node<'_>) -> Result<Mac, Error> {
    match node.required_text("mac")?.parse::<Mac>() {
        Ok(mac) if mac.is_assignable() => Ok(mac),
        Ok(_) => Err(node.invalid_value("mac", "expected a unicast MAC address that is not all zeros")),
        Err(error) => Err(node.invalid_value("mac", error)),
    }
}

fn required_ip(node: &Node<'_>, key: &str) -> Result<IpAddr, Error> {
    node.ip(key)?.ok_or_else(|| node.missing(key, "expected an IP address"))
}

fn parse_control_plane(conf: &Node<'_>) -> Result<Option<ControlPlane>, Error> {
    match keys::CONTROL_PLANE.get(conf)? {
        None => Ok(None),
        Some("overlay-agent") => Ok(Some(ControlPlane::OverlayAgent)),
        Some("evpn") => Ok(Some(ControlPlane::Evpn)),
        Some(_) => Err(conf.invalid_value(keys::CONTROL_PLANE.name, "expected overlay-agent or evpn")),
    }
}

/// Parses the key `fdb`: each container's MAC address, with its host's tunnel address.
fn parse_fdb(conf: &Node<'_>) -> Result<Vec<(Mac, IpAddr)>, Error> {
    let mut fdb: Vec<(Mac, IpAddr)> = Vec::new();
    for entry in keys::FDB.read(conf)? {
        let mac = parse_mac(&entry)?;
        let vtep = check_vtep(&entry, required_ip(&entry, "vtep")?)?;
        if fdb.iter().any(|(other_mac, other_vtep)| *other_mac == mac && *other_vtep != vtep) {
            return Err(entry
                .key_error("mac", format!("fdb lists {mac} twice, with different vtep addresses; remove one entry")));
        }
        fdb.push((mac, vtep));
    }
    Ok(fdb)
}

/// Parses the key `neighbours`: the containers' IP and MAC addresses. Each MAC address must also be in `fdb`.
fn parse_neighbours(conf: &Node<'_>, fdb: &[(Mac, IpAddr)]) -> Result<Vec<Neighbour>, Error> {
    let macs: HashSet<Mac> = fdb.iter().map(|(mac, _)| *mac).collect();
    let mut neighbours = Vec::new();
    for entry in keys::NEIGHBOURS.read(conf)? {
        let neighbour = Neighbour { ip: required_ip(&entry, "ip")?, mac: parse_mac(&entry)? };
        if !macs.contains(&neighbour.mac) {
            let mac = neighbour.mac;
            let what = format!("fdb has no entry for {mac}; add one that says which host has this MAC address");
            return Err(entry.key_error("mac", what));
        }
        neighbours.push(neighbour);
    }
    Ok(neighbours)
}
