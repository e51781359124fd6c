//! Sets and checks the VLANs of bridge ports, like the command `bridge vlan`. This implements the configuration keys
//! `vlan` and `vlanTrunk` of the plugin `bridge`.

use std::collections::BTreeMap;

use cni_protocol::Error;
use model::{Change, LinkName, Netns, PortVlan, VlanRange};

use crate::errors::drift;
use crate::session::Session;

/// Queues the changes that add `vlans` to a bridge port. Unless `keep_default` is set, first deletes all of the port's
/// VLANs, because the kernel puts every new port into the bridge's default VLAN.
pub(crate) fn set(session: &mut Session<'_>, link: &str, vlans: &[VlanRange], keep_default: bool) -> Result<(), Error> {
    let index = session.index(Netns::Host, link)?;
    if !keep_default {
        let all = VlanRange { first: 1, last: 4094, native: false };
        session.queue(Netns::Host, Change::DeleteVlan(LinkName::Index(index), all));
    }
    for range in vlans {
        session.queue(Netns::Host, Change::AddVlan(LinkName::Index(index), *range));
    }
    Ok(())
}

/// Sets the VLANs of a port that is down. A port that is up is already configured and in use, so it is not changed.
pub(crate) fn ensure(
    session: &mut Session<'_>,
    link: &str,
    vlans: &[VlanRange],
    keep_default: bool,
) -> Result<(), Error> {
    if session.link(Netns::Host, link)?.is_some_and(|link| link.up) {
        return Ok(());
    }
    set(session, link, vlans, keep_default)?;
    session.flush()
}

/// Checks that a bridge port has the given VLANs.
///
/// If the port is also in a VLAN that `vlans` does not list, networks are not separated as configured. The check then
/// fails, except in two cases:
///
/// - `keep_default` is set, so the port is meant to stay in the bridge's default VLAN.
/// - The port has no link alias, which means that the reference plugin created it, not cnm. Older versions of that
///   plugin, such as 1.1.1, always leave the port in the default VLAN.
pub(crate) fn check(
    session: &mut Session<'_>,
    link: &str,
    vlans: &[VlanRange],
    keep_default: bool,
) -> Result<(), Error> {
    let differs = |difference: String| Err(drift(format!("bridge port {link} on the host"), difference));
    let Some(port) = session.link(Netns::Host, link)? else { return differs("is missing".into()) };
    if port.port.is_none() {
        return differs("is not attached to a bridge".into());
    }
    let port_vlans = session.kernel.vlans(Netns::Host, port.index)?;
    let wanted = expand(vlans);
    for vlan in wanted.values() {
        match port_vlans.iter().find(|actual| actual.id == vlan.id) {
            Some(actual) if actual == vlan => {}
            Some(actual) => return differs(format!("has {actual}, not {vlan}")),
            None => return differs(format!("lacks {vlan}")),
        }
    }
    match port_vlans.iter().find(|vlan| !wanted.contains_key(&vlan.id)) {
        Some(other) if !keep_default && !port.alias.is_empty() => {
            differs(format!("has {other}, which is not in the network configuration"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Expands VLAN ranges into a map from each VLAN id to its settings. If an id is in several ranges, the last of these
/// ranges decides its settings, as in the kernel.
fn expand(ranges: &[VlanRange]) -> BTreeMap<u16, PortVlan> {
    let each = |range: &VlanRange| {
        let native = range.native;
        (range.first..=range.last).map(move |id| (id, PortVlan { id, pvid: native, untagged: native }))
    };
    ranges.iter().flat_map(each).collect()
}
