//! Adds and deletes the IP addresses of links.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{Address, LinkName};

use crate::device::{AddressV4, AddressV6};
use crate::namespace::Namespace;
use crate::refusal::Refusal;
use crate::routing::same_subnet;
use crate::{EACCES, EADDRNOTAVAIL, EEXIST, EINVAL, ENODEV, ENXIO};

impl Namespace {
    /// Adds an address (`RTM_NEWADDR` with `NLM_F_EXCL`).
    pub(crate) fn add_address(&mut self, link: &LinkName, address: &Address) -> Result<(), Refusal> {
        let index = self.find(link).ok_or((ENODEV, ""))?;
        match address.net {
            IpNet::V4(net) => self.add_v4(index, net, address.noprefixroute),
            IpNet::V6(net) => self.add_v6(index, net, address),
        }
    }

    fn add_v4(&mut self, index: u32, net: Ipv4Net, noprefixroute: bool) -> Result<(), Refusal> {
        let added_at = self.next_event();
        let Some(device) = self.devices.get_mut(&index) else { return Err((ENODEV, "")) };
        let same_subnet_addresses: Vec<&AddressV4> =
            device.v4.iter().filter(|other| same_subnet(other.net, net)).collect();
        if same_subnet_addresses.iter().any(|other| other.net.addr() == net.addr()) {
            return Err((EEXIST, "ipv4: Address already assigned."));
        }
        let secondary = !same_subnet_addresses.is_empty();
        device.v4.push(AddressV4 { net, secondary, noprefixroute, added_at });
        Ok(())
    }

    fn add_v6(&mut self, index: u32, net: Ipv6Net, address: &Address) -> Result<(), Refusal> {
        let Some(device) = self.devices.get(&index) else { return Err((ENODEV, "")) };
        let ip = net.addr();
        if !device.mtu_allows_ipv6() {
            return Err((EINVAL, ""));
        }
        let loopback = device.is_loopback;
        if self.ipv6_is_off(device) && !loopback {
            return Err((EACCES, "ipv6: IPv6 is disabled on this device."));
        }
        if ip.is_multicast() {
            return Err((EADDRNOTAVAIL, "ipv6: Cannot assign multicast address without \"IFA_F_MCAUTOJOIN\" flag."));
        }
        if ip == Ipv6Addr::UNSPECIFIED || (ip == Ipv6Addr::LOCALHOST && !loopback) {
            return Err((EADDRNOTAVAIL, "ipv6: Invalid address"));
        }
        if device.has_address(IpAddr::V6(ip)) {
            return Err((EEXIST, "ipv6: address already assigned."));
        }
        let Address { nodad, noprefixroute, .. } = *address;
        let without_detection =
            nodad || loopback || !self.sysctls.is_set_for_link_or_all("ipv6", &device.name, "accept_dad");
        let ready = device.v6_ready;
        let added_at = self.next_event();
        if let Some(device) = self.devices.get_mut(&index) {
            device.v6.push(AddressV6 { net, nodad, noprefixroute, local: without_detection || ready, added_at });
        }
        Ok(())
    }

    /// Deletes an address (`RTM_DELADDR`). Address and prefix length must match.
    pub(crate) fn delete_address(&mut self, link: &LinkName, address: &Address) -> Result<(), Refusal> {
        let index = self.find(link).ok_or((ENODEV, ""))?;
        let Some(device) = self.devices.get_mut(&index) else { return Err((ENODEV, "")) };
        match address.net {
            IpNet::V4(net) => {
                let at = device.v4.iter().position(|other| other.net == net);
                let deleted = device.v4.remove(at.ok_or((EADDRNOTAVAIL, "ipv4: Address not found."))?);
                if !deleted.secondary {
                    self.primary_deleted(index, deleted);
                }
                if self.devices.get(&index).is_some_and(|device| device.v4.is_empty()) {
                    // Without an IPv4 address, the kernel disables IPv4 on the link and deletes its routes
                    // (`fib_inetaddr_event`).
                    self.flush_v4(index);
                }
            }
            IpNet::V6(_) if !device.mtu_allows_ipv6() => return Err((ENXIO, "ipv6: IPv6 is disabled on this device")),
            IpNet::V6(net) => {
                let at = device.v6.iter().position(|other| other.net == net);
                device.v6.remove(at.ok_or((EADDRNOTAVAIL, "ipv6: address not found."))?);
            }
        }
        Ok(())
    }

    /// Deletes the secondary addresses of a subnet after its primary address. With the sysctl `promote_secondaries`,
    /// the first of them becomes the primary address instead.
    fn primary_deleted(&mut self, index: u32, deleted: AddressV4) {
        let Some(device) = self.devices.get_mut(&index) else { return };
        if self.sysctls.is_set_for_link_or_all("ipv4", &device.name, "promote_secondaries") {
            if let Some(next) = device.v4.iter_mut().find(|other| same_subnet(other.net, deleted.net)) {
                next.secondary = false;
            }
        } else {
            device.v4.retain(|other| !same_subnet(other.net, deleted.net));
        }
    }
}
