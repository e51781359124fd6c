//! Whether the host has the addresses that a network uses for outgoing packets and published ports.
//!
//! Plugins do not check that: an address may move between hosts, and a container runtime replaces containers whose
//! CHECK fails.

use std::net::IpAddr;

use cni::{Code, Error};
use linux::Linux;
use model::{Family, Kernel, Netns};

use crate::new_network::error::NetworkError;
use crate::new_network::options::name_option;
use libcni::configuration::NetworkConfig;
use libcni::runtime::is_rootless_podman;

/// Fails if the host lacks an address that the configuration names.
///
/// # Errors
/// Code 51, with the address.
pub(crate) fn check_host_addresses(network: &NetworkConfig) -> Result<(), NetworkError> {
    // The network namespace of rootless podman is not the host.
    if is_rootless_podman() {
        return Ok(());
    }

    for (key, family) in [("outboundAddressIPv4", Family::V4), ("outboundAddressIPv6", Family::V6)] {
        let address = network.driver_conf().outbound_address(family);
        check_address(network, key, address, "containers get no answers from other machines")?;
    }
    for portmap in network.portmaps() {
        check_address(network, "defaultHostIP", portmap.default_host_ip(), "published ports do not answer")?;
    }
    Ok(())
}

/// Fails if the host lacks the `address` in a `key` of the network. `effect` is the consequence, for the message.
fn check_address(
    network: &NetworkConfig,
    key: &str,
    address: Option<IpAddr>,
    effect: &str,
) -> Result<(), NetworkError> {
    let Some(address) = address.filter(|address| !address.is_unspecified()) else { return Ok(()) };
    // The route lookup does not find the addresses of a VRF, and the list lacks those like 127.0.0.2.
    let listed = Linux::open(None).and_then(|mut host| host.all_addresses(Netns::Host)).map_err(Error::from)?;
    if listed.iter().all(|(_, other)| other.addr() != address)
        && !linux::is_own_address(address).map_err(Error::from)?
    {
        let msg = format!("{key}: this host does not have the address {address}, so {effect}");
        let error = Error::new(Code::LimitedConnectivity, msg)
            .with_details("add it to an interface, or create the network with one that `ip address` shows");
        return Err(name_option(error, &network.metadata.options, None));
    }
    Ok(())
}
