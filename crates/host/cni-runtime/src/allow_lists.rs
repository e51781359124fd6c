//! The runtime's part of a network's allow-lists: it finds the current lists for a repair, and keeps a running
//! container restricted between the calls of two plugins.

use std::fs::File;

use cni_protocol::Error;
use cni_protocol::json::{Json, Node};
use ipnet::IpNet;
use linux::Linux;
use model::{
    ALLOW_LIST_KEYS, AllowLists, AttachmentId, Change, HostLock, Intent, Kernel, KernelNames, LinkName, LockMode,
    Netns, OwnerTag, Restriction, RuleOwnerId, is_shared_group,
};
use system::lock::lock_allow_lists;

use crate::configuration::{NetworkConfig, Plugin, find_firewalls, has_list_key};
use crate::plugin_kind::PluginKind;

/// The start of the error for a mistake in the lists of a network with running containers.
const LISTS_STAY: &str = "the allow-lists stay as they were";

impl NetworkConfig {
    /// Returns the keys `allowTo` and `allowFrom` of the plugin `firewall`.
    ///
    /// # Errors
    /// If a list is invalid, or the plugin is listed several times with different lists.
    pub fn allow_lists(&self) -> Result<AllowLists, Error> {
        let mut all = Vec::new();
        for firewall in find_firewalls(&self.plugins) {
            all.push(AllowLists::read(&Node::root(&self.plugins[firewall].conf))?);
        }
        all.dedup();
        if all.len() > 1 {
            return Err(Error::config("the plugin firewall has different allow-lists; list the plugin only once"));
        }
        Ok(all.pop().unwrap_or_default())
    }

    /// Whether the network has an allow-list, even an invalid one.
    pub fn has_allow_lists(&self) -> bool {
        self.allow_lists() != Ok(AllowLists::default())
    }

    fn set_allow_lists(&mut self, lists: &AllowLists) -> Result<(), Error> {
        // The file may have gained the plugin since the container's ADD. Removing its lists again needs it, too.
        // A plugin with an unknown name may be a link to `firewall`, whose lists a second entry would delete.
        if find_firewalls(&self.plugins).is_empty()
            && !self.plugins.iter().any(has_list_key)
            && (lists.restricts() || netfilter::has_allow_lists(&self.name, self.bridge_name().as_deref())?)
        {
            let conf = Json::Object(vec![("type".into(), "firewall".into())]);
            let firewall = Plugin { name: "firewall".into(), conf, capabilities: Vec::new() };
            self.plugins.insert(self.main_plugin_index() + 1, firewall);
        }
        for firewall in find_firewalls(&self.plugins) {
            lists.write(&mut self.plugins[firewall].conf);
        }
        Ok(())
    }
}

/// Updates the lists in `network`, a configuration that was saved at a container's ADD, to the `current` ones in
/// the network's file.
///
/// Without a valid file, the lists that were last applied stay. Returns the file's mistake, if it has one.
pub(crate) fn update(
    network: &mut NetworkConfig,
    current: Option<Result<AllowLists, Error>>,
) -> Result<Option<Error>, Error> {
    let mistake = match current {
        Some(Ok(lists)) => {
            network.set_allow_lists(&lists)?;
            return Ok(None);
        }
        Some(Err(error)) => Some(error.context(LISTS_STAY)),
        None => None,
    };
    if let Some(lists) = netfilter::applied_allow_lists(&network.name, network.bridge_name().as_deref())? {
        network.set_allow_lists(&lists)?;
    }
    // A network without lists may have an invalid file for other reasons, which do not concern a running container.
    Ok(mistake.filter(|error| network.has_allow_lists() || ALLOW_LIST_KEYS.iter().any(|key| error.msg.contains(key))))
}

/// Whether a repair's `error` is a mistake in the lists of the network's file, with which no container can start.
#[must_use]
pub fn is_list_mistake(error: &Error) -> bool {
    error.msg.starts_with(LISTS_STAY)
}

/// Installs a network's lists before cnm's main plugin creates the container's interface. A running container could
/// otherwise use the interface until the plugin `firewall` is called.
///
/// Without the interface, the lists look stale. The returned lock keeps other calls from deleting them.
pub(crate) fn install_early(network: &NetworkConfig, attachment: &AttachmentId) -> Result<Option<File>, Error> {
    let lists = network.allow_lists()?;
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
