//! Encodes endpoints as gossip entries, and decodes them. Normally an endpoint is one entry, whose key is its MAC
//! address.
//!
//! chitchat cannot send a value that is larger than one message (65,507 bytes), and such a value also blocks all later
//! values from the same host. So an endpoint with thousands of names or ports is split into several entries. The first
//! entry has the usual key. The others have the keys `MAC continued 1`, `MAC continued 2` and so on.

use std::collections::BTreeMap;

use chitchat::NodeState;
use model::Mac;

use crate::cluster::announcements::{EndpointAnnouncement, Endpoints, decode, encode};
use crate::networks::EndpointDetails;

/// The maximum size of an endpoint's JSON, in bytes.
const MAX_BYTES: usize = 60_000;
/// The maximum number of DNS names in each entry of a split endpoint. They take up to 16 kB.
const NAMES_PER_ENTRY: usize = 64;
/// The maximum number of published ports in each entry of a split endpoint. They take up to 16 kB.
const PORTS_PER_ENTRY: usize = 128;

/// Returns the gossip key for one part of an endpoint. Parts are numbered from 0, and only a very large endpoint has
/// more than one part.
fn key(mac: Mac, number: usize) -> String {
    if number == 0 { mac.to_string() } else { format!("{mac} continued {number}") }
}

/// Returns the MAC address of the endpoint to which the entry with this key belongs.
pub(in crate::cluster) fn mac_of_key(key: &str) -> Option<Mac> {
    key.split(' ').next()?.parse().ok()
}

/// Encodes a host's endpoints in one network as key-value pairs for gossip.
pub(in crate::cluster) fn encode_endpoints(endpoints: &Endpoints) -> BTreeMap<String, String> {
    let mut entries = BTreeMap::new();
    for ((mac, announcement), (whole_key, whole)) in endpoints.iter().zip(encode("", endpoints)) {
        if whole.len() <= MAX_BYTES {
            entries.insert(whole_key, whole);
        } else {
            entries.extend(encode("", split(announcement).enumerate().map(|(number, part)| (key(*mac, number), part))));
        }
    }
    entries
}

/// Splits a large endpoint into announcements that each have all of its addresses, and some of its names and ports.
fn split(announcement: &EndpointAnnouncement) -> impl Iterator<Item = EndpointAnnouncement> {
    let EndpointDetails { addresses, names, ports, drained, health } = &announcement.endpoint;
    let mut names = names.iter().cloned();
    let mut ports = ports.iter().copied();
    std::iter::from_fn(move || {
        let endpoint = EndpointDetails {
            addresses: addresses.clone(),
            names: names.by_ref().take(NAMES_PER_ENTRY).collect(),
            ports: ports.by_ref().take(PORTS_PER_ENTRY).collect(),
            drained: *drained,
            health: health.clone(),
        };
        let is_empty = endpoint.names.is_empty() && endpoint.ports.is_empty();
        (!is_empty).then_some(EndpointAnnouncement { sequence: announcement.sequence, endpoint })
    })
}

/// Reassembles an endpoint from its entries. Returns `None` if the host has no endpoint with this MAC address.
pub(in crate::cluster) fn decode_endpoint(state: &NodeState, mac: Mac) -> Option<EndpointAnnouncement> {
    let mut parts = (0..).map_while(|number| decode::<EndpointAnnouncement>(state.get(&key(mac, number))?));
    let mut announcement = parts.next()?;
    for EndpointAnnouncement { endpoint, .. } in parts {
        announcement.endpoint.names.extend(endpoint.names);
        announcement.endpoint.ports.extend(endpoint.ports);
    }
    Some(announcement)
}
