//! Whether a firewall of the host drops the packets of a network.

use cni::json::Node;
use cni::{Code, Error};
use ipnet::IpNet;
use model::Family;
use netfilter::HostFirewall;
use system::process::is_root;

use libcni::configuration::{NetworkConfig, Plugin};

/// Fails if another program drops forwarded packets of a network that has no accept rules: it has neither the plugin
/// `firewall` nor a gateway mode. Like the reference plugins, those of cnm create none then, because an administrator
/// may rely on that.
///
/// # Errors
/// The chain that drops them, and what to add to the configuration.
pub(crate) fn check_forwarding(network: &NetworkConfig) -> Result<(), Error> {
    let has_rules = network.plugins.iter().any(|plugin| plugin.kind == "firewall");
    let Some(device) = network.plugins.first().and_then(forwarding_device).filter(|_| !has_rules && is_root()) else {
        return Ok(());
    };
    let mut firewall = HostFirewall::new(linux::is_own_address);
    for subnet in unprotected_subnets(network) {
        if let Some(chain) = firewall.find_refusing_chain(&device, subnet)? {
            let file = if network.is_built_in() { "its configuration".into() } else { network.file.to_string_lossy() };
            let msg = format!("{chain} drops packets between {subnet} and other networks");
            return Err(Error::new(Code::LimitedConnectivity, msg).with_details(format!(
                "add {{\"type\": \"firewall\"}} to \"plugins\" in {file}, and connect the containers again"
            )));
        }
    }
    Ok(())
}

/// The interface by which the host forwards packets of a network. `None` if it forwards none.
fn forwarding_device(plugin: &Plugin) -> Option<String> {
    let conf = Node::root(&plugin.conf);
    let is_on = |key| conf.flag(key).unwrap_or_default();
    let text = |key| conf.text(key).ok().flatten().map(str::to_owned);
    let is_forwarded = (is_on("isGateway") || is_on("isDefaultGateway")) && !is_on("internal");
    match &*plugin.kind {
        "ptp" => Some("veth".into()),
        "bridge" if is_forwarded => Some(text("bridge").unwrap_or_else(|| "cni0".into())),
        "vxlan-overlay" if is_forwarded => Some(
            text("bridge").unwrap_or_else(|| format!("ov{}", conf.integer("vni").ok().flatten().unwrap_or_default())),
        ),
        _ => None,
    }
}

/// The subnets without a gateway mode, which would accept their packets.
fn unprotected_subnets(network: &NetworkConfig) -> Vec<IpNet> {
    let has_mode = |family: Family| {
        let key = if family.is_v6() { "gatewayModeIPv6" } else { "gatewayModeIPv4" };
        network.plugins.iter().any(|plugin| matches!(Node::root(&plugin.conf).text(key), Ok(Some(_))))
    };
    network.ip_subnets().into_iter().filter(|subnet| !has_mode(Family::of(subnet.addr()))).collect()
}
