//! Reads from the kernel which attachments publish which host ports, and derives the map elements that they need.
//!
//! The maps `publishers`, `published4` and `published6` store lists. Each list item is a map element whose key ends
//! with the item's index (a *slot*). For example, the publishers of port 80 have the keys `tcp . 80 . 0`,
//! `tcp . 80 . 1` and so on. So a list can be read by looking up its keys until one is missing, without dumping the
//! whole map.

use std::collections::{BTreeMap, HashSet};

use model::{KernelError, OwnerTag};
use nf_tables::definition::INET;
use nf_tables::wire::{Element, Nft, Reply, Request};

use crate::nftables::elements::{identity, look_up_elements};
use crate::nftables::ports::conditions;
use crate::nftables::ports::entry::{Entry, PortRange, elements, slot};
use crate::nftables::required::RequiredObjects;
use crate::nftables::ruleset::{self, Snapshot};
use crate::redirection::HostPort;

/// How many of an attachment's port ranges the first netlink batch asks for. The rare attachment with more ranges needs
/// further requests.
const PREFETCHED_RANGES: usize = 4;

/// For each host port, the attachments that publish it, in order of precedence.
pub(super) type Entries = BTreeMap<HostPort, Vec<Entry>>;

/// The result of [`Registry::read`], which looks up published ports in the nftables maps.
pub(super) struct Registry {
    /// The kernel's state of the chains and set elements that the caller needs (the parameter `required` of
    /// `read_with`). The snapshot also holds the generation of nf_tables at the time of reading.
    pub(super) snapshot: Snapshot,
    /// The host port ranges that the attachment publishes. If `read_with` was called with a `first_range_index` above
    /// 0, the ranges before that index are left out.
    pub(super) ranges: Vec<PortRange>,
    /// Whether the attachment publishes ports that the `portmap` keys `conditionsV4` or `conditionsV6` restrict.
    pub(super) has_conditions: bool,
    /// For each host port that was passed to `read`, the attachments that publish it.
    pub(super) entries: Entries,
}

impl Registry {
    /// Reads which port ranges the attachment `tag` publishes, and which attachments publish `ports`.
    pub(super) fn read(nft: &mut Nft, tag: &OwnerTag, ports: &[HostPort]) -> Result<Self, KernelError> {
        Self::read_with(nft, &RequiredObjects::default(), tag, 0, ports, &[])
    }

    /// Reads three things from the kernel, usually in one netlink round trip:
    ///
    /// - which of the `required` chains and elements exist;
    /// - which port ranges the attachment `tag` publishes;
    /// - which attachments publish `ports`.
    ///
    /// The attachment's ranges before index `first_range_index` are skipped. ADD and DEL split a long list of ports
    /// into several transactions, and need not read all ranges again for each transaction.
    ///
    /// The replies to the caller's `other_requests` are in `snapshot.replies`.
    pub(super) fn read_with(
        nft: &mut Nft,
        required: &RequiredObjects,
        tag: &OwnerTag,
        first_range_index: usize,
        ports: &[HostPort],
        other_requests: &[Request<'_>],
    ) -> Result<Self, KernelError> {
        let range_slot = |index: usize| PortRange::slot(tag, first_range_index + index);
        let mut slots: Vec<Element> = (0..PREFETCHED_RANGES).map(range_slot).collect();
        slots.extend(ports.iter().map(|port| slot(*port, 0)));
        // This chain exists only if the attachment has ports with `conditionsV4` or `conditionsV6`.
        let conditional = conditions::chain_name(tag);
        let mut requests = other_requests.to_vec();
        requests.push(Request::Chain(INET, &conditional));
        requests.extend(slots.iter().map(Request::Element));
        let mut snapshot = ruleset::look_up(nft, required, &requests)?;

        let mut replies = snapshot.replies.split_off(other_requests.len()).into_iter();
        let has_conditions = replies.next().is_some_and(|reply| reply.exists());
        let mut replies = replies.map(Reply::element);
        let ranges = read_slots(nft, replies.by_ref().take(PREFETCHED_RANGES).collect(), &range_slot)?;
        let ranges = ranges.iter().map_while(PortRange::read).collect();

        let entries = read_publishers(nft, ports, replies.collect())?;
        Ok(Self { snapshot, ranges, has_conditions, entries })
    }

    pub(super) fn listed_ports(&self) -> impl Iterator<Item = HostPort> {
        self.ranges.iter().flat_map(PortRange::ports)
    }
}

/// Reads the publishers of `ports`, with one round of requests for each place in their lists. `first` has the element
/// in each port's first slot.
fn read_publishers(nft: &mut Nft, ports: &[HostPort], first: Vec<Option<Element>>) -> Result<Entries, KernelError> {
    let mut entries = Entries::from_iter(ports.iter().map(|port| (*port, Vec::new())));
    let mut replies = Vec::from_iter(ports.iter().copied().zip(first));
    for next_index in 1.. {
        let mut continued = Vec::new();
        for (port, element) in replies {
            let Some(element) = element else { continue };
            entries.entry(port).or_default().extend(Entry::read(&element));
            continued.push(port);
        }
        if continued.is_empty() {
            break;
        }
        let slots = Vec::from_iter(continued.iter().map(|port| slot(*port, next_index)));
        replies = continued.into_iter().zip(look_up_elements(nft, slots.iter())?).collect();
    }
    Ok(entries)
}

/// Reads a list that a map stores under the keys `slot(0)`, `slot(1)` and so on, up to the first missing key. `replies`
/// holds the first elements, which the caller has already requested.
fn read_slots(
    nft: &mut Nft,
    mut replies: Vec<Option<Element>>,
    slot: &dyn Fn(usize) -> Element,
) -> Result<Vec<Element>, KernelError> {
    let mut list = Vec::new();
    let mut asked = 0;
    loop {
        asked += replies.len();
        list.extend(replies.into_iter().map_while(|element| element));
        if list.len() < asked {
            return Ok(list);
        }
        // No key was missing, so the map may hold further items. Look up the next slots, in growing batches: for
        // example, slots 4 to 7 after the first four, and then slots 8 to 15.
        let slots: Vec<Element> = (asked..asked * 2).map(slot).collect();
        replies = look_up_elements(nft, slots.iter())?;
    }
}

/// Returns the nftables set elements that the published ports in `entries` need. Removes duplicates, which arise if two
/// host ports lead to the same container port.
pub(super) fn derive_elements(entries: &Entries) -> Vec<Element> {
    let mut all: Vec<Element> = entries.values().flat_map(|list| elements(list)).collect();
    let mut identities = HashSet::with_capacity(all.len());
    all.retain(|element| identities.insert(identity(element)));
    all
}
