//! Reads and writes the settings of a WireGuard device by generic netlink (`linux/wireguard.h`).

#![forbid(unsafe_code)]

mod key;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use model::KernelError;
use netlink::{Attributes, Batch, Message, Netlink, Refusal, flags, read_ip, read_u16, refused};

pub use key::{KEY_SIZE, PublicKey};

/// The message type of the generic netlink controller, which resolves family names to IDs (`GENL_ID_CTRL`).
const CONTROLLER: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
/// Length of `struct genlmsghdr`.
const HEADER_LENGTH: usize = 4;

const WG_GENL_VERSION: u8 = 1;
const WG_CMD_GET_DEVICE: u8 = 0;
const WG_CMD_SET_DEVICE: u8 = 1;
const WGDEVICE_A_IFNAME: u16 = 2;
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;
const WGDEVICE_A_PUBLIC_KEY: u16 = 4;
const WGDEVICE_A_LISTEN_PORT: u16 = 6;
const WGDEVICE_A_PEERS: u16 = 8;
const WGPEER_F_REMOVE_ME: u32 = 1;
const WGPEER_F_REPLACE_ALLOWEDIPS: u32 = 2;
const WGPEER_A_PUBLIC_KEY: u16 = 1;
const WGPEER_A_PRESHARED_KEY: u16 = 2;
const WGPEER_A_FLAGS: u16 = 3;
const WGPEER_A_ENDPOINT: u16 = 4;
const WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL: u16 = 5;
const WGPEER_A_LAST_HANDSHAKE_TIME: u16 = 6;
const WGPEER_A_ALLOWEDIPS: u16 = 9;
const WGALLOWEDIP_A_FAMILY: u16 = 1;
const WGALLOWEDIP_A_IPADDR: u16 = 2;
const WGALLOWEDIP_A_CIDR_MASK: u16 = 3;
/// The attribute type of each entry in a list of peers or allowed IPs.
const LIST_ENTRY: u16 = 0;

/// The kernel's number for IPv4. It is a `u16`, like the address family in `struct sockaddr` and in an allowed IP.
const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;

/// How many peers are written with one message. A nested attribute is limited to 64 KiB.
const PEERS_PER_MESSAGE: usize = 100;

/// A generic netlink socket for configuring WireGuard devices.
pub struct WireGuard {
    socket: Netlink,
    family: u16,
}

/// The settings of a WireGuard device.
pub struct Settings {
    /// The device's public key. `None` if the device has no private key yet.
    pub public_key: Option<PublicKey>,
    /// The UDP port on which the device listens. With 0, the kernel chooses a port.
    pub port: u16,
    /// The peers, by their public keys.
    pub peers: BTreeMap<PublicKey, Peer>,
}

/// A peer of a WireGuard device.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// The preshared key, or all zeros if the peer has none.
    pub preshared_key: [u8; KEY_SIZE],
    /// The peer's UDP address: the source of its last packet, or the configured address.
    pub endpoint: Option<SocketAddr>,
    /// The persistent keepalive interval in seconds. 0 disables keepalives.
    pub keepalive: u16,
    /// The addresses that are reached through the peer (`allowed-ips`).
    pub addresses: BTreeSet<IpNet>,
    /// Time since the last handshake. `None` before the first handshake.
    pub handshake: Option<Duration>,
}

/// A change of a peer. Fields that are `None` are left unchanged.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PeerChange {
    /// Deletes the peer.
    pub remove: bool,
    /// See [`Peer::preshared_key`].
    pub preshared_key: Option<[u8; KEY_SIZE]>,
    /// See [`Peer::endpoint`].
    pub endpoint: Option<SocketAddr>,
    /// See [`Peer::keepalive`].
    pub keepalive: Option<u16>,
    /// See [`Peer::addresses`].
    pub addresses: Option<BTreeSet<IpNet>>,
}

impl WireGuard {
    /// Opens the socket, and looks up WireGuard's netlink family. The family exists once the kernel module is loaded.
    /// Creating a WireGuard device loads the module.
    pub fn open() -> Result<Self, KernelError> {
        const WHAT: &str = "ask the kernel for WireGuard";
        let failed = |error: io::Error| KernelError::io(WHAT, &error);
        let mut socket = Netlink::open(netlink::GENERIC).map_err(failed)?;
        let mut batch = socket.batch();
        // The array is `struct genlmsghdr`: command, version and two reserved bytes.
        batch.message(CONTROLLER, 0, &[CTRL_CMD_GETFAMILY, 1, 0, 0]);
        batch.text(CTRL_ATTR_FAMILY_NAME, "wireguard");

        let family = |message: &Message<'_>| message.attributes(HEADER_LENGTH).find(CTRL_ATTR_FAMILY_ID).map(read_u16);
        match socket.ask(&batch, family).map_err(failed)? {
            Ok(Some(family)) => Ok(Self { socket, family }),
            Ok(None) => Err(KernelError::other(
                WHAT,
                "the reply has no netlink family ID; report this as a bug, with the kernel's version",
            )),
            Err(refusal) => Err(refused(WHAT, refusal)),
        }
    }

    /// Reads the settings of a device and its peers.
    pub fn read(&mut self, device: &str) -> Result<Settings, KernelError> {
        let Self { socket, family } = self;
        let request = |batch: &mut Batch| {
            batch.list(*family, &[WG_CMD_GET_DEVICE, WG_GENL_VERSION, 0, 0]);
            batch.text(WGDEVICE_A_IFNAME, device);
        };

        let mut settings = Settings { public_key: None, port: 0, peers: BTreeMap::new() };
        let parts = socket.dump(request, |parts: &mut Vec<Settings>, message| parts.push(parse_settings(&message)));
        for part in parts.map_err(|refusal| refused(format!("read the peers of {device}"), refusal))? {
            // Only the dump's first message has the device's key and port. The others yield `None` and 0.
            settings.public_key = settings.public_key.or(part.public_key);
            settings.port = settings.port.max(part.port);
            // A peer with many addresses is continued in the next message.
            for (key, peer) in part.peers {
                settings.peers.entry(key).or_insert_with(|| peer.clone()).addresses.extend(peer.addresses);
            }
        }
        Ok(settings)
    }

    /// Sets the private key and the UDP port of a device. With `None`, the device keeps its current key.
    pub fn configure(
        &mut self,
        device: &str,
        private_key: Option<[u8; KEY_SIZE]>,
        port: u16,
    ) -> Result<(), KernelError> {
        self.write(device, &format!("set the UDP port of {device} to {port}"), |batch| {
            if let Some(key) = private_key {
                batch.attribute(WGDEVICE_A_PRIVATE_KEY, &key);
            }
            batch.attribute(WGDEVICE_A_LISTEN_PORT, &port.to_ne_bytes());
        })
    }

    /// Adds, updates or removes peers of a device.
    pub fn change_peers(&mut self, device: &str, changes: &[(PublicKey, PeerChange)]) -> Result<(), KernelError> {
        for chunk in changes.chunks(PEERS_PER_MESSAGE) {
            self.write(device, &format!("change the peers of {device}"), |batch| {
                batch.nest(WGDEVICE_A_PEERS, |peers| {
                    chunk.iter().for_each(|(key, change)| peers.nest(LIST_ENTRY, |peer| change.write(key, peer)));
                });
            })?;
        }
        Ok(())
    }

    fn write(&mut self, device: &str, what: &str, fill: impl FnOnce(&mut Batch)) -> Result<(), KernelError> {
        let mut batch = self.socket.batch();
        batch.message(self.family, flags::ACK, &[WG_CMD_SET_DEVICE, WG_GENL_VERSION, 0, 0]);
        batch.text(WGDEVICE_A_IFNAME, device);
        fill(&mut batch);
        let replies = self.socket.exchange(&batch, |_| {}).map_err(|error| KernelError::io(what, &error))?;
        replies.into_iter().collect::<Result<(), Refusal>>().map_err(|refusal| refused(what, refusal))
    }
}

impl PeerChange {
    fn write(&self, key: &PublicKey, peer: &mut Batch) {
        peer.attribute(WGPEER_A_PUBLIC_KEY, &key.0);
        if self.remove {
            return peer.u32(WGPEER_A_FLAGS, WGPEER_F_REMOVE_ME);
        }
        if let Some(key) = &self.preshared_key {
            peer.attribute(WGPEER_A_PRESHARED_KEY, key);
        }
        if let Some(endpoint) = self.endpoint {
            peer.attribute(WGPEER_A_ENDPOINT, &encode_endpoint(endpoint));
        }
        if let Some(seconds) = self.keepalive {
            peer.attribute(WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL, &seconds.to_ne_bytes());
        }
        if let Some(addresses) = &self.addresses {
            peer.u32(WGPEER_A_FLAGS, WGPEER_F_REPLACE_ALLOWEDIPS);
            peer.nest(WGPEER_A_ALLOWEDIPS, |list| {
                for address in addresses {
                    list.nest(LIST_ENTRY, |entry| {
                        let family = if address.addr().is_ipv6() { AF_INET6 } else { AF_INET };
                        entry.attribute(WGALLOWEDIP_A_FAMILY, &family.to_ne_bytes());
                        entry.ip(WGALLOWEDIP_A_IPADDR, address.addr());
                        entry.u8(WGALLOWEDIP_A_CIDR_MASK, address.prefix_len());
                    });
                }
            });
        }
    }
}

fn parse_settings(message: &Message<'_>) -> Settings {
    let attributes = message.attributes(HEADER_LENGTH);
    let peers = Attributes::inside(attributes.find(WGDEVICE_A_PEERS).unwrap_or_default());
    Settings {
        public_key: parse_key(attributes, WGDEVICE_A_PUBLIC_KEY).map(PublicKey),
        port: attributes.find(WGDEVICE_A_LISTEN_PORT).map_or(0, read_u16),
        peers: peers.filter_map(|(_, peer)| parse_peer(Attributes::inside(peer))).collect(),
    }
}

fn parse_peer(attributes: Attributes<'_>) -> Option<(PublicKey, Peer)> {
    let allowed = Attributes::inside(attributes.find(WGPEER_A_ALLOWEDIPS).unwrap_or_default());
    let peer = Peer {
        preshared_key: parse_key(attributes, WGPEER_A_PRESHARED_KEY).unwrap_or_default(),
        endpoint: attributes.find(WGPEER_A_ENDPOINT).and_then(parse_endpoint),
        keepalive: attributes.find(WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL).map_or(0, read_u16),
        addresses: allowed.filter_map(|(_, entry)| parse_allowed_ip(Attributes::inside(entry))).collect(),
        handshake: attributes.find(WGPEER_A_LAST_HANDSHAKE_TIME).and_then(time_since),
    };
    Some((PublicKey(parse_key(attributes, WGPEER_A_PUBLIC_KEY)?), peer))
}

fn parse_allowed_ip(entry: Attributes<'_>) -> Option<IpNet> {
    let address = read_ip(entry.find(WGALLOWEDIP_A_IPADDR)?)?;
    IpNet::new(address, *entry.find(WGALLOWEDIP_A_CIDR_MASK)?.first()?).ok()
}

fn parse_key(attributes: Attributes<'_>, kind: u16) -> Option<[u8; KEY_SIZE]> {
    attributes.find(kind)?.try_into().ok()
}

/// Returns the time that has passed since a `struct __kernel_timespec`. `None` if the timestamp is 0.
fn time_since(time: &[u8]) -> Option<Duration> {
    let seconds = u64::from_ne_bytes(time.get(..8)?.try_into().ok()?);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    (seconds != 0).then(|| Duration::from_secs(now.saturating_sub(seconds)))
}

/// Encodes an address as `struct sockaddr_in` or `struct sockaddr_in6`.
fn encode_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let port = endpoint.port().to_be_bytes();
    match endpoint.ip() {
        IpAddr::V4(ip) => [&AF_INET.to_ne_bytes()[..], &port, &ip.octets(), &[0; 8]].concat(),
        IpAddr::V6(ip) => [&AF_INET6.to_ne_bytes()[..], &port, &[0; 4], &ip.octets(), &[0; 4]].concat(),
    }
}

fn parse_endpoint(address: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(address.get(2..4)?.try_into().ok()?);
    let ip = if read_u16(address) == AF_INET { address.get(4..8)? } else { address.get(8..24)? };
    Some(SocketAddr::new(read_ip(ip)?, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_encoded_as_socket_addresses() {
        for text in ["192.0.2.7:4795", "[2001:db8::7]:4795"] {
            let endpoint: SocketAddr = text.parse().unwrap();
            let encoded = encode_endpoint(endpoint);
            assert_eq!(encoded.len(), if endpoint.is_ipv4() { 16 } else { 28 });
            assert_eq!(parse_endpoint(&encoded), Some(endpoint));
        }
        assert_eq!(parse_endpoint(&[2, 0, 1]), None);
    }
}
