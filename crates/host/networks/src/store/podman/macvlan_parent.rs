//! Notices a macvlan network of podman that has lost its parent. podman does not pass Compose's `driver_opts` on.

use cni_protocol::Error;
use cni_protocol::json::Node;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::is_rootless_podman;
use linux::Linux;
use model::{Kernel, LinkName, Netns, Parent};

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
    let subnets = network.ip_subnets();
    let mut addresses = host.all_addresses(Netns::Host)?;
    addresses.retain(|(_, address)| {
        subnets.iter().any(|subnet| subnet.contains(&address.addr()) || address.contains(&subnet.addr()))
    });
    if addresses.iter().any(|(index, _)| *index == uplink.index) {
        return Ok(None);
    }
    let Some(&(index, address)) = addresses.first() else { return Ok(None) };
    let Some(link) = host.link(Netns::Host, &LinkName::Index(index))? else { return Ok(None) };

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
