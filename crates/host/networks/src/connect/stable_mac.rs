//! Gives a container in a DHCP network the same MAC address at each start.
//!
//! DEL releases the container's lease. Servers like dnsmasq then choose the next address by the MAC address, and the
//! reservations of home routers name it, too.

use std::fs;

use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use model::keys::macvlan;
use model::{AttachmentId, Mac};
use nix::unistd::gethostname;
use serde_json::json;
use sha2::{Digest, Sha256};

/// The name of the capability, and of the plugins' key.
const MAC: &str = "mac";

/// Requests the container's stable MAC address, if cnm has created `network` with DHCP, and the user has set none.
pub fn request_stable_mac(network: &NetworkConfig, saved: &mut SavedResult) {
    let has_dhcp = network.ipam().is_some_and(|ipam| ipam.kind() == Some(PluginKind::Dhcp));
    let plugin = network.main_plugin();
    if !has_dhcp || network.metadata.origin == Origin::Other || !plugin.capabilities.iter().any(|name| name == MAC) {
        return;
    }

    let keys = json!(plugin.conf);
    let is_chosen = !keys[MAC].is_null() || saved.args.iter().any(|(name, _)| name == "MAC");
    // In the mode `passthru`, the kernel would give the address to the parent, too.
    if !is_chosen && keys[macvlan::MODE.name] != "passthru" {
        saved.capabilities.entry(MAC).or_insert_with(|| json!(stable_mac(&saved.id).to_string()));
    }
}

/// Derives a MAC address from the attachment and this machine. Other hosts of the LAN may use the same container id.
fn stable_mac(AttachmentId { network, container, ifname }: &AttachmentId) -> Mac {
    // Cloned machines may have the same machine id, so add the host name.
    let digest = Sha256::new()
        .chain_update(fs::read("/etc/machine-id").unwrap_or_default())
        .chain_update(gethostname().unwrap_or_default().as_encoded_bytes())
        .chain_update(format!("/{container}/{network}/{ifname}"))
        .finalize();
    Mac::local(std::array::from_fn(|index| digest[index]))
}
