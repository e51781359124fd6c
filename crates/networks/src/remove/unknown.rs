//! Finds containers that the reference plugins have connected, and that no runtime has saved where cnm looks.

use cni::Error;
use libcni::cache::Attachment;
use libcni::configuration::NetworkConfig;
use libcni::endpoint::recorded_veths;
use libcni::plugin_kind::PluginKind;
use libcni::runtime::Runtime;
use linux::Linux;
use model::{Kernel, Link, LinkName, Netns};

/// The name of a veth on the host that connects such a container to a network of the type `bridge` or `ptp`. `known`
/// are attachments of the network, which may be deleted by now.
///
/// # Errors
/// If the links or the saved results cannot be read.
pub(super) fn find_veth(
    runtime: &Runtime,
    network: &NetworkConfig,
    known: &[Attachment],
) -> Result<Option<String>, Error> {
    let driver = network.main_plugin();
    let mut host = Linux::open(None)?;
    let mut veths =
        host.select_links(&|link| lifecycle::is_reference_name(&link.name) && link.parent_netns.is_some())?;
    let is_in = |veth: &Link, all: &[Attachment]| all.iter().flat_map(recorded_veths).any(|name| name == veth.name);
    veths.retain(|veth| !is_in(veth, known));

    let mut of_network = Vec::new();
    for veth in veths {
        let belongs = match driver.kind() {
            PluginKind::Bridge => {
                let bridge = network.bridge_name().unwrap_or_default();
                let master = host.link(Netns::Host, &LinkName::Name(bridge))?;
                master.is_some_and(|master| master.index == veth.master)
            }
            PluginKind::Ptp => {
                let routes = host.routes(Netns::Host, veth.index).unwrap_or_default();
                let subnets = network.ip_subnets();
                routes.iter().any(|route| subnets.iter().any(|subnet| subnet.contains(&route.dst)))
            }
            _ => false,
        };
        if belongs {
            of_network.push(veth);
        }
    }
    if of_network.is_empty() {
        return Ok(None);
    }

    // Several networks can have the same bridge.
    let all = runtime.attachments()?;
    Ok(of_network.into_iter().find(|veth| !is_in(veth, &all)).map(|veth| veth.name))
}
