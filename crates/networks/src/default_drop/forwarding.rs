//! Whether a firewall of the host drops the packets of a network.

use cni::{Code, Error};
use firewall_settings::{FILE, FirewallSettings};
use ipnet::IpNet;
use libcni::configuration::NetworkConfig;
use libcni::plugin_kind::PluginKind;
use libcni::runtime::Runtime;
use model::Family;
use netfilter::{HostFirewall, UntouchedChain};
use system::process::is_root;

use crate::properties::has_pod_routes;

/// Fails if another program drops forwarded packets of a network, and has no accept rules for it. Warns if only that
/// program's rules decide about them.
///
/// # Errors
/// The chain that drops them, and what to add to it or to the configuration.
pub(crate) fn check_forwarding(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    examine_forwarding(network)?.iter().for_each(|warning| runtime.warn(warning));
    Ok(())
}

/// Fails like [`check_forwarding`], but returns the warnings.
pub(crate) fn examine_forwarding(network: &NetworkConfig) -> Result<Vec<Error>, Error> {
    let mut warnings: Vec<Error> = Vec::new();
    let Some(device) = forwarding_device(network) else { return Ok(warnings) };
    if !is_root() {
        return Ok(warnings);
    }

    let settings = FirewallSettings::read()?;
    let mut firewall = HostFirewall::new(linux::is_own_address);
    for subnet in network.ip_subnets() {
        let iptables = if subnet.addr().is_ipv6() { "table ip6 filter" } else { "table ip filter" };
        if settings.allows_rules_in(&iptables) == Some(false)
            && let Some(chain) = firewall.find_default_drop_chain(&device, subnet)?
            && chain.contains("FORWARD")
        {
            let msg = format!("{chain} drops the packets of {subnet}, and {iptables} is in forbiddenTables");
            let advice = format!("accept them by rules that name {device}, or remove the table from {FILE}");
            return Err(Error::new(Code::LimitedConnectivity, msg).with_details(advice));
        }
        for chain in firewall.untouched_chains(&device, subnet)? {
            let error = untouched(network, &settings, &chain, &device, subnet);
            if chain.refuses_all {
                return Err(error);
            }
            if !is_forbidden(&settings, &chain) && warnings.iter().all(|known| known.details != error.details) {
                warnings.push(error);
            }
        }
    }

    if has_pod_routes(network) {
        for pod_cidr in network.ip_subnets() {
            check_pod_forwarding(&mut firewall, &device, pod_cidr)?;
        }
        return Ok(warnings);
    }

    // Without the plugin and a gateway mode, cnm creates no accept rules, like the reference plugins. An administrator
    // may rely on that.
    if network.has_plugin(PluginKind::Firewall) {
        return Ok(warnings);
    }
    for subnet in unprotected_subnets(network) {
        if let Some(chain) = firewall.find_default_drop_chain(&device, subnet)? {
            let file = if network.file.as_os_str().is_empty() {
                "its configuration".into()
            } else {
                network.file.to_string_lossy()
            };
            let msg = format!("{chain} drops packets between {subnet} and other networks");
            return Err(Error::new(Code::LimitedConnectivity, msg).with_details(format!(
                "add {{\"type\": \"firewall\"}} to \"plugins\" in {file}, and connect the containers again"
            )));
        }
    }
    Ok(warnings)
}

/// Fails if a chain drops the packets of routed pods.
///
/// The Kubernetes daemon's accept rules do not name this node's `podCIDR`, but a subnet that covers all nodes' pods.
fn check_pod_forwarding(firewall: &mut HostFirewall, device: &str, pod_cidr: IpNet) -> Result<(), Error> {
    if firewall.find_default_drop_chain(device, pod_cidr)?.is_none() {
        return Ok(());
    }
    let accepted = pod_routes::accepted_subnet(pod_cidr).map_err(|error| Error::internal(format!("{error:#}")))?;
    let all_pods = accepted.unwrap_or(pod_cidr);
    let Some(chain) = firewall.find_default_drop_chain(device, all_pods)? else { return Ok(()) };

    let msg = format!("{chain} drops packets between {pod_cidr} and other networks");
    let advice = format!("check the log of cnm's pod, or let the chain accept packets from and to {all_pods}");
    Err(Error::new(Code::LimitedConnectivity, msg).with_details(advice))
}

fn is_forbidden(settings: &FirewallSettings, chain: &UntouchedChain) -> bool {
    settings.allows_rules_in(&format!("table {}", chain.table)) == Some(false)
}

/// The error for a chain that cnm leaves alone, such as the kill switch of a VPN.
fn untouched(
    network: &NetworkConfig,
    settings: &FirewallSettings,
    chain: &UntouchedChain,
    device: &str,
    subnet: IpNet,
) -> Error {
    let is_forbidden = is_forbidden(settings, chain);
    let reason = if is_forbidden { "is in forbiddenTables" } else { "also blocks packets of the host" };
    let UntouchedChain { table, chain, .. } = chain;
    let msg = format!(
        "chain {chain} of table {table} drops the packets of {subnet} that its own rules do not accept; cnm adds none \
         there, because the table {reason}"
    );
    let (from, to) = if network.main_plugin().kind() == PluginKind::Ptp {
        let ip = if subnet.addr().is_ipv6() { "ip6" } else { "ip" };
        (format!("iifname \"{device}*\" {ip} saddr {subnet}"), format!("{ip} daddr {subnet}"))
    } else {
        (format!("iifname \"{device}\""), format!("oifname \"{device}\""))
    };
    // With a gateway mode, cnm's own table limits the connections to the network.
    let rules = if unprotected_subnets(network).is_empty() {
        vec![from, to]
    } else {
        vec![from, format!("{to} ct state established,related"), format!("{to} ct status dnat")]
    };
    let commands: Vec<_> = rules.iter().map(|rule| format!("insert rule {table} {chain} {rule} accept")).collect();
    let commands = commands.join("; ");
    let mut advice = format!("to let the containers bypass it until it is reloaded: nft '{commands}'");
    let has_accept_rules = network.has_plugin(PluginKind::Firewall) || unprotected_subnets(network).is_empty();
    if is_forbidden {
        advice = format!("remove the table from forbiddenTables in {FILE}; or {advice}");
    } else if has_accept_rules {
        advice = format!("if it is no kill switch, put {{\"allowedTables\": [\"{table}\"]}} into {FILE}; or {advice}");
    }
    Error::new(Code::LimitedConnectivity, msg).with_details(advice)
}

/// The interface by which the host forwards packets of a network. `None` if it forwards none.
pub(crate) fn forwarding_device(network: &NetworkConfig) -> Option<String> {
    if network.main_plugin().kind() == PluginKind::Ptp {
        return Some("veth".into());
    }
    let conf = network.driver_conf();
    if conf.is_gateway() && !conf.is_internal() { network.bridge_name() } else { None }
}

/// The subnets without a gateway mode, which would accept their packets.
fn unprotected_subnets(network: &NetworkConfig) -> Vec<IpNet> {
    let conf = network.driver_conf();
    let mut subnets = network.ip_subnets();
    subnets.retain(|subnet| conf.gateway_mode(Family::of(subnet.addr())).is_none());
    subnets
}
