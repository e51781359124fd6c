//! Keeps overlays working when the host's IP address changes, for example with a new DHCP lease.
//!
//! A VXLAN device sends its packets from one of the host's addresses, the *tunnel address* (VTEP).

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use model::{KernelError, Link, Vxlan};
use system::log;

use super::OverlayTables;
use super::overlay::control_plane_overlay;
use crate::host::is_wireguard_address;

/// Which addresses a tunnel may get.
pub(crate) enum TunnelOptions {
    Fixed,
    /// The tunnel reaches the other hosts only from this address.
    Required(IpAddr),
    /// A lost address is replaced by the agent's address, if that is given, or by another address of the interface.
    Replaceable {
        interface: Option<String>,
        agent_address: Option<IpAddr>,
    },
}

/// Switches VXLAN devices to another tunnel address when the host's addresses change, and remembers the original
/// addresses.
#[derive(Debug, Default)]
pub(crate) struct TunnelAddresses {
    /// The source address that each VXLAN device had before the agent first changed it, by link index.
    originals: BTreeMap<u32, IpAddr>,
}

impl TunnelAddresses {
    /// Makes the overlays' VXLAN devices send from addresses that the host has. `describe` is called with each device's
    /// settings. An address that the network's configuration sets (`LocalSource::Fixed`) is never changed.
    pub(crate) fn update(
        &mut self,
        kernel: &mut OverlayTables,
        describe: impl Fn(&Vxlan) -> TunnelOptions,
    ) -> Result<(), KernelError> {
        let links = kernel.host.links()?;
        let overlays: Vec<(&Link, Vxlan)> = links.iter().filter_map(control_plane_overlay).collect();
        self.originals.retain(|index, original| {
            overlays.iter().any(|(device, vxlan)| device.index == *index && vxlan.local != *original)
        });
        if overlays.is_empty() {
            return Ok(());
        }

        let addresses = kernel.host.addresses()?;
        for (device, vxlan) in overlays {
            let chosen = match describe(&vxlan) {
                TunnelOptions::Fixed => None,
                TunnelOptions::Required(address) => {
                    self.originals.insert(device.index, address);
                    Some(address)
                }
                TunnelOptions::Replaceable { interface, agent_address } => {
                    let named = links.iter().find(|link| Some(&link.name) == interface.as_ref());
                    let underlay =
                        if vxlan.underlay == 0 { named.map_or(0, |link| link.index) } else { vxlan.underlay };
                    let original = self.originals.get(&device.index).copied();
                    choose(&Vxlan { underlay, ..vxlan }, original, agent_address, &addresses)
                }
            };

            if let Some(address) = chosen.filter(|address| *address != vxlan.local) {
                log::info(format!("{}: the tunnel address has changed from {} to {address}", device.name, vxlan.local));
                self.originals.entry(device.index).or_insert(vxlan.local);
                if let Err(error) = kernel.host.set_tunnel_address(device.index, address) {
                    log::warn(format!("{error}"));
                }
            }
        }
        Ok(())
    }
}

/// Chooses the source address for a VXLAN device from the host's `addresses`. Returns `None` if none is usable.
///
/// The result is the first of these addresses that the host has:
/// 1. `original`: the address that the device had before the agent switched it to a substitute, if that has happened.
/// 2. The device's current address.
/// 3. `agent_address`.
/// 4. An address of the interface `vxlan.underlay`.
fn choose(
    vxlan: &Vxlan,
    original: Option<IpAddr>,
    agent_address: Option<IpAddr>,
    addresses: &[(u32, IpNet)],
) -> Option<IpAddr> {
    let is_present = |address: &IpAddr| addresses.iter().any(|(_, net)| net.addr() == *address);
    if let Some(address) = original.into_iter().chain([vxlan.local]).find(is_present) {
        return Some(address);
    }

    let of_interface = addresses.iter().filter(|(link, _)| *link == vxlan.underlay);
    let mut replacements = agent_address.into_iter().filter(is_present).chain(of_interface.map(|(_, net)| net.addr()));
    replacements.find(|address| {
        let is_link_local = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        // Replace a WireGuard address only with another WireGuard address. With any other source address, an encrypted
        // network would send its packets in clear text.
        let has_same_protection = is_wireguard_address(*address) == is_wireguard_address(vxlan.local);
        address.is_ipv4() == vxlan.local.is_ipv4() && has_same_protection && !is_link_local
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLIC: &str = "198.51.100.2";
    const PRIVATE: &str = "192.0.2.2";

    fn chosen(local: &str, underlay: u32, original: Option<&str>, addresses: &[(u32, &str)]) -> Option<String> {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let vxlan = Vxlan { vni: 94, port: 4789, local: ip(local), group: None, underlay, learning: false };
        let addresses: Vec<_> = addresses.iter().map(|(link, address)| (*link, ip(address).into())).collect();
        let agent_address = if underlay == 0 { Some(ip(PUBLIC)) } else { None };
        choose(&vxlan, original.map(ip), agent_address, &addresses).map(|address| address.to_string())
    }

    #[test]
    fn a_bound_device_gets_only_addresses_of_its_interface() {
        assert_eq!(chosen(PRIVATE, 3, None, &[(2, PUBLIC)]), None);
        assert_eq!(chosen(PRIVATE, 3, None, &[(2, PUBLIC), (3, "192.0.2.7")]).unwrap(), "192.0.2.7");
        assert_eq!(chosen("2001:db8::2", 3, None, &[(3, "fe80::2")]), None);
    }

    #[test]
    fn another_device_follows_the_host_and_returns_to_its_first_address() {
        assert_eq!(chosen(PRIVATE, 0, None, &[(2, PUBLIC), (3, PRIVATE)]).unwrap(), PRIVATE);
        assert_eq!(chosen(PRIVATE, 0, None, &[(2, PUBLIC)]).unwrap(), PUBLIC);
        assert_eq!(chosen(PUBLIC, 0, Some(PRIVATE), &[(2, PUBLIC), (3, PRIVATE)]).unwrap(), PRIVATE);
    }
}
