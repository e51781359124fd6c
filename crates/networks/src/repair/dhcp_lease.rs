//! Follows a DHCP server that has changed the address or the routes of a container since ADD.

use cni::{AddResult, Code, Error, Ip};
use libcni::cache::Attachment;
use libcni::plugin_chain::{network_of, parse_result};
use libcni::plugin_kind::PluginKind;
use libcni::runtime::Runtime;
use model::interface::addresses_of;

/// CHECK found a difference.
const DRIFT: Code = Code::Other(100);

/// An attachment whose saved result is older than its lease.
pub(crate) struct ChangedLease {
    /// The attachment with the address and the routes of the lease.
    pub(crate) attachment: Attachment,
    pub(crate) difference: Error,
}

/// Compares the saved result with the lease. `None` if they agree, or if the network does not use DHCP.
pub(crate) fn find_change(runtime: &Runtime, attachment: &Attachment) -> Option<ChangedLease> {
    let network = network_of(runtime, attachment).ok()?;
    let ipam = network.main_plugin().ipam().filter(|ipam| ipam.kind() == Some(PluginKind::Dhcp))?;
    let lease = dhcp::read_changed_lease(ipam.daemon_socket(), attachment.owner())?;
    let ifname = &attachment.ifname;

    let version = network.known_version().ok()?;
    let saved = parse_result(attachment.result.as_ref()?, version).ok()?;
    let old = addresses_of(&saved, ifname).into_iter().find(|ip| ip.address.addr().is_ipv4())?;
    let new = Ip { interface: old.interface, ..lease.ips.first()?.clone() };
    let ips = saved.ips.iter().map(|ip| if *ip == old { &new } else { ip }).cloned().collect();
    let ipv6_routes = saved.routes.iter().filter(|route| route.dst.addr().is_ipv6()).cloned();
    let current = AddResult { ips, routes: lease.routes.into_iter().chain(ipv6_routes).collect(), ..saved.clone() };

    // Compared as they are printed: older versions of CNI have no metrics.
    let text = current.print(version).ok()?;
    if text == saved.print(version).ok()? {
        return None;
    }
    let msg = if old.address == new.address {
        format!("the DHCP server has changed the routes of {ifname}")
    } else {
        format!("the DHCP server has changed the address of {ifname} from {} to {}", old.address, new.address)
    };
    let attachment = Attachment { result: Some(serde_json::from_str(&text).ok()?), ..attachment.clone() };
    Some(ChangedLease { attachment, difference: Error::new(DRIFT, msg) })
}
