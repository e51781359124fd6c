//! Creates, compares and deletes published ports ([`Intent::Publish`](model::Intent)) in table `inet cnm`.
//!
//! The ports are stored in three kinds of nftables maps:
//!
//! - `published4` and `published6` have an entry for each host port of each attachment.
//! - The NAT maps (see `port_maps`) redirect the packets. Their elements are derived from the entries: ADD and DEL
//!   compute the elements for the old and for the new entries, and apply the difference.
//! - `publishers` stores which host ports each attachment has, as a list of port ranges. DEL thus finds the ports
//!   without dumping a map.
//!
//! A host port can have several publishers, for example if a container publishes it on two networks. With `may_wait`,
//! ADD accepts a host port that another container already uses. The new publisher then *waits*: it gets the port's
//! traffic once the other container is deleted.

pub(crate) mod conditions;
pub(super) mod confined;
pub(crate) mod direct;
mod entry;
mod registry;

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;

use model::errno::EADDRINUSE;
use model::{AttachmentId, Family, KernelError, KernelNames, OwnerTag, Protocol, Publication, RuleOwner};
use nf_tables::wire::{Element, Nft, Reply, Request};

use crate::nftables::elements::{find_existing, look_up_elements, plan_steps};
use crate::nftables::port_maps::{BASE, PUBLISHERS, maps};
use crate::nftables::ports::entry::{Entry, PortRange, preferred, publisher};
use crate::nftables::ports::registry::{Entries, Registry, derive_elements};
use crate::nftables::required::RequiredObjects;
use crate::nftables::ruleset;
use crate::redirection::{HostPort, Redirection};

/// The maximum number of ports that one nftables transaction publishes or deletes. Each port needs about four netlink
/// messages, and the whole transaction must fit into the socket's buffer (208 KiB).
const PORTS_PER_TRANSACTION: usize = 64;
/// The maximum number of times that CHECK compares the published ports. CHECK starts again if it has found differences
/// and the ruleset has changed during the comparison.
const MAX_COMPARISONS: usize = 40;

/// Returns the entries that the maps `published4` and `published6` need for one attachment's published ports, grouped
/// by host port.
fn wanted_entries(attachment: &AttachmentId, publications: &[&Publication]) -> Entries {
    let mut wanted = Entries::new();
    for entry in Entry::of(attachment, publications) {
        wanted.entry(entry.host_port).or_default().push(entry);
    }
    wanted
}

fn has_confined_port(entries: &Entries, tag: &OwnerTag) -> bool {
    entries.values().flatten().any(|entry| entry.is_confined && entry.is_of(tag))
}

/// Returns the elements that store the port `ranges` of the attachment `tag` in the map `publishers`.
fn range_elements(tag: &OwnerTag, ranges: &[PortRange], first_index: usize) -> impl Iterator<Item = Element> {
    ranges.iter().zip(first_index..).map(move |(range, index)| range.element(tag, index))
}

/// A callback that [`install`] calls before its first change. It gets the kernel's replies to that function's
/// `requests`.
pub(crate) type Prepare<'a> = &'a mut dyn FnMut(&mut Nft, &[Reply]) -> Result<(), KernelError>;

/// Publishes an attachment's ports. The `requests` for `prepare` are sent in the first netlink batch.
///
/// Returns a redirection for each published port. If another attachment publishes one of the same host ports, that
/// attachment's redirection is returned, too.
pub(crate) fn install(
    nft: &mut Nft,
    attachment: &AttachmentId,
    publications: &[&Publication],
    requests: &[Request<'_>],
    prepare: Prepare<'_>,
) -> Result<Vec<Redirection>, KernelError> {
    let wanted = wanted_entries(attachment, publications);
    let tag = attachment.tag();
    let mut base = RequiredObjects::of_bases(&[&BASE]);
    if has_confined_port(&wanted, &tag) {
        base.add_base(&confined::BASE);
    }
    let may_wait = publications.iter().all(|publication| publication.may_wait);
    let gives_way = publications.iter().any(|publication| publication.gives_way);
    let ports: Vec<HostPort> = wanted.keys().copied().collect();
    let mut published = Vec::with_capacity(ports.len());

    let first_chunk = &ports[..ports.len().min(PORTS_PER_TRANSACTION)];
    let first_registry = Registry::read_with(nft, &base, &tag, 0, first_chunk, requests)?;
    prepare(nft, &first_registry.snapshot.replies)?;
    let mut first_registry = Some(first_registry);

    // How many port ranges the map `publishers` lists for the attachment. This is 0 until the first chunk of ports has
    // been published.
    let mut range_count = 0;
    // The host ports that an earlier ADD of this attachment has already listed in the map `publishers`.
    let mut listed_ports = BTreeSet::new();
    for chunk in ports.chunks(PORTS_PER_TRANSACTION) {
        let mut entries = Entries::new();
        let mut new_range_count = 0;
        let mut is_retry = false;
        nft.transact(|nft| {
            // For the first chunk of ports, read all of the attachment's port ranges from the map `publishers`. For
            // later chunks, read only the last range, to detect a concurrent DEL: DEL deletes that range first.
            let first_range_index = usize::saturating_sub(range_count, 1);
            let mut registry = match first_registry.take() {
                Some(registry) => registry,
                None if range_count == 0 => Registry::read_with(nft, &base, &tag, first_range_index, chunk, &[])?,
                None => Registry::read_with(nft, &RequiredObjects::default(), &tag, first_range_index, chunk, &[])?,
            };
            if range_count == 0 {
                if registry.listed_ports().any(|port| !wanted.contains_key(&port)) {
                    // An earlier ADD of this attachment has published other ports, and no DEL has followed. Delete the
                    // old ports first.
                    delete(nft, &tag)?;
                    registry = Registry::read_with(nft, &base, &tag, first_range_index, chunk, &[])?;
                }
                listed_ports = registry.listed_ports().collect();
            } else if registry.ranges.is_empty() {
                // The port range that this ADD has last written to the map `publishers` is gone. So a concurrent DEL is
                // deleting the ports that this ADD has published so far.
                return Err(KernelError::other(
                    "publish ports",
                    "the container was disconnected while its ports were being published; connect it again if it \
                     still needs the ports",
                ));
            }

            let before = derive_elements(&registry.entries);
            entries = registry.entries;
            for (port, publishers) in &mut entries {
                if gives_way || !publishers.iter().filter(|entry| entry.is_of(&tag)).eq(&wanted[port]) {
                    replace_publisher(publishers, &tag, &wanted[port], may_wait)?;
                }
            }

            // Store the attachment's new host ports in the map `publishers`, where DEL looks them up.
            let new_ranges = PortRange::cover(chunk.iter().copied().filter(|port| !listed_ports.contains(port)));
            let next_range_index = first_range_index + registry.ranges.len();
            new_range_count = next_range_index + new_ranges.len();
            let mut after = derive_elements(&entries);
            after.extend(range_elements(&tag, &new_ranges, next_range_index));

            let mut steps = registry.snapshot.create_chains(nft)?;
            // `before` says which elements should exist, but another program may have changed the maps. So look up the
            // real elements in the kernel. Skip that lookup only on the first attempt, and only if none of these host
            // ports is published yet.
            let existing = if is_retry || !before.is_empty() { find_existing(nft, before, &after)? } else { before };
            is_retry = true;
            steps.extend(plan_steps(existing, after));
            Ok((Some(registry.snapshot.generation), steps))
        })?;
        range_count = new_range_count;
        published.extend(entries.values().flatten().map(Entry::redirection));
    }
    Ok(published)
}

/// Replaces the entries of the attachment `tag` in `publishers` with the entries `wanted`.
///
/// `publishers` lists the entries of all attachments that publish one host port. The list is a queue: if several
/// containers compete for the port, the first gets the traffic, and the others wait until it is deleted.
///
/// Fails if another container already uses the port, unless `may_wait` allows the attachment to wait in the queue.
fn replace_publisher(
    publishers: &mut Vec<Entry>,
    tag: &OwnerTag,
    wanted: &[Entry],
    may_wait: bool,
) -> Result<(), KernelError> {
    // Keep this container's place in the queue: count the entries that wait behind the container, and insert `wanted`
    // in front of them. A new container has a count of 0, and so goes to the end.
    let is_of_container = |publisher: &Entry| wanted.iter().any(|entry| entry.has_same_container(publisher));
    let waiting_count = publishers.iter().rev().position(is_of_container).unwrap_or(0);
    publishers.retain(|entry| !entry.is_of(tag));

    for entry in wanted {
        // A conflict with another container is an error in these cases:
        // - This container is not allowed to wait for the port.
        // - One of the two containers publishes the port on all hosts of an overlay (`ingress`). Waiting is then
        //   impossible, because the other hosts would not know that a container is waiting.
        let refuses =
            |publisher: &&Entry| publisher.conflicts(entry) && (!may_wait || publisher.ingress || entry.ingress);
        if let Some(publisher) = publishers.iter().find(refuses) {
            return Err(port_in_use_error(entry, publisher));
        }
        publishers.insert(publishers.len().saturating_sub(waiting_count), entry.clone());
    }
    Ok(())
}

fn port_in_use_error(entry: &Entry, publisher: &Entry) -> KernelError {
    // The entry's nftables comment has the form `HASHES, net: NETWORK, if: INTERFACE, id: CONTAINER`. Omit the hashes.
    let name = publisher.comment.split_once(", ").map_or(publisher.comment.as_str(), |(_, name)| name);
    let message = format!(
        "port {} is published by another container ({name}); choose another hostPort or hostIP, or remove that \
         container; if it no longer exists, run `cnm prune NETWORK`",
        publisher.port()
    );
    KernelError::new(format!("publish port {} of the host", entry.port()), EADDRINUSE, message)
}

/// Fails if another container has published one of the host ports of `publication` with nftables.
///
/// The iptables backend calls this before it publishes ports. Packets pass the iptables rules before cnm's nftables
/// rules. So without this check, a new iptables rule would take the port away from the other container.
pub(crate) fn check_ports_free(
    nft: &mut Nft,
    attachment: &AttachmentId,
    publication: &Publication,
) -> Result<(), KernelError> {
    let wanted = wanted_entries(attachment, &[publication]);
    let ports: Vec<HostPort> = wanted.keys().copied().collect();
    for (port, publishers) in Registry::read(nft, &attachment.tag(), &ports)?.entries {
        for entry in &wanted[&port] {
            if let Some(publisher) = publishers.iter().find(|publisher| publisher.conflicts(entry)) {
                return Err(port_in_use_error(entry, publisher));
            }
        }
    }
    Ok(())
}

/// Whether an attachment has published ports.
pub(crate) fn exist(nft: &mut Nft, tag: &OwnerTag) -> Result<bool, KernelError> {
    let Registry { ranges, has_conditions, .. } = Registry::read(nft, tag, &[])?;
    Ok(!ranges.is_empty() || has_conditions)
}

/// Returns the ports that an attachment has published without conditions.
pub(crate) fn unconditional_redirections(nft: &mut Nft, tag: &OwnerTag) -> Result<Vec<Redirection>, KernelError> {
    let ports = Vec::from_iter(Registry::read(nft, tag, &[])?.listed_ports());
    let entries = Registry::read(nft, tag, &ports)?.entries.into_values().flatten();
    Ok(entries.filter(|entry| entry.is_of(tag) && !entry.conditional).map(|entry| entry.redirection()).collect())
}

/// Returns where the host `ports` lead other machines, among the `attachments` of one container.
pub(crate) fn targets(
    nft: &mut Nft,
    attachments: &[AttachmentId],
    ports: &[HostPort],
) -> Result<Vec<Redirection>, KernelError> {
    let tags = Vec::from_iter(attachments.iter().map(AttachmentId::tag));
    let Some(any_tag) = tags.first() else { return Ok(Vec::new()) };
    let mut targets = Vec::new();
    for mut entries in Registry::read(nft, any_tag, ports)?.entries.into_values() {
        entries.retain(|entry| tags.iter().any(|tag| entry.is_of(tag)));
        for entry in &entries {
            if preferred(entries.iter().filter(|other| other.host == entry.host)) == Some(entry) {
                targets.push(entry.redirection());
            }
        }
    }
    Ok(targets)
}

/// Deletes an attachment's published ports. Returns the deleted redirections.
///
/// For an attachment without ports, this takes only one netlink round trip.
pub(crate) fn delete(nft: &mut Nft, tag: &OwnerTag) -> Result<Vec<Redirection>, KernelError> {
    let mut deleted = Vec::new();
    while !try_delete(nft, tag, &mut deleted)? {}
    Ok(deleted)
}

/// Deletes an attachment's published ports, and appends them to `deleted`.
///
/// Returns false if a concurrent call has changed the attachment's port ranges in the map `publishers`. The caller must
/// then try again.
fn try_delete(nft: &mut Nft, tag: &OwnerTag, deleted: &mut Vec<Redirection>) -> Result<bool, KernelError> {
    let Registry { mut ranges, has_conditions, .. } = Registry::read(nft, tag, &[])?;

    // The map `publishers` stores the attachment's port ranges as a list, which is read from index 0 up to the first
    // missing index. So delete the list from its end: if this process crashes, the next call still finds all remaining
    // ranges.
    while !ranges.is_empty() {
        let mut count = 0;
        // Take as many ranges as fit into one transaction, but at least one.
        let fitting = ranges.iter().rev().take_while(|range| {
            count += range.ports().count();
            count <= PORTS_PER_TRANSACTION
        });
        let first = ranges.len() - fitting.count().max(1);
        let chunk = ranges.split_off(first);
        let ports: Vec<HostPort> = chunk.iter().flat_map(PortRange::ports).collect();

        let mut removed_entries = Vec::new();
        let mut is_retry = false;
        let mut is_unchanged = true;
        nft.transact(|nft| {
            let mut registry = Registry::read_with(nft, &RequiredObjects::default(), tag, first, &ports, &[])?;
            is_unchanged = registry.ranges == chunk;
            if !is_unchanged {
                return Ok((None, Vec::new()));
            }

            let mut before = derive_elements(&registry.entries);
            before.extend(range_elements(tag, &chunk, first));
            let lists = registry.entries.values_mut();
            removed_entries =
                lists.flat_map(|list| list.extract_if(.., |entry| entry.is_of(tag))).collect::<Vec<Entry>>();
            let after = derive_elements(&registry.entries);
            // After a failed attempt, do not trust `before`: another program may have changed the maps.
            let existing = if is_retry { find_existing(nft, before, &after)? } else { before };
            is_retry = true;
            Ok((Some(registry.snapshot.generation), plan_steps(existing, after)))
        })?;
        if !is_unchanged {
            return Ok(false);
        }
        deleted.extend(removed_entries.iter().map(Entry::redirection));
    }
    if has_conditions {
        conditions::delete(nft, tag)?;
    }
    Ok(true)
}

/// For GC: deletes the published ports of all attachments of `network`, except the attachments in `valid`. Returns the
/// deleted redirections.
pub(crate) fn remove_invalid(
    nft: &mut Nft,
    network: &str,
    valid: &HashSet<OwnerTag>,
) -> Result<Vec<Redirection>, KernelError> {
    let network = OwnerTag::network_hash(network);
    let publishers: HashSet<OwnerTag> = nft.elements(&[&PUBLISHERS])?.iter().filter_map(publisher).collect();
    let mut deleted = Vec::new();
    for tag in publishers.iter().filter(|tag| tag.network == network && !valid.contains(tag)) {
        deleted.append(&mut delete(nft, tag)?);
    }
    Ok(deleted)
}

/// A host port that a container publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldPort {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The host's port.
    pub port: u16,
    /// Address and port of the container.
    pub target: SocketAddr,
    /// The host's interface to the container, or empty if it is unknown.
    pub device: String,
    /// Whether the port is part of an overlay's routing mesh, so that all hosts of that overlay publish it.
    pub ingress: bool,
}

/// Lists the host ports that the containers on this host publish with nftables.
pub(crate) fn list(nft: &mut Nft) -> Result<Vec<HeldPort>, KernelError> {
    let port = |entry: Entry| HeldPort {
        protocol: entry.host_port.protocol,
        port: entry.host_port.port,
        target: SocketAddr::new(entry.target, entry.target_port),
        device: entry.device,
        ingress: entry.ingress,
    };
    Ok(list_entries(nft)?.into_iter().map(port).collect())
}

/// Lists every port that is published with nftables, with the container address and port to which it leads.
pub(crate) fn list_redirections(nft: &mut Nft) -> Result<Vec<Redirection>, KernelError> {
    Ok(list_entries(nft)?.iter().map(Entry::redirection).collect())
}

/// Returns the attachments that have published ports. The list may contain duplicates.
pub(crate) fn list_rule_owners(nft: &mut Nft) -> Result<Vec<RuleOwner>, KernelError> {
    let rule_owner = |entry: Entry| RuleOwner::of_comment(&entry.comment, &entry.device, Some(entry.target));
    let mut owners = Vec::from_iter(list_entries(nft)?.into_iter().filter_map(rule_owner));
    owners.dedup();
    Ok(owners)
}

/// Lists the entries that lead to a container. An entry with a loopback target only refuses connections.
fn list_entries(nft: &mut Nft) -> Result<Vec<Entry>, KernelError> {
    let elements = nft.elements(&Family::BOTH.map(|family| &maps(family).published))?;
    Ok(elements.iter().filter_map(Entry::read).filter(|entry| !entry.target.is_loopback()).collect())
}

/// Compares an attachment's published ports in nftables with `publications`, for CHECK. Returns a message for each
/// difference, such as a missing port, chain or map element.
pub(crate) fn compare(
    nft: &mut Nft,
    attachment: &AttachmentId,
    publications: &[&Publication],
) -> Result<Vec<String>, KernelError> {
    let wanted = wanted_entries(attachment, publications);
    if wanted.is_empty() {
        return Ok(Vec::new());
    }

    let ports: Vec<HostPort> = wanted.keys().copied().collect();
    let mut differences = Vec::new();
    for _ in 0..MAX_COMPARISONS {
        let registry = Registry::read(nft, &attachment.tag(), &ports)?;
        differences = compare_entries(nft, &wanted, &registry)?;
        if has_confined_port(&registry.entries, &attachment.tag()) {
            differences.extend(ruleset::compare(nft, &RequiredObjects::of_bases(&[&confined::BASE]))?);
        }
        // If the generation has changed, a concurrent transaction may have caused the differences, so compare again.
        if differences.is_empty() || nft.generation()? == registry.snapshot.generation {
            break;
        }
    }
    Ok(differences)
}

/// Compares the `wanted` published ports with nftables, and returns a message for each difference. Checks that:
///
/// - each port has its entry in the map `published4` or `published6`;
/// - the map `publishers`, where DEL looks up an attachment's ports, lists each port;
/// - the chains that all published ports share are intact;
/// - the maps that redirect the packets have the right elements.
fn compare_entries(nft: &mut Nft, wanted: &Entries, registry: &Registry) -> Result<Vec<String>, KernelError> {
    let exists = |entry: &&Entry| {
        registry.entries.get(&entry.host_port).is_some_and(|list| list.iter().any(|existing| existing.is_same(entry)))
    };
    let (existing, missing): (Vec<&Entry>, Vec<&Entry>) = wanted.values().flatten().partition(exists);
    let missing = missing.into_iter().map(|entry| {
        format!("port {} of the host is not published to {} port {}", entry.port(), entry.target, entry.target_port)
    });

    let listed_ports: BTreeSet<HostPort> = registry.listed_ports().collect();
    let unlisted = existing.into_iter().filter(|entry| !listed_ports.contains(&entry.host_port));
    let unlisted = unlisted
        .map(|entry| format!("published port {} of the host is missing in the nftables {}", entry.port(), PUBLISHERS));
    let mut differences: Vec<String> = missing.chain(unlisted).collect();
    differences.extend(ruleset::compare(nft, &RequiredObjects::of_bases(&[&BASE]))?);

    let expected = derive_elements(&registry.entries);
    for (wanted, actual) in expected.iter().zip(look_up_elements(nft, expected.iter())?) {
        let set = wanted.set;
        match actual {
            Some(actual) if actual == *wanted => {}
            Some(actual) => {
                let wanted_value = set.show_data(&wanted.data);
                let actual_value = set.show_data(&actual.data);
                differences.push(format!("element {wanted} of {set} is {actual_value}, not {wanted_value}"));
            }
            None => differences.push(format!("element {wanted} of {set} is missing")),
        }
    }
    Ok(differences)
}
