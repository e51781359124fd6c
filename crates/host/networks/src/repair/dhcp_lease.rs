//! Detects that a DHCP server has changed a container's address or routes since ADD. The saved result is then outdated,
//! so this module builds an updated result for `cnm repair`.

use cni_protocol::{AddResult, Code, Error, Ip};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::ok_unless_unreadable;
use cni_runtime::plugin_chain::{network_of, parse_result};
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use model::interface::addresses_of;

/// A saved result that no longer matches its DHCP lease.
pub(crate) struct ChangedLease {
    /// The saved result, updated to the lease's address and routes.
    pub(crate) saved: SavedResult,
    /// Says what the DHCP server has changed. `cnm repair` reports this error in the same way as an error from CHECK.
    pub(crate) difference: Error,
}

/// Compares a saved result with the attachment's current DHCP lease. Returns `None` if they agree, or if the network
/// does not use DHCP.
pub(crate) fn find_change(runtime: &Runtime, saved: &SavedResult) -> Result<Option<ChangedLease>, Error> {
    // If the network is unknown or invalid, the caller repairs the attachment next, and that step reports the error.
    let Some(network) = ok_unless_unreadable(network_of(runtime, saved))? else { return Ok(None) };
    let dhcp_conf = network.main_plugin().ipam().filter(|ipam| ipam.kind() == Some(PluginKind::Dhcp));
    let Some(dhcp_conf) = dhcp_conf else { return Ok(None) };
    let Some(lease) = dhcp::read_changed_lease(dhcp_conf.daemon_socket(), &saved.id)? else { return Ok(None) };
    let Some(saved_json) = &saved.result else { return Ok(None) };

    let ifname = &saved.id.ifname;
    let version = network.known_version()?;
    let add_result = parse_result(saved_json, version)?;
    let saved_ip = addresses_of(&add_result, ifname).into_iter().find(|ip| ip.address.addr().is_ipv4());
    let (Some(saved_ip), Some(leased_ip)) = (saved_ip, lease.ips.first()) else { return Ok(None) };

    // A lease covers only IPv4, so keep the saved IPv6 addresses and routes.
    let leased_ip = Ip { interface: saved_ip.interface, ..leased_ip.clone() };
    let ips = add_result.ips.iter().map(|ip| if *ip == saved_ip { &leased_ip } else { ip }).cloned().collect();
    let ipv6_routes = add_result.routes.iter().filter(|route| route.dst.addr().is_ipv6()).cloned();
    let current_result =
        AddResult { ips, routes: lease.routes.into_iter().chain(ipv6_routes).collect(), ..add_result.clone() };

    // Compare the two results as JSON in the network's CNI version, not as structs. Older CNI versions cannot store
    // route metrics. The saved result then lacks the metric that the lease's routes have, and the structs would differ
    // although nothing has changed.
    let current_json = current_result.print(version)?;
    if current_json == add_result.print(version)? {
        return Ok(None);
    }
    let msg = if saved_ip.address == leased_ip.address {
        format!("the DHCP server has changed the routes of {ifname}")
    } else {
        format!(
            "the DHCP server has changed the address of {ifname} from {} to {}",
            saved_ip.address, leased_ip.address
        )
    };
    let result = serde_json::from_str(&current_json)
        .map_err(|error| Error::internal(format!("cannot save the new DHCP lease: {error}")))?;
    let saved = SavedResult { result: Some(result), ..saved.clone() };
    Ok(Some(ChangedLease { saved, difference: Error::new(Code::DRIFT, msg) }))
}
