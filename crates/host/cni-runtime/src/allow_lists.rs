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

use crate::configuration::{NetworkConfig, Plugin};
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
        for firewall in self.plugins.iter().filter(|plugin| plugin.may_enforce_allow_lists()) {
            all.push(AllowLists::read(&Node::root(&firewall.conf))?);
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

    /// Returns the name of the plugin that enforces the network's lists, or would do so.
    pub(crate) fn firewall_name(&self) -> &str {
        let firewall = self.plugins.iter().find(|plugin| plugin.may_enforce_allow_lists());
        firewall.map_or("firewall", |plugin| &plugin.name)
    }

    /// Writes `lists` into the plugins that enforce them, and into the plugin `firewall_name`.
    fn set_allow_lists(&mut self, lists: &AllowLists, firewall_name: &str) -> Result<(), Error> {
        let is_firewall = |plugin: &Plugin| plugin.may_enforce_allow_lists() || plugin.name == firewall_name;
        // The file may have gained the plugin since the container's ADD. Removing its lists again needs it, too.
        if !self.plugins.iter().any(is_firewall)
            && (lists.restricts() || netfilter::has_allow_lists(&self.name, self.bridge_name().as_deref())?)
        {
            let conf = Json::Object(vec![("type".into(), firewall_name.into())]);
            let firewall = Plugin { name: firewall_name.into(), conf, capabilities: Vec::new() };
            self.plugins.insert(self.main_plugin_index() + 1, firewall);
        }
        for firewall in self.plugins.iter_mut().filter(|plugin| is_firewall(plugin)) {
            lists.write(&mut firewall.conf);
        }
        Ok(())
    }
}

/// The lists in a network's file.
pub(crate) struct CurrentLists {
    lists: AllowLists,
    firewall_name: String,
}

impl CurrentLists {
    pub(crate) fn read(network: &NetworkConfig) -> Result<Self, Error> {
        let lists = network.allow_lists().map_err(|error| error.context(network.file.display().to_string()))?;
        Ok(Self { lists, firewall_name: network.firewall_name().to_owned() })
    }
}

/// Updates the lists in `network`, a configuration that was saved at a container's ADD, to the `current` ones in
/// the network's file.
///
/// Without a valid file, the lists that were last applied stay. Returns the file's mistake, if it has one.
pub(crate) fn update(
    network: &mut NetworkConfig,
    current: Option<Result<CurrentLists, Error>>,
) -> Result<Option<Error>, Error> {
    let mistake = match current {
        Some(Ok(CurrentLists { lists, firewall_name })) => {
            network.set_allow_lists(&lists, &firewall_name)?;
            return Ok(None);
        }
        Some(Err(error)) => Some(error.context(LISTS_STAY)),
        None => None,
    };
    if let Some(lists) = netfilter::applied_allow_lists(&network.name, network.bridge_name().as_deref())? {
        network.set_allow_lists(&lists, "firewall")?;
    }
    // A network without lists may have an invalid file for other reasons, which do not concern a running container.
    Ok(mistake.filter(|error| network.has_allow_lists() || ALLOW_LIST_KEYS.iter().any(|key| error.msg.contains(key))))
}

/// Whether a repair's `error` says that the lists in the network's file cannot be read. No container can then start.
#[must_use]
pub fn is_list_mistake(error: &Error) -> bool {
    error.msg.contains(LISTS_STAY)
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
