//! Builds a sample of the IPAM result that ADD would get, from the configuration alone. STATUS uses the sample in place
//! of a real result, because CNI has no command that returns addresses without reserving them.

use cni_protocol::json::{Json, Node};
use cni_protocol::{AddResult, Ip, Request};
use model::interface::first_address;
use model::plugin_kind::PluginKind;

/// Returns a made-up IPAM result for STATUS. For each subnet in the configuration of `host-local`, the result has one
/// entry, with the subnet's gateway. For other IPAM plugins, the result is empty.
///
/// Each entry has the subnet's network address in place of a container's address. Invalid ranges are skipped, because
/// the IPAM plugin reports them.
///
/// The subnets are read from the `ipam` object in `request`. If the network's driver modifies that object before it
/// calls the IPAM plugin, pass the modified object as `ipam_conf`, which then takes precedence.
pub(super) fn sample_ipam_result(request: Option<&Request>, ipam_conf: Option<&Json>) -> AddResult {
    let mut ipam_result = AddResult::default();
    let Some(ipam) = ipam_conf.map(Node::root).or_else(|| request?.ipam().ok()?) else { return ipam_result };
    let kind = ipam.text("type").unwrap_or_default().map(PluginKind::from_name);
    if !matches!(kind, Some(PluginKind::HostLocal | PluginKind::HostLocalIpam)) {
        return ipam_result;
    }

    // `host-local` accepts one range directly in `ipam`, and further ranges in `ipam.ranges`.
    ipam_result.ips.extend(sample_address(&ipam));
    for set in &ipam.list("ranges").unwrap_or_default() {
        for ip in set.as_list().unwrap_or_default().iter().filter_map(sample_address) {
            if !ipam_result.ips.contains(&ip) {
                ipam_result.ips.push(ip);
            }
        }
    }
    ipam_result
}

/// Returns the made-up result entry for one address range of `host-local`, or `None` if the range has no `subnet` or is
/// invalid.
fn sample_address(range: &Node<'_>) -> Option<Ip> {
    let subnet = range.cidr("subnet").ok()??;
    let gateway = range.ip("gateway").ok()?.or_else(|| first_address(subnet));
    Some(Ip { address: subnet, gateway, interface: None })
}
