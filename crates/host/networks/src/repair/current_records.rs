//! Reads the firewall records of connected containers, and gives them their networks' present settings.
//!
//! A record has the values of the container's ADD. But a network's containers share the allow-lists and
//! `acceptPublishedPorts`, so an old value would undo a change for all of them.

use std::collections::HashMap;

use cni_protocol::json::Json;
use cni_protocol::{AttachmentId, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::{NetworkConfig, ok_unless_unreadable};
use cni_runtime::plugin_chain::network_of;
use cni_runtime::plugin_choice::PluginOrigin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::repair::{RepairMode, is_main_plugin_foreign};
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use linux::Linux;
use model::{
    ACCEPT_PUBLISHED_PORTS, AllowLists, Intent, Kernel, KernelNames, Link, LinkKind, LinkName, Netns, OwnerTag,
    PluginRules, Restriction, is_shared_group,
};
use netfilter::records::{PLUGINS, Record};

use crate::store;

/// What holds for a network now.
#[derive(Debug, Clone, Default)]
struct Settings {
    /// `None` leaves the lists as they were last applied.
    lists: Option<AllowLists>,
    /// The value of `acceptPublishedPorts`, which is `null` if it is unset. `None` leaves it as it was last applied.
    accepts_published: Option<Json>,
    /// The plugins whose rules must not be restored.
    skipped: Vec<PluginRules>,
}

impl Settings {
    fn of(runtime: &Runtime, network: &NetworkConfig) -> Result<Self, Error> {
        let accepts_published =
            network.has_plugin(PluginKind::Firewall).then(|| network.accept_published_ports().unwrap_or(Json::Null));
        Ok(Self { lists: Some(runtime.allow_lists(network)?), accepts_published, skipped: Vec::new() })
    }
}

/// The records of an attachment that a repair may restore.
#[derive(Debug)]
pub(super) struct CurrentRecords {
    pub(super) records: Vec<Record>,
    /// Whether none is left out, and the container has only rules that cnm has created. A container of the reference
    /// plugins may have theirs instead.
    pub(super) is_complete: bool,
    /// Whether the records lack allow-lists that may apply, so that the plugin must restore these before any port.
    pub(super) lacks_lists: bool,
}

/// Reads the records of one repair.
pub(super) struct RecordReader<'a> {
    runtime: &'a Runtime,
    mode: RepairMode,
    kernel: Linux,
    /// The settings for each saved configuration.
    settings: HashMap<Vec<u8>, Settings>,
    /// The files of the networks that have a container without a saved result.
    files: HashMap<String, Option<NetworkConfig>>,
    /// The host's links, once a veth was not found by its name.
    links: Option<Vec<Link>>,
}

impl<'a> RecordReader<'a> {
    pub(super) fn open(runtime: &'a Runtime, mode: RepairMode) -> Result<Self, Error> {
        let kernel = Linux::open(None)?;
        Ok(Self { runtime, mode, kernel, settings: HashMap::new(), files: HashMap::new(), links: None })
    }

    /// Returns the records of an attachment. `None` if it has none, or if their veth is gone.
    pub(super) fn read(
        &mut self,
        id: &AttachmentId,
        saved: Option<&SavedResult>,
    ) -> Result<Option<CurrentRecords>, Error> {
        let Some(mut driver) = Record::read(id, PluginRules::Driver)? else { return Ok(None) };
        let Some(veth) = self.find_veth(&driver)? else { return Ok(None) };
        let mut firewall = Record::read(id, PluginRules::Firewall)?;
        let restriction = self.describe_restriction(id, &veth, firewall.as_ref())?;
        let bridge = restriction.as_ref().filter(|one| one.is_bridge).map(|one| one.device.clone());
        let applied = netfilter::applied_allow_lists(&id.network, bridge.as_deref())?;
        let settings = match saved {
            Some(saved) => self.read_settings_once(saved)?,
            None => self.read_unsaved_settings(&id.network, bridge.as_deref(), applied.as_ref())?,
        };

        let was_restricted = firewall.as_ref().is_some_and(|record| record.intents.iter().any(is_restriction));
        if let Some(record) = &mut firewall {
            record.intents.retain(|intent| !is_restriction(intent));
            let value = match settings.accepts_published {
                None => netfilter::applied_value(&id.network, bridge.as_deref(), ACCEPT_PUBLISHED_PORTS)?,
                value => value,
            };
            set_accepts_published(record, value);
        }

        let mut lacks_lists = false;
        let has_applied_lists = applied.is_some();
        match (settings.lists.or(applied), restriction) {
            (Some(lists), Some(restriction)) if lists.restricts() && (has_applied_lists || was_restricted) => {
                // A container that is older than its network's lists may lack the plugin `firewall`.
                let record = firewall.as_mut().unwrap_or(&mut driver);
                record.intents.insert(0, Intent::Restrict(Restriction { lists, ..restriction }));
            }
            (Some(lists), _) if !lists.restricts() && !has_applied_lists => {}
            (None, _) if !was_restricted => {}
            // The lists are unknown, or only the plugin can add the first list or delete the last one.
            _ => {
                firewall = None;
                lacks_lists = true;
            }
        }

        let ports = Record::read(id, PluginRules::Portmap)?;
        let mut records = Vec::from_iter([firewall, Some(driver), ports].into_iter().flatten());
        records.retain(|record| !settings.skipped.contains(&record.plugin));
        let is_complete = !lacks_lists && veth.name == id.host_link() && settings.skipped.is_empty();
        Ok(Some(CurrentRecords { records, is_complete, lacks_lists }))
    }

    fn find_veth(&mut self, driver: &Record) -> Result<Option<Link>, Error> {
        if let Some(link) = self.kernel.link(Netns::Host, &LinkName::Name(driver.attachment.host_link()))? {
            return Ok(driver.is_connected_by(&link).then_some(link));
        }
        // A veth that cnm has taken over from the reference plugins has another name.
        let links = match &mut self.links {
            Some(links) => links,
            unlisted => unlisted.insert(linux::list_host_links()?),
        };
        Ok(links.iter().find(|link| driver.is_connected_by(link)).cloned())
    }

    fn read_settings_once(&mut self, saved: &SavedResult) -> Result<Settings, Error> {
        if let Some(settings) = self.settings.get(&saved.config) {
            return Ok(settings.clone());
        }
        let settings = read_settings(self.runtime, saved, self.mode)?;
        self.settings.insert(saved.config.clone(), settings.clone());
        Ok(settings)
    }

    /// Returns the settings for a container without a saved result. They are unknown without a valid file.
    fn read_unsaved_settings(
        &mut self,
        network: &str,
        bridge: Option<&str>,
        applied: Option<&AllowLists>,
    ) -> Result<Settings, Error> {
        if !self.files.contains_key(network) {
            let file = ok_unless_unreadable(store::network(self.runtime, network))?;
            self.files.insert(network.to_owned(), file.filter(|file| file.name == network));
        }
        let is_on_bridge = |file: &&NetworkConfig| bridge.is_none() || file.primary_bridge_name().as_deref() == bridge;
        let file = self.files[network].as_ref().filter(is_on_bridge);
        let mut settings = file.and_then(|file| Settings::of(self.runtime, file).ok()).unwrap_or_default();
        // Only the plugin can delete a network's last list, and it is not called for this container.
        settings.lists.take_if(|lists| applied.is_some() && !lists.restricts());
        Ok(settings)
    }

    /// Returns where lists would apply to an attachment, without the lists. `None` if that is unknown.
    fn describe_restriction(
        &mut self,
        id: &AttachmentId,
        veth: &Link,
        firewall: Option<&Record>,
    ) -> Result<Option<Restriction>, Error> {
        for intent in firewall.iter().flat_map(|record| &record.intents) {
            if let Intent::Restrict(restriction) = intent {
                return Ok(Some(restriction.clone()));
            }
        }
        // Lists that a network gains reach a further container on its bridge without a call of the plugin.
        if veth.master == 0 {
            return Ok(None);
        }
        let master = self.kernel.link(Netns::Host, &LinkName::Index(veth.master))?;
        let bridge = master.filter(|link| matches!(link.kind, LinkKind::Bridge { vlan_filtering: false }));
        Ok(bridge.map(|bridge| Restriction {
            lists: AllowLists::default(),
            is_bridge: true,
            is_foreign: !is_shared_group(bridge.group),
            device: bridge.name,
            subnets: OwnerTag::addresses(&veth.alias).iter().map(IpNet::trunc).collect(),
            shared: veth.name == id.host_link(),
            bypass: None,
        }))
    }
}

pub(super) const fn is_restriction(intent: &Intent) -> bool {
    matches!(intent, Intent::Restrict(_))
}

fn set_accepts_published(record: &mut Record, value: Option<Json>) {
    let Some(value) = value else { return };
    for intent in &mut record.intents {
        if let Intent::Forward(forwarding) = intent {
            forwarding.accepts_published = (value != Json::Null).then(|| value == Json::Bool(true));
        }
    }
}

/// Reads the network's file, and finds out whose plugins will disconnect the container. Another project's plugin would
/// leave the restored rules behind.
fn read_settings(runtime: &Runtime, saved: &SavedResult, mode: RepairMode) -> Result<Settings, Error> {
    let mut network = network_of(runtime, saved)?;
    runtime.refresh(&mut network)?;
    let runtime = runtime.for_network(&network);

    let mut skipped = Vec::new();
    if is_main_plugin_foreign(&runtime, &network)? {
        skipped.extend_from_slice(if mode == RepairMode::HostOnly { &PLUGINS } else { &[PluginRules::Driver] });
    }
    for plugin in &network.plugins {
        let rules = match plugin.kind() {
            _ if plugin.may_enforce_allow_lists() => PluginRules::Firewall,
            PluginKind::Portmap => PluginRules::Portmap,
            _ => continue,
        };
        if runtime.plugin_origin(&plugin.name)? == PluginOrigin::Foreign {
            skipped.push(rules);
        }
    }
    Ok(Settings { skipped, ..Settings::of(&runtime, &network)? })
}
