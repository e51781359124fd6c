//! Admits the connections that pasta forwards to the published ports of rootless podman's containers.
//!
//! With `rootless_port_forwarder = "pasta"`, a connection arrives on pasta's tap device, and is already addressed to
//! the container. The gateway mode `nat` accepts that only from a trusted interface.

use cni_protocol::Error;
use cni_runtime::plugin_kind::PluginKind;
use linux::Linux;
use model::{ALL_LINKS, Kernel, LinkKind, Netns};

use crate::new_network::Conflist;

/// A capability of the plugin `portmap`: another program forwards the host's ports to the container.
pub const HAS_FORWARDER: &str = "hasForwarder";

/// Lets pasta reach the published ports of a bridge network. This process must be in rootless podman's namespaces.
pub(super) fn admit_connections(conflist: &mut Conflist) -> Result<(), Error> {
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
