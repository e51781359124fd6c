//! Which container has which port of the host, in both backends of `portmap`.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use cni::Error;
use cni::json::same_key;
use libcni::cache::Attachment;
use libcni::configuration::NetworkConfig;
use libcni::endpoint::{Locator, NetnsState};
use libcni::plugin_chain::network_of;
use libcni::runtime::Runtime;
use netfilter::{HostFirewall, Redirection};
use serde_json::Value;

/// A published port and its container.
pub(crate) struct HeldPort<'a> {
    pub(crate) port: Redirection,
    pub(crate) holder: &'a Attachment,
}

impl HeldPort<'_> {
    /// Whether it is published at an address of the host. `None` stands for all addresses.
    pub(crate) fn is_at(&self, host: Option<IpAddr>) -> bool {
        let is_of_family = host.is_none_or(|host| host.is_ipv6() == self.port.target.0.is_ipv6());
        is_of_family && self.port.host.zip(host).is_none_or(|(own, host)| host.is_unspecified() || own == host)
    }
}

/// The ports of the running containers, except those that several containers may have.
pub(crate) fn list<'a>(runtime: &Runtime, attachments: &'a [Attachment]) -> Result<Vec<HeldPort<'a>>, Error> {
    list_of(runtime, attachments, NetnsState::Exists)
}

/// Like [`list`], for the containers whose network namespace has this state.
pub(crate) fn list_of<'a>(
    runtime: &Runtime,
    attachments: &'a [Attachment],
    state: NetnsState,
) -> Result<Vec<HeldPort<'a>>, Error> {
    let locator = Locator::default();
    let holders = attachments.iter().filter(|attachment| {
        !mappings(attachment).is_empty()
            && network_of(runtime, attachment).is_ok_and(|network| !shares_ports(&network))
            && locator.netns_state(attachment) == state
    });
    let holders: HashMap<IpAddr, &Attachment> =
        holders.flat_map(|attachment| attachment.ips().map(move |ip| (ip, attachment))).collect();
    if holders.is_empty() {
        return Ok(Vec::new());
    }

    let ports = HostFirewall::new(linux::is_own_address).redirections()?;
    Ok(ports.into_iter().filter_map(|port| Some(HeldPort { holder: holders.get(&port.target.0)?, port })).collect())
}

/// The entries of an attachment's `portMappings`.
pub fn mappings(attachment: &Attachment) -> &[Value] {
    attachment.capabilities.get("portMappings").and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// A field of an entry of `portMappings`. Keys are case-insensitive, as in Go: containerd writes `HostPort`.
pub fn mapping_field<'a>(mapping: &'a Value, key: &str) -> &'a Value {
    let mut fields = mapping.as_object().into_iter().flatten();
    fields.rfind(|(written, _)| same_key(written, key)).map_or(&Value::Null, |(_, value)| value)
}

/// The indexes of the attachments that may wait for a port, because an older one has the same number. The oldest is
/// first.
pub(crate) fn waiting(runtime: &Runtime, attachments: &[Attachment]) -> Vec<usize> {
    let mut indexes = Vec::from_iter((0..attachments.len()).filter(|&index| !mappings(&attachments[index]).is_empty()));
    indexes.sort_by_cached_key(|&index| runtime.cache.saved_at(&attachments[index]));
    let mut taken = HashSet::new();
    indexes.retain(|&index| {
        let ports = mappings(&attachments[index]).iter().filter_map(|one| mapping_field(one, "hostPort").as_u64());
        let ports: HashSet<u64> = ports.collect();
        let is_taken = !taken.is_disjoint(&ports);
        taken.extend(ports);
        is_taken
    });
    indexes
}

/// Whether several containers of a network can have one port: with `ingress`, or with conditions.
pub(crate) fn shares_ports(network: &NetworkConfig) -> bool {
    network.portmaps().any(|portmap| portmap.has_ingress() || portmap.has_conditions())
}
