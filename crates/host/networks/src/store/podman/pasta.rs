//! Admits the connections that pasta forwards to the published ports of rootless podman's containers.
//!
//! With `rootless_port_forwarder = "pasta"`, a connection arrives on pasta's tap device, and is already addressed to
//! the container. The gateway mode `nat` accepts that only from a trusted interface.

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{Runtime, is_rootless_podman};
use cni_runtime::views::GatewayMode;
use engine_client::podman::internals::Settings;
use linux::Linux;
use model::keys::bridge::TRUSTED_INTERFACES;
use model::{ALL_LINKS, Family, Kernel, LinkKind, Netns};
use serde_json::json;

use crate::new_network::Conflist;

/// A capability of the plugin `portmap`: another program forwards the host's ports to the container.
pub const HAS_FORWARDER: &str = "hasForwarder";

/// Lets pasta reach the published ports of a bridge network. This process must be in rootless podman's namespaces.
pub(super) fn admit_connections(network: &str, conflist: &mut Conflist) -> Result<(), Error> {
    // The capability opens the ports of 127.0.0.1 to all clients that may connect to a container's own address.
    if !conflist.has_direct_clients() {
        conflist.add_capability(PluginKind::Portmap, HAS_FORWARDER);
    }

    // COMPAT(0.5.0): that release did not trust the device. All containers on a bridge must agree on the trusted
    // interfaces, so the change waits until the last of its containers has stopped.
    let runtime = Runtime::from_environment();
    if let Some(connected) = runtime.cache.read_network(network)?.saved_results.first() {
        conflist.copy_trusted_interfaces(&connected.config);
        return Ok(());
    }

    for link in Linux::open(None)?.links(Netns::Host, ALL_LINKS)? {
        if matches!(link.kind, LinkKind::Tap(_)) {
            conflist.add_trusted_interface(&link.name);
        }
    }
    Ok(())
}

/// Warns if pasta forwards the published ports, and `network` refuses its connections.
///
/// COMPAT(0.5.0): that happens while containers of that release are in the network.
pub fn warn_if_refused(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let has_nat =
        Family::BOTH.iter().any(|family| network.driver_conf().gateway_mode(*family) == Some(GatewayMode::Nat));
    if !is_rootless_podman() || !has_nat || !json!(network.main_plugin().conf)[TRUSTED_INTERFACES.name].is_null() {
        return Ok(());
    }
    let forwarder = Settings::look_up(|settings| settings.string("network", "rootless_port_forwarder"))?;
    if forwarder.as_deref() == Some("pasta") {
        runtime.warn(format!(
            "the published ports of network {} do not answer, because an earlier version of cnm has set it up; stop all \
             its containers, and then start them",
            network.name
        ));
    }
    Ok(())
}
