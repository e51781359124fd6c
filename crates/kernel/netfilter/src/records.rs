//! The *records*: what each plugin has asked of the firewall for an attachment, in files that outlive a flush.
//!
//! Only an endpoint with a veth on the host has records, because that link shows whether they still count. A record's
//! file is named `TAG.PLUGIN`. A file that cannot be parsed counts as missing: it may be half written.

use std::collections::HashSet;
use std::io;
use std::time::SystemTime;

use model::{
    AttachmentId, Intent, KernelError, KernelNames, Link, OwnerTag, PluginRules, Protocol, Publication, network_group,
};
use serde::{Deserialize, Serialize};
use system::file::run_files::RunFiles;

/// The directories of the records.
pub const FILES: RunFiles = RunFiles { preferred: "/run/cnm-records", fallback: "/var/lib/cni/records" };

/// The plugins that have records.
pub const PLUGINS: [PluginRules; 3] = [PluginRules::Driver, PluginRules::Firewall, PluginRules::Portmap];

/// The intents of one plugin for one attachment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The attachment whose rules these are.
    pub attachment: AttachmentId,
    /// The plugin whose DEL deletes the rules.
    pub plugin: PluginRules,
    /// The index of the veth on the host. Other plugins may have connected a container with the same id since.
    pub(crate) veth: u32,
    /// Says who owns a host port that several records publish, and tells this ADD from a later one with the same id.
    pub rank: Rank,
    /// What the plugin's last ADD or REPAIR has installed.
    pub intents: Vec<Intent>,
    /// If ADD has left a port to an owner whose rules were missing: the handle that cnm's table had then.
    pub(crate) omitted_in: Option<u64>,
}

/// A record's place among those that publish the same host port. The lowest rank owns the port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank {
    /// When the container has begun to publish the port, in any of its networks.
    pub(crate) since: SystemTime,
    /// The place among the container's networks.
    pub(crate) position: u32,
}

impl Rank {
    /// Returns the rank of a container's first network.
    #[must_use]
    pub const fn at(since: SystemTime) -> Self {
        Self { since, position: 0 }
    }
}

impl Record {
    /// Reads a record. `None` if it is missing.
    pub fn read(attachment: &AttachmentId, plugin: PluginRules) -> Result<Option<Self>, KernelError> {
        read_file(&file_name(&attachment.tag(), plugin))
    }

    /// Reads all records of a plugin, even if their containers have ended without DEL.
    pub fn read_all(plugin: PluginRules) -> Result<Vec<Self>, KernelError> {
        let mut names = FILES.names().map_err(file_error("list"))?;
        names.retain(|name| name.ends_with(suffix(plugin)));
        names.iter().filter_map(|name| read_file(name).transpose()).collect()
    }

    /// Whether DEL or GC has deleted the record since it was read.
    pub fn is_deleted(&self) -> Result<bool, KernelError> {
        Ok(FILES.read(&file_name(&self.attachment.tag(), self.plugin)).map_err(file_error("read"))?.is_none())
    }

    /// Whether `link` is the attachment's veth, and DEL has not begun to delete it.
    #[must_use]
    pub fn is_connected_by(&self, link: &Link) -> bool {
        link.index == self.veth
            && link.group == network_group(&self.attachment.network)
            && OwnerTag::read(&link.alias).is_some_and(|tag| tag == self.attachment.tag())
    }

    /// Returns the record's requests to publish ports.
    pub fn publications(&self) -> impl Iterator<Item = &Publication> {
        self.intents.iter().filter_map(Intent::publication)
    }

    /// Whether both records publish a host port with the same number and protocol.
    #[must_use]
    pub fn shares_port_with(&self, other: &Self) -> bool {
        let ports = HashSet::<_>::from_iter(self.host_ports());
        other.host_ports().any(|port| ports.contains(&port))
    }

    /// Returns the protocols and numbers of the published host ports.
    pub fn host_ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.publications().flat_map(|publication| &publication.ports).map(|port| (port.protocol, port.port))
    }

    pub(crate) fn write(&self) -> Result<(), KernelError> {
        let write = || FILES.write(&file_name(&self.attachment.tag(), self.plugin), &serde_json::to_vec(self)?);
        write().map_err(file_error("write"))
    }
}

/// Returns the plugins whose records the DEL of `plugin` deletes. No record counts without the driver's.
pub(crate) const fn ending_with(plugin: &PluginRules) -> &[PluginRules] {
    if matches!(plugin, PluginRules::Driver) { &PLUGINS } else { std::slice::from_ref(plugin) }
}

/// Deletes an attachment's records of the `plugins`.
pub(crate) fn delete(tag: &OwnerTag, plugins: &[PluginRules]) -> Result<(), KernelError> {
    FILES.remove(&Vec::from_iter(plugins.iter().map(|plugin| file_name(tag, *plugin)))).map_err(file_error("delete"))
}

/// Deletes the records of the `plugins` for the attachments of `network` that `is_valid` rejects.
pub(crate) fn delete_invalid(
    network: &str,
    plugins: &[PluginRules],
    is_valid: impl Fn(&OwnerTag) -> bool,
) -> Result<(), KernelError> {
    let hash = OwnerTag::network_hash(network);
    let mut names = Vec::from_iter(FILES.names().map_err(file_error("list"))?);
    names.retain(|name| plugins.iter().any(|plugin| name.ends_with(suffix(*plugin))));
    names.retain(|name| OwnerTag::read(name).is_some_and(|tag| tag.network == hash && !is_valid(&tag)));
    FILES.remove(&names).map_err(file_error("delete"))
}

const fn suffix(plugin: PluginRules) -> &'static str {
    match plugin {
        PluginRules::Driver => ".driver",
        PluginRules::Firewall => ".firewall",
        PluginRules::Portmap => ".portmap",
    }
}

fn file_name(tag: &OwnerTag, plugin: PluginRules) -> String {
    format!("{tag}{}", suffix(plugin))
}

fn read_file(name: &str) -> Result<Option<Record>, KernelError> {
    let content = FILES.read(name).map_err(file_error("read"))?;
    Ok(content.and_then(|content| serde_json::from_slice(&content).ok()))
}

fn file_error(verb: &str) -> impl Fn(io::Error) -> KernelError {
    move |error| KernelError::io(format!("{verb} the records in {}", FILES.preferred), &error)
}

#[cfg(test)]
mod tests {
    use model::{Backend, Hairpin, PublishedPort, SetMark};
    use proptest::prelude::*;

    use super::*;

    fn record(ports: Vec<PublishedPort>) -> Record {
        let publication = Publication {
            target: "10.1.2.3/24".parse().unwrap(),
            device: Some("cni0".into()),
            ports,
            confined_ports: Vec::new(),
            has_default_route: true,
            masquerade: Hairpin::SameNetwork,
            backend: Backend::Nftables,
            conditions: vec!["iifname".into(), "\"eth0\"".into()],
            mark: SetMark::Bit(13),
            ingress: false,
            may_wait: true,
            has_forwarder: false,
            gives_way: false,
        };
        Record {
            attachment: AttachmentId::new("web", "c0ffee", "eth0"),
            plugin: PluginRules::Portmap,
            veth: 7,
            rank: Rank::at(SystemTime::UNIX_EPOCH),
            omitted_in: None,
            intents: vec![Intent::Publish(publication)],
        }
    }

    #[test]
    fn a_range_of_ports_is_one_value() {
        let port = |port| PublishedPort { protocol: Protocol::Udp, host: None, port, target_port: port };
        let json = serde_json::to_string(&record((40000..50000).map(port).collect())).unwrap();
        assert!(json.contains("10000") && !json.contains("40001"), "{json:.1000}");
    }

    proptest! {
        #[test]
        fn ports_are_read_as_they_were_written(
            numbers in prop::collection::vec((65532..=u16::MAX, 65532..=u16::MAX, any::<bool>()), 0..30),
        ) {
            let port = |(port, target_port, is_tcp)| {
                let protocol = if is_tcp { Protocol::Tcp } else { Protocol::Udp };
                PublishedPort { protocol, host: None, port, target_port }
            };
            let record = record(numbers.into_iter().map(port).collect());
            prop_assert_eq!(serde_json::from_slice::<Record>(&serde_json::to_vec(&record)?)?, record);
        }
    }
}
