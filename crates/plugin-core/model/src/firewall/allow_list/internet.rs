//! The addresses of the entry `internet`.

use std::net::IpAddr;

use ipnet::IpNet;

/// The addresses that `internet` does not include.
pub const NOT_PUBLIC: &[&str] = &[
    // Azure's platform address.
    "168.63.129.16/32",
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "224.0.0.0/3",
    "::/3",
    "4000::/2",
    "8000::/1",
];

/// Whether `internet` includes all of a subnet, except for the host's addresses and its neighbours'.
#[must_use]
pub fn is_public_subnet(subnet: IpNet) -> bool {
    let mut excluded = NOT_PUBLIC.iter().filter_map(|text| text.parse::<IpNet>().ok());
    !excluded.any(|other| other.contains(&subnet) || subnet.contains(&other))
}

/// Whether packets to an address can cross the Internet: it is public, and not reserved for documentation.
#[must_use]
pub fn is_globally_routable(address: IpAddr) -> bool {
    const DOCUMENTATION: [&str; 5] =
        ["192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32", "3fff::/20"];

    let mut reserved = DOCUMENTATION.iter().filter_map(|text| text.parse::<IpNet>().ok());
    is_public_subnet(address.into()) && !reserved.any(|subnet| subnet.contains(&address))
}
