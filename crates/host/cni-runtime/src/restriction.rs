//! Keeps a running container restricted by its network's allow-lists between the calls of two plugins.

use std::fs::File;

use cni_protocol::Error;
use ipnet::IpNet;
use linux::Linux;
use model::{
    ALLOW_LIST_KEYS, AttachmentId, Change, HostLock, Intent, Kernel, KernelNames, LinkName, LockMode, Netns, OwnerTag,
    Restriction, RuleOwnerId, is_shared_group,
};
use system::lock::lock_allow_lists;

use crate::configuration::NetworkConfig;
use crate::plugin_kind::PluginKind;
use crate::runtime::Runtime;

/// Installs a network's lists before cnm's main plugin creates the container's interface. A running container could
/// otherwise use the interface until the plugin `firewall` is called.
///
/// Without the interface, the lists look stale. The returned lock keeps other calls from deleting them.
pub(crate) fn install_early(
    runtime: &Runtime,
    network: &NetworkConfig,
    attachment: &AttachmentId,
) -> Result<Option<File>, Error> {
    let lists = runtime.allow_lists(network)?;
    if !lists.restricts() {
        return Ok(None);
    }
    let bridge = network.bridge_name();
    let is_ptp = network.main_plugin().kind() == PluginKind::Ptp;
    if !is_ptp && (bridge.is_none() || network.driver_conf().is_unmanaged()?) {
        return Ok(None);
    }

    // Another program's bridge may be the host's uplink. `firewall` examines such a bridge first.
    let mut host = Linux::open(None)?;
    let device = bridge.unwrap_or_else(|| attachment.host_link());
    let link = host.link(Netns::Host, &LinkName::Name(device.clone()))?;
    if link.is_some_and(|link| !is_shared_group(link.group) || link.name != device) {
        return Ok(None);
    }

    let subnets = network.ip_subnets().iter().map(IpNet::trunc).collect();
    let intent = Intent::Restrict(Restriction {
        lists,
        device,
        is_bridge: !is_ptp,
        is_foreign: false,
        subnets,
        shared: !is_ptp,
        bypass: None,
    });
    let owner = if is_ptp { attachment.tag() } else { OwnerTag::shared(&attachment.network) };
    let lock = lock_allow_lists(&owner)?;
    let installed = HostLock::take(&mut host, LockMode::Exclusive)?.kernel().firewall().install(attachment, &[intent]);
    match installed {
        // The other network's lists may be stale, which `firewall` finds out.
        Err(error) if error.errno == model::errno::EEXIST => Ok(None),
        installed => Ok(installed.map(|()| Some(lock))?),
    }
}

/// Undoes [`install_early`] after a failed ADD, unless other containers need the rules.
pub(crate) fn delete_unused(network: &str) -> Result<(), Error> {
    let is_of_network = |owner: &RuleOwnerId| owner.network() == Some(network);
    lifecycle::delete_selected_stale_rules(&mut Linux::open(None)?, &is_of_network).map(drop)
}

/// Brings a container's link down before DEL if the network uses `ptp`, where the lists go before the link.
pub(crate) fn disable_link(network: &NetworkConfig, attachment: &AttachmentId) -> Result<(), Error> {
    if network.main_plugin().kind() != PluginKind::Ptp {
        return Ok(());
    }
    if network.has_allow_lists() || netfilter::applied_allow_lists(&network.name, None) != Ok(None) {
        // Ignore the result: the link may be gone, and DEL must go on in any case.
        Linux::open(None)?.apply(Netns::Host, &[Change::Up(LinkName::Name(attachment.host_link()), false)]);
    }
    Ok(())
}

/// Returns an error for each plugin of another project that would ignore a running container's lists.
pub(crate) fn find_ignored(runtime: &Runtime, network: &NetworkConfig) -> Vec<Error> {
    if !network.has_allow_lists() {
        return Vec::new();
    }
    let mut ignored = runtime.find_ignored_keys(network);
    ignored.retain(|ignored| ignored.keys.iter().any(|key| ALLOW_LIST_KEYS.contains(&key.name)));
    let advice = "let the network use cnm's plugin firewall";
    ignored.iter().map(|ignored| Error::config(ignored.to_string()).with_details(advice)).collect()
}
