//! The options `allowTo` and `allowFrom` of a new network.

use std::collections::BTreeMap;

use agent_protocol::sort_entries;
use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use model::keys::{bridge, firewall};
use model::{ALLOW_LIST_KEYS, AllowList, OwnerTag};

use super::driver::Driver;

/// The longest list that hosts advertise to each other, in bytes. A whole definition must fit into one gossip message.
const MAX_ADVERTISED_BYTES: usize = 4096;
/// What hosts advertise for a longer list, followed by its hash.
const LONG_LIST: &str = "a long list with the hash ";

pub(crate) const NAMES_NEED_DNS: &str = "the names in allowTo need container DNS, which this network does not have";

pub(crate) fn has_names(options: &BTreeMap<String, String>) -> bool {
    let key = firewall::ALLOW_TO.name;
    options.get(key).is_some_and(|value| AllowList::parse_option(key, value).is_ok_and(|list| !list.names().is_empty()))
}

/// Parses the option `key`, and checks that a network with this driver and these `options` can enforce it.
pub(crate) fn parse(driver: Driver, key: &str, options: &BTreeMap<String, String>) -> Result<Vec<String>, Error> {
    if !driver.is_routed_by_host() {
        return Err(Error::config(
            "the packets of this network do not pass the host's routing, so no rule could refuse them",
        )
        .with_details("use the driver bridge without mode=unmanaged, or overlay"));
    }
    let is_set = |name: &&str| options.get(*name).is_some_and(|value| !["", "0"].contains(&value.as_str()));
    if let Some(name) = [bridge::VLAN.name, bridge::VRF.name].into_iter().find(is_set) {
        return Err(Error::config(format!(
            "with the option {name}, packets can bypass the list; leave one of them out"
        )));
    }
    if key == firewall::ALLOW_FROM.name && is_rootless_podman() {
        return Err(Error::config(netfilter::ROOTLESS_ALLOW_FROM));
    }
    if options[key].starts_with(LONG_LIST) {
        return Err(Error::config("the list is too long to be copied from another host")
            .with_details("create the network on this host with the same option"));
    }
    Ok(AllowList::parse_option(key, &options[key])?.to_strings())
}

/// Replaces each list in `options` that is too long for the gossip by its hash, which hosts can still compare.
pub(crate) fn shorten(options: &mut BTreeMap<String, String>) {
    for (name, value) in options {
        if ALLOW_LIST_KEYS.contains(&name.as_str()) && value.len() > MAX_ADVERTISED_BYTES {
            *value = format!("{LONG_LIST}{}", OwnerTag::short_hash(&sort_entries(value)));
        }
    }
}
