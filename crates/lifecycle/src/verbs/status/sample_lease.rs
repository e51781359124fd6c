//! Builds a sample of the IPAM result (the *lease*) that ADD would get. STATUS needs the sample, because CNI has no
//! command that returns addresses without reserving them.

use cni::json::{Json, Node};
use cni::{AddResult, Ip, Request};
use model::interface::first_address;
use model::plugin_kind::PluginKind;

/// Returns an IPAM result with each configured subnet of `host-local` and its gateway. The result is empty for other
/// IPAM plugins.
///
/// The subnet's network address stands for the container's address. Invalid ranges are skipped: the IPAM plugin reports
/// them. `ipam_conf` is set if the driver passes its own `ipam` object to the IPAM plugin instead of the request's.
pub(super) fn sample_lease(request: Option<&Request>, ipam_conf: Option<&Json>) -> AddResult {
    let mut lease = AddResult::default();
    let Some(ipam) = ipam_conf.map(Node::root).or_else(|| request?.ipam().ok()?) else { return lease };
    let kind = ipam.text("type").unwrap_or_default().map(PluginKind::from_name);
    if !matches!(kind, Some(PluginKind::HostLocal | PluginKind::HostLocalIpam)) {
        return lease;
    }

    // `host-local` accepts one range directly in `ipam`, and further ranges in `ipam.ranges`.
    lease.ips.extend(sample_address(&ipam));
    for set in &ipam.list("ranges").unwrap_or_default() {
        for ip in set.as_list().unwrap_or_default().iter().filter_map(sample_address) {
            if !lease.ips.contains(&ip) {
                lease.ips.push(ip);
            }
        }
    }
    lease
}

fn sample_address(range: &Node<'_>) -> Option<Ip> {
    let subnet = range.cidr("subnet").ok()??;
    let gateway = range.ip("gateway").ok()?.or_else(|| first_address(subnet));
    Some(Ip { address: subnet, gateway, interface: None })
}
