//! Whether the host has the addresses that a network uses for outgoing packets and published ports.
//!
//! Plugins do not check that: an address may move between hosts, and a container runtime replaces containers whose
//! CHECK fails.

use cni::json::Node;
use cni::{Code, Error};
use linux::Linux;
use model::{Kernel, Netns};

use crate::new_network::error::NetworkError;
use crate::new_network::options::name_option;
use libcni::configuration::NetworkConfig;
use libcni::runtime::is_rootless_podman;

/// The keys of plugins whose value is an address of the host, and what happens without the address.
const KEYS: [(&str, &str); 3] = [
    ("outboundAddressIPv4", "containers get no answers from other machines"),
    ("outboundAddressIPv6", "containers get no answers from other machines"),
    ("defaultHostIP", "published ports do not answer"),
];

/// Fails if the host lacks an address that the configuration names.
///
/// # Errors
/// Code 51, with the address.
pub(crate) fn check_host_addresses(network: &NetworkConfig) -> Result<(), NetworkError> {
    // The network namespace of rootless podman is not the host.
    for plugin in network.plugins.iter().filter(|_| !is_rootless_podman()) {
        for (key, effect) in KEYS {
            let address = Node::root(&plugin.conf).ip(key).ok().flatten();
            let Some(address) = address.filter(|address| !address.is_unspecified()) else { continue };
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
        }
    }
    Ok(())
}
