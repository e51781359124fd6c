//! Creates, configures and repairs this host's WireGuard device, which carries the VXLAN packets of encrypted overlays.
//!
//! The device has an IPv6 address for use inside the tunnels, and the other hosts are its peers.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};

use ipnet::{IpNet, Ipv6Net};
use linux::Linux;
use model::errno::{EEXIST, EOPNOTSUPP};
use model::{
    Address, Change, ENCRYPTED_UNDERLAY as NAME, Family, Kernel as _, KernelError, KernelFeature, Link, LinkKind,
    LinkName, LinkSpec, Netns, Route, RoutingRule,
};
use wireguard::{Peer, PeerChange, PublicKey, WireGuard};

use crate::host::is_wireguard_address;

/// The bytes that WireGuard adds to each packet: an IPv6 header, a UDP header, and WireGuard's header and tag.
const OVERHEAD: u32 = 40 + 8 + 32;
/// The smallest MTU with which a link can have IPv6 addresses.
const MIN_MTU: u32 = 1280;
/// The metric of the route that the kernel adds for the subnet of an IPv6 address (`IP6_RT_PRIO_ADDRCONF`).
const PREFIX_METRIC: u32 = 256;

/// A handle for configuring this host's WireGuard device.
pub(super) struct Device {
    linux: Linux,
    wireguard: WireGuard,
    /// This host's address inside the tunnels.
    address: IpNet,
    /// The underlay address and UDP port at which other hosts reach the device.
    pub(super) endpoint: SocketAddr,
}

impl Device {
    /// Opens the netlink sockets, and creates the WireGuard device if it does not exist.
    pub(super) fn open(address: Ipv6Addr, endpoint: SocketAddr) -> Result<Self, KernelError> {
        let mut linux = Linux::open(None)?;
        create_if_missing(&mut linux)?;
        let address = IpNet::V6(Ipv6Net::new_assert(address, 64));
        Ok(Self { linux, wireguard: WireGuard::open()?, address, endpoint })
    }

    /// Restores whatever other programs have deleted or changed: the device itself, and its key, port, routing rules,
    /// MTU, address and route. If the device has no key, for example because it had to be recreated, a new key is
    /// generated.
    ///
    /// Returns the device's public key and its current peers.
    pub(super) fn restore(&mut self) -> Result<(PublicKey, BTreeMap<PublicKey, Peer>), KernelError> {
        create_if_missing(&mut self.linux)?;
        let mut settings = self.wireguard.read(NAME)?;
        if settings.public_key.is_none() || settings.port != self.endpoint.port() {
            let new_key = settings.public_key.is_none().then(rand::random);
            self.wireguard.configure(NAME, new_key, self.endpoint.port())?;
            settings = self.wireguard.read(NAME)?;
        }
        let Some(public_key) = settings.public_key else {
            return Err(KernelError::other(format!("set the key of {NAME}"), "the kernel has not stored it"));
        };

        let name = LinkName::Name(NAME.to_owned());
        let link = self.linux.link(Netns::Host, &name)?.unwrap_or_default();
        // These routing rules let a packet enter a WireGuard tunnel only if this host has sent it, or if it has arrived
        // through another tunnel. Without them, a container or a machine on the LAN could route forged VXLAN packets
        // through this host. The receiver would trust these packets, because they arrive through WireGuard.
        let rules = RoutingRule::of_tunnels(NAME, self.address.trunc());
        let mut changes: Vec<Change> = rules.into_iter().map(Change::AddRule).collect();
        if let Some(mtu) = self.mtu()?
            && mtu != link.mtu
        {
            changes.push(Change::Mtu(name.clone(), mtu));
        }
        if !link.up {
            changes.push(Change::Up(name.clone(), true));
        }

        let addresses = self.linux.addresses(Netns::Host, link.index)?;
        // This host's address inside the tunnels is derived from its host id. If the id has changed, the device may
        // still have an old address.
        let old = addresses.iter().filter(|net| **net != self.address && is_wireguard_address(net.addr()));
        changes.extend(old.map(|net| Change::DeleteAddress(name.clone(), Address::without_dad(*net))));
        if !addresses.contains(&self.address) {
            self.enable_ipv6()?;
            changes.push(Change::AddAddress(name, Address::without_dad(self.address)));
        }
        // The kernel adds the subnet's route together with the address. Add the same route here, in case another
        // program has deleted it.
        let route = Route { link: link.index, priority: PREFIX_METRIC, ..Route::new(self.address.trunc(), None) };
        changes.push(Change::AddRoute(route));

        // Ignore EEXIST: the rules and the route are added without checking whether they exist.
        let answers = self.linux.apply(Netns::Host, &changes).into_iter();
        answers.filter(|answer| !matches!(answer, Err(error) if error.errno == EEXIST)).collect::<Result<(), _>>()?;
        Ok((public_key, settings.peers))
    }

    /// Returns the MTU for the WireGuard device: the underlay interface's MTU minus WireGuard's headers, or `None` if
    /// the host has no underlay interface at the moment.
    fn mtu(&mut self) -> Result<Option<u32>, KernelError> {
        let addresses = self.linux.all_addresses(Netns::Host)?;
        let index = addresses.iter().find(|(_, net)| net.addr() == self.endpoint.ip()).map(|(index, _)| *index);
        let mut link = match index {
            Some(index) => self.linux.link(Netns::Host, &LinkName::Index(index))?,
            None => None,
        };
        // A host with several uplinks may have its address on lo. Packets do not leave by lo, so use the default
        // route's link.
        if link.as_ref().is_none_or(|link| link.name == "lo") {
            link = self.linux.default_link(Netns::Host)?;
        }
        Ok(link.map(|Link { mtu, .. }| mtu.saturating_sub(OVERHEAD).max(MIN_MTU)))
    }

    /// Enables IPv6 on the device. IPv6 is off at first if the host sets `net.ipv6.conf.default.disable_ipv6`.
    fn enable_ipv6(&mut self) -> Result<(), KernelError> {
        let key = format!("net/ipv6/conf/{NAME}/disable_ipv6");
        match self.linux.sysctl(Netns::Host, &key)?.as_deref() {
            Some("1") => self.linux.set_sysctl(Netns::Host, &key, "0"),
            _ => Ok(()),
        }
    }

    /// Sends a packet to each peer that has a keepalive, so that the peer learns this host's current address. Switching
    /// the keepalive off (0 seconds) and on triggers the packet.
    pub(super) fn send_keepalives(&mut self, peers: &BTreeMap<PublicKey, Peer>) -> Result<(), KernelError> {
        let keepalives: Vec<(PublicKey, u16)> = peers.iter().map(|(key, peer)| (*key, peer.keepalive)).collect();
        self.set_keepalive(keepalives.iter().map(|(key, _)| (*key, 0)))?;
        self.set_keepalive(keepalives)
    }

    /// Applies `changes` to the WireGuard peers, whose current settings are in `peers`. If a peer's endpoint changes,
    /// its keepalive is switched off and on, which makes the kernel send a packet to the new endpoint at once.
    pub(super) fn change_peers(
        &mut self,
        mut changes: Vec<(PublicKey, PeerChange)>,
        peers: &BTreeMap<PublicKey, Peer>,
    ) -> Result<(), KernelError> {
        let mut paused = Vec::new();
        for (key, change) in changes.iter_mut().filter(|(_, change)| change.endpoint.is_some()) {
            if let Some(peer) = peers.get(key) {
                change.keepalive.get_or_insert(peer.keepalive);
                paused.push((*key, 0));
            }
        }
        self.set_keepalive(paused)?;
        self.wireguard.change_peers(NAME, &changes)
    }

    /// Sets the persistent keepalive interval of each given peer, in seconds. 0 switches the keepalive off.
    fn set_keepalive(&mut self, peers: impl IntoIterator<Item = (PublicKey, u16)>) -> Result<(), KernelError> {
        let change = |seconds| PeerChange { keepalive: Some(seconds), ..PeerChange::default() };
        let changes: Vec<_> = peers.into_iter().map(|(key, seconds)| (key, change(seconds))).collect();
        self.wireguard.change_peers(NAME, &changes)
    }

    /// Lets this host relay packets between hosts behind NAT, by enabling IPv6 forwarding.
    pub(super) fn enable_forwarding(&mut self) -> Result<(), KernelError> {
        lifecycle::block_routing(&mut self.linux, Family::V6)
            .and_then(|()| lifecycle::enable_forwarding(&mut self.linux, Family::V6))
            .map_err(|error| KernelError::other("forward packets between hosts behind NAT", error.to_string()))
    }
}

fn create_if_missing(linux: &mut Linux) -> Result<(), KernelError> {
    match linux.create(&LinkSpec::new(NAME, LinkKind::Other("wireguard".to_owned()))) {
        Err(error) if error.errno == EOPNOTSUPP => {
            Err(KernelError::other("encrypt networks", format!("the kernel lacks {}", KernelFeature::Wireguard)))
        }
        Err(error) if error.errno != EEXIST => Err(error),
        _ => Ok(()),
    }
}
