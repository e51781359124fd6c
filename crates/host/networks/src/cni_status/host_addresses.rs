//! Checks that the host has the IP addresses that a network configures for source NAT and for published ports.
//!
//! cnm makes this check when it creates or examines a network. The plugins leave it out of CHECK on purpose: a floating
//! IP address may be on another host for a while, and a failed CHECK would make the runtime replace the containers.

use std::net::IpAddr;

use cni_protocol::{Code, Error};
use linux::Linux;
use model::keys::bridge::{OUTBOUND_ADDRESS_IPV4, OUTBOUND_ADDRESS_IPV6};
use model::keys::portmap::DEFAULT_HOST_IP;
use model::{Family, Kernel, Netns};

use crate::new_network::error::NetworkError;
use crate::new_network::options::replace_key_with_option;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::is_rootless_podman;

/// Fails if the host lacks an address that the configuration names.
///
/// # Errors
/// [`Code::LimitedConnectivity`], with the missing address in the message.
pub(crate) fn check_host_addresses(network: &NetworkConfig) -> Result<(), NetworkError> {
    // In rootless podman's network namespace, the host's addresses are not visible.
    if is_rootless_podman() {
        return Ok(());
    }

    for (key, family) in [(OUTBOUND_ADDRESS_IPV4.name, Family::V4), (OUTBOUND_ADDRESS_IPV6.name, Family::V6)] {
        let address = network.driver_conf().outbound_address(family);
        check_address(network, key, address, "containers get no answers from other machines")?;
    }
    for portmap in network.portmaps() {
        check_address(network, DEFAULT_HOST_IP.name, portmap.default_host_ip(), "published ports do not answer")?;
    }
    Ok(())
}

/// `effect` describes the consequence of a missing `address` in the error message.
fn check_address(
    network: &NetworkConfig,
    key: &str,
    address: Option<IpAddr>,
    effect: &str,
) -> Result<(), NetworkError> {
    let Some(address) = address.filter(|address| !address.is_unspecified()) else { return Ok(()) };
    // Search the interfaces' addresses, and also look for a local route. Neither is enough alone: the route lookup
    // misses addresses in a VRF, and no interface lists a local address like 127.0.0.2.
    let host_addresses = Linux::open(None).and_then(|mut host| host.all_addresses(Netns::Host)).map_err(Error::from)?;
    if host_addresses.iter().all(|(_, other)| other.addr() != address)
        && !linux::is_own_address(address).map_err(Error::from)?
    {
        let msg = format!("{key}: this host does not have the address {address}, so {effect}");
        let error = Error::new(Code::LimitedConnectivity, msg)
            .with_details("add the address to an interface, or create the network with an address from `ip address`");
        return Err(replace_key_with_option(error, &network.metadata.options, None));
    }
    Ok(())
}
