//! The names and addresses of the simulated hosts, networks and containers.
//!
//! An address in a network consists of 10 (8 bits), the VNI (3 bits), the host (9 bits) and the container (12 bits).

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use model::Mac;
use sha2::{Digest, Sha256};

use crate::networks::Vni;

/// Returns the underlay address with which the host with the index `host` starts.
pub(in crate::agent) fn address(host: usize) -> IpAddr {
    Ipv4Addr::from_bits(Ipv4Addr::new(192, 0, 2, 1).to_bits() + host as u32).into()
}

pub(in crate::agent) fn network_name(vni: Vni) -> String {
    format!("network{vni}")
}

pub(in crate::agent) fn subnet(vni: Vni) -> IpNet {
    gateway(vni, 0).trunc()
}

/// Returns a host's gateway address, with the prefix length of the network's subnet.
pub(in crate::agent) fn gateway(vni: Vni, host: usize) -> IpNet {
    IpNet::new(network_address(vni, host, 1), 11).unwrap()
}

pub(in crate::agent) fn container_address(vni: Vni, host: usize, number: u16) -> IpAddr {
    network_address(vni, host, number + 2)
}

fn network_address(vni: Vni, host: usize, last_bits: u16) -> IpAddr {
    assert!(vni < 1 << 3 && host < 1 << 9 && last_bits < 1 << 12);
    Ipv4Addr::from_bits(10 << 24 | vni << 21 | (host as u32) << 12 | u32::from(last_bits)).into()
}

pub(super) fn octets(ip: IpAddr) -> [u8; 4] {
    let IpAddr::V4(ip) = ip else { panic!("{ip} is no IPv4 address") };
    ip.octets()
}

pub(in crate::agent) fn mac_of(ip: IpAddr) -> Mac {
    let [a, b, c, d] = octets(ip);
    Mac([2, 0x42, a, b, c, d])
}

pub(super) fn gateway_mac(host: usize) -> Mac {
    Mac::of_gateway(host as u32)
}

/// Returns the id of the container with an address. Like a real id, it cannot be compressed.
pub(in crate::agent) fn container_id(ip: IpAddr) -> String {
    let hash: [u8; 32] = Sha256::digest(octets(ip)).into();
    let halves = hash.chunks(16).map(|half| u128::from_be_bytes(half.try_into().unwrap()));
    halves.map(|half| format!("{half:032x}")).collect()
}
