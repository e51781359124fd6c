//! Notices a macvlan network of podman that has lost its parent. podman does not pass Compose's `driver_opts` on.

use cni_protocol::Error;
use cni_protocol::json::Node;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::is_rootless_podman;
use linux::Linux;
use model::{Kernel, Link, LinkKind, LinkName, Netns, Parent};

/// Returns a problem if a network has no parent, and its subnet is on another interface than the default route's.
pub fn find_wrong_parent(network: &NetworkConfig) -> Result<Option<Error>, Error> {
    let plugin = network.main_plugin();
    // Rootless podman's network namespace has only one of the host's interfaces.
    if network.metadata.origin != Origin::Podman
        || plugin.kind() != PluginKind::Macvlan
        || is_rootless_podman()
        || Parent::of_conf(&Node::root(&plugin.conf), Netns::Host)?.is_some()
    {
        return Ok(None);
    }

    let mut host = Linux::open(None)?;
    let Some(uplink) = host.default_link(Netns::Host)? else { return Ok(None) };
    let uplink = to_lan_link(&mut host, uplink)?;
    let subnets = network.ip_subnets();
    let mut other_lans = Vec::new();
    for (index, address) in host.all_addresses(Netns::Host)? {
        if !subnets.iter().any(|subnet| subnet.contains(&address.addr()) || address.contains(&subnet.addr())) {
            continue;
        }
        let Some(link) = host.link(Netns::Host, &LinkName::Index(index))? else { continue };
        let link = to_lan_link(&mut host, link)?;
        if link.index == uplink.index {
            return Ok(None);
        }
        // Only Ethernet leads to a LAN. A VPN's interface has no MAC address.
        if link.mac.is_some() && link.name != "lo" && link.kind != LinkKind::Dummy {
            other_lans.push((link, address));
        }
    }
    let Some((link, address)) = other_lans.into_iter().next() else { return Ok(None) };

    let name = link.name;
    let error = Error::config(format!(
        "the network has no parent, so its containers are on {}, but its subnet {} is on {name}",
        uplink.name,
        address.trunc()
    ));
    Ok(Some(error.with_details(format!(
        "create it with `-o parent={name}`, or in a Compose file with `labels: {{cnm.parent: {name}}}`, because podman \
         drops `parent` from `driver_opts`"
    ))))
}

/// Returns the parent of a macvlan or ipvlan, such as the shim by which a host reaches its containers. Returns any
/// other link unchanged.
fn to_lan_link(host: &mut Linux, link: Link) -> Result<Link, Error> {
    if !matches!(link.kind, LinkKind::Macvlan { .. } | LinkKind::Ipvlan { .. }) || link.parent_netns.is_some() {
        return Ok(link);
    }
    Ok(host.link(Netns::Host, &LinkName::Index(link.parent))?.unwrap_or(link))
}
