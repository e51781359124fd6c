//! Tells the networks of rootless podman from root's networks, and admits the connections that pasta forwards to their
//! published ports.

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::is_rootless_podman;
use engine_client::podman::internals::rootless_directory;
use linux::Linux;
use model::{ALL_LINKS, Kernel, LinkKind, Netns};

use crate::new_network::Conflist;

/// Whether a network belongs to the user's rootless podman.
pub fn is_rootless(network: &NetworkConfig) -> bool {
    rootless_directory().is_some_and(|directory| network.file.starts_with(directory))
}

/// Whether this process runs in the right namespaces to manage a network's containers. A rootless network requires
/// rootless podman's namespaces, and every other network requires the host's.
pub fn is_manageable_here(network: &NetworkConfig) -> bool {
    is_rootless_podman() == is_rootless(network)
}

/// A capability of the plugin `portmap`: another program forwards the host's ports to the container.
pub const HAS_FORWARDER: &str = "hasForwarder";

/// Lets pasta reach the published ports of a bridge network. This process must be in rootless podman's namespaces.
///
/// With `rootless_port_forwarder = "pasta"`, a connection arrives on pasta's tap device, and is already addressed to
/// the container. The gateway mode `nat` accepts that only from a trusted interface.
pub(super) fn admit_pasta(conflist: &mut Conflist) -> Result<(), Error> {
    // The capability opens the ports of 127.0.0.1 to all clients that may connect to a container's own address.
    if !conflist.has_direct_clients() {
        conflist.add_capability(PluginKind::Portmap, HAS_FORWARDER);
    }

    for link in Linux::open(None)?.links(Netns::Host, ALL_LINKS)? {
        if matches!(link.kind, LinkKind::Tap(_)) {
            conflist.add_trusted_interface(&link.name);
        }
    }
    Ok(())
}
