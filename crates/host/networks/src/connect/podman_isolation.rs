//! Isolates the networks of podman's drivers `cnm-bridge` and `overlay` from the networks of its own driver `bridge`.
//!
//! The plugins know nothing of podman, so this follows their ADD or REPAIR. Their last DEL in a network undoes it.

use cni_protocol::{Code, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::repair::RepairMode;
use engine_client::podman::netavark;
use model::Family;
use netfilter::HostFirewall;
use netfilter::netavark::{Bridge, FirewallDriver, Isolation};

use crate::new_network::options::parse_flag;

/// Returns how a network is isolated. `None` if it is not podman's, or the host forwards none of its packets.
fn read_isolation(network: &NetworkConfig) -> Option<Isolation> {
    let conf = network.driver_conf();
    let is_routed = network.bridge_name().is_some() && conf.is_gateway() && !conf.is_internal();
    if network.metadata.origin != Origin::Podman || !is_routed {
        return None;
    }
    Some(match network.metadata.options.get("isolate").map(String::as_str) {
        Some("strict") => Isolation::Strict,
        Some(value) if matches!(parse_flag(value), Ok(false)) => Isolation::Open,
        _ => Isolation::Normal,
    })
}

/// Adds a network's bridge to netavark's isolation chains, unless `mode` is a dry run. Returns what was missing.
pub(crate) fn restore(network: &NetworkConfig, mode: RepairMode) -> Result<Option<Error>, Error> {
    let Some(isolation) = read_isolation(network) else { return Ok(None) };
    let Some(name) = network.primary_bridge_name() else { return Ok(None) };
    let mut families = Vec::from_iter(network.ip_subnets().iter().map(|subnet| Family::of(subnet.addr())));
    if families.is_empty() {
        // The network uses DHCP.
        families.push(Family::V4);
    }
    let bridge = Bridge { network: network.name.clone(), name, isolation, families };

    let mut firewall = HostFirewall::new(linux::is_own_address);
    let mut difference = None;
    for driver in list_drivers(&mut firewall)? {
        if firewall.is_isolated(&bridge, driver)? {
            continue;
        }
        if mode != RepairMode::DryRun {
            firewall.isolate(&bridge, driver)?;
        }
        let msg = format!("the rules that isolate {} from podman's own networks are missing", network.name);
        difference = Some(Error::new(Code::DRIFT, msg));
    }
    Ok(difference)
}

/// Returns the drivers with which netavark isolates its networks, or will isolate the first one.
fn list_drivers(firewall: &mut HostFirewall) -> Result<Vec<FirewallDriver>, Error> {
    let in_use = firewall.find_netavark_drivers()?;
    if !in_use.is_empty() {
        return Ok(in_use);
    }
    Ok(match netavark::read_firewall_driver()? {
        netavark::FirewallDriver::Named(name) if name == "nftables" => vec![FirewallDriver::Nftables],
        netavark::FirewallDriver::Named(name) if name == "iptables" => vec![FirewallDriver::Iptables],
        netavark::FirewallDriver::Unknown => vec![FirewallDriver::Nftables, FirewallDriver::Iptables],
        // The drivers `firewalld` and `none` isolate nothing.
        netavark::FirewallDriver::Named(_) | netavark::FirewallDriver::Absent => Vec::new(),
    })
}
