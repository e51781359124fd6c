//! Finds containers that the CNI reference plugins have connected, and for which cnm finds no saved CNI result.
//!
//! Only a veth on the host reveals such a container. `cnm prune` and `cnm network rm` look for that veth, so that they
//! do not release the addresses of a running container.

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::saved_veths;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use linux::Linux;
use model::errno::ENODEV;
use model::{Kernel, Link, LinkName, Netns};

/// Looks for an unknown container that the reference plugin `bridge` or `ptp` has connected to `network`. Returns the
/// name of the container's host veth.
///
/// `known_results` holds the results that the caller has read earlier. They still count as saved, even if their files
/// have been deleted since.
pub(super) fn find_veth(
    runtime: &Runtime,
    network: &NetworkConfig,
    known_results: &[SavedResult],
) -> Result<Option<String>, Error> {
    let driver = network.main_plugin();
    let mut host = Linux::open(None)?;
    // Select the veths that are named as the reference plugins name them (`veth` and eight hexadecimal digits), and
    // whose peer is in another namespace.
    let mut veths =
        host.select_links(&|link| lifecycle::is_reference_name(&link.name) && link.parent_netns.is_some())?;
    let is_saved_in = |veth: &Link, saved_results: &[SavedResult]| {
        saved_results.iter().flat_map(saved_veths).any(|name| name == veth.name)
    };
    veths.retain(|veth| !is_saved_in(veth, known_results));

    let mut network_veths = Vec::new();
    for veth in veths {
        let belongs_to_network = match driver.kind() {
            PluginKind::Bridge => {
                let bridge = network.bridge_name().unwrap_or_default();
                let master = host.link(Netns::Host, &LinkName::Name(bridge))?;
                master.is_some_and(|master| master.index == veth.master)
            }
            PluginKind::Ptp => {
                // `ptp` adds a host route to each container address through the container's veth.
                let routes = match host.routes(Netns::Host, veth.index) {
                    // The container has ended since the veths were listed.
                    Err(error) if error.errno == ENODEV => Vec::new(),
                    routes => routes?,
                };
                let subnets = network.ip_subnets();
                routes.iter().any(|route| subnets.iter().any(|subnet| subnet.contains(&route.dst)))
            }
            _ => false,
        };
        if belongs_to_network {
            network_veths.push(veth);
        }
    }
    if network_veths.is_empty() {
        return Ok(None);
    }

    // Several networks can share a bridge, so the veth may belong to a saved result of another network.
    let mut saved_results = runtime.saved_results()?;
    // A new result of this network is still unknown to the caller.
    saved_results.retain(|saved| saved.id.network != network.name);
    Ok(network_veths.into_iter().find(|veth| !is_saved_in(veth, &saved_results)).map(|veth| veth.name))
}
