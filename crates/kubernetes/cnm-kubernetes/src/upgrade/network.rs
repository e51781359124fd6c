//! Builds a node's CNI configuration for the mode `overlay`. Each node assigns addresses only from its own `podCIDR`.
//!
//! COMPAT(0.2.0): this mode exists for the clusters that were installed with that release.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, ensure};
use ipnet::IpNet;
use model::interface::first_address;
use pod_routes::{NETWORK, OverlaySettings};
use serde_json::{Value, json};

use crate::conflist;

/// Returns the CNI configuration for a node that has these `spec.podCIDRs`.
///
/// # Errors
/// If the node has no `podCIDR`, or a `podCIDR` outside of the overlay's subnets.
pub fn configuration(node: &str, settings: &OverlaySettings, pod_cidrs: &[IpNet]) -> anyhow::Result<Value> {
    ensure!(
        !pod_cidrs.is_empty(),
        "node {node} has no spec.podCIDR: kube-controller-manager needs --allocate-node-cidrs and --cluster-cidr \
         (kubeadm init --pod-network-cidr)"
    );
    let ranges = pod_cidrs.iter().map(|pod_cidr| Ok([range(node, settings, *pod_cidr)?]));
    let ranges = ranges.collect::<anyhow::Result<Vec<_>>>()?;

    // `"podNetwork": true` makes the plugin keep the overlay's bridge and VXLAN device after the node's last pod is
    // deleted. It also passes bridged packets through iptables, so that kube-proxy's rules apply to them.
    let mut overlay = json!({
        "type": "vxlan-overlay",
        "vni": 244,
        "podNetwork": true,
        "encrypted": settings.encrypted,
        "isDefaultGateway": true,
        "ipMasq": true,
        "ipam": {"type": "host-local", "ranges": ranges},
    });
    if let Some(mtu) = settings.mtu {
        conflist::set_plugin_mtu(&mut overlay, mtu.into());
    }

    // `disableGC` keeps CRI-O from disconnecting the running pods on a node with Multus. When CRI-O starts, it calls GC
    // on this network, and passes the list of pods to keep. That list would be empty, because CRI-O has connected all
    // pods through Multus's configuration.
    Ok(json!({
        "cniVersion": "1.0.0",
        "disableGC": true,
        "name": NETWORK,
        "plugins": [
            overlay,
            {"type": "portmap", "capabilities": {"portMappings": true}},
            {"type": "bandwidth", "capabilities": {"bandwidth": true}},
            {"type": "firewall", "acceptPublishedPorts": true},
        ],
    }))
}

/// Returns the `host-local` address range for a `podCIDR`. The range's first address is the node's gateway.
fn range(node: &str, settings: &OverlaySettings, pod_cidr: IpNet) -> anyhow::Result<Value> {
    let subnet = settings.subnets.iter().find(|subnet| subnet.contains(&pod_cidr)).with_context(|| {
        format!(
            "{pod_cidr}, the podCIDR of node {node}, is not in POD_SUBNETS: correct that variable \
             in cnm's DaemonSet"
        )
    })?;

    let first = first_address(pod_cidr).with_context(|| {
        format!(
            "the podCIDR {pod_cidr} is too small; lower kube-controller-manager's --node-cidr-mask-size, and \
             register node {node} again"
        )
    })?;
    let last = match pod_cidr.broadcast() {
        IpAddr::V4(broadcast) => Ipv4Addr::from_bits(broadcast.to_bits().saturating_sub(1)).into(),
        last @ IpAddr::V6(_) => last,
    };
    Ok(json!({"subnet": subnet, "rangeStart": first, "rangeEnd": last}))
}

/// Whether the CNI configuration `new` can replace `old` while pods are connected. That requires the same address
/// ranges, MTU and encryption setting. Otherwise, the node's pod network must be removed and created again.
#[must_use]
pub fn is_compatible(old: &Value, new: &Value) -> bool {
    conflist::has_same_ranges(old, new) && conflist::has_same_link_settings(old, new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnets(text: &str) -> Vec<IpNet> {
        text.split_whitespace().map(|subnet| subnet.parse().unwrap()).collect()
    }

    fn settings() -> OverlaySettings {
        OverlaySettings { subnets: subnets("fd00:244::/56 10.244.0.0/16"), encrypted: false, mtu: None }
    }

    #[test]
    fn each_pod_cidr_is_a_range_of_its_subnet() {
        let network = configuration("node1", &settings(), &subnets("10.244.3.0/24 fd00:244:0:3::/64")).unwrap();
        let ipv4 = json!({"subnet": "10.244.0.0/16", "rangeStart": "10.244.3.1", "rangeEnd": "10.244.3.254"});
        let last = "fd00:244:0:3:ffff:ffff:ffff:ffff";
        let ipv6 = json!({"subnet": "fd00:244::/56", "rangeStart": "fd00:244:0:3::1", "rangeEnd": last});
        assert_eq!(network["plugins"][0]["ipam"]["ranges"], json!([[ipv4], [ipv6]]));
    }

    #[test]
    fn errors_say_what_to_correct() {
        let error = |pod_cidrs| configuration("node1", &settings(), &subnets(pod_cidrs)).unwrap_err().to_string();
        assert!(error("").contains("--allocate-node-cidrs"));
        assert!(error("10.42.0.0/24").contains("is not in POD_SUBNETS"));
    }

    #[test]
    fn other_addresses_and_switches_need_new_links() {
        let of = |settings, pod_cidr| configuration("node1", &settings, &subnets(pod_cidr)).unwrap();
        let old = of(settings(), "10.244.3.0/24");
        assert!(!is_compatible(&old, &of(settings(), "10.244.4.0/24")));
        assert!(!is_compatible(&old, &of(OverlaySettings { mtu: Some(1400), ..settings() }, "10.244.3.0/24")));
        assert!(!is_compatible(&old, &of(OverlaySettings { encrypted: true, ..settings() }, "10.244.3.0/24")));

        let mut upgraded = old.clone();
        upgraded["plugins"][0]["hairpinMode"] = true.into();
        assert!(is_compatible(&old, &upgraded));
    }
}
