//! Upgrades the nftables tables that an earlier release of cnm has created.
//!
//! The old rules stay in the kernel when cnm's binary is replaced, and running containers depend on them. The first
//! call that changes the firewall upgrades each table. No packet sees a partial ruleset meanwhile.
//!
//! Layouts are numbered independently of releases. Since layout 2, a table states its layout in the name of an empty
//! chain, such as `layout-5`.
//!
//! - Layout 1 (cnm 0.1.0-alpha and 0.1.0-beta) is upgraded in this file. cnm's chains and sets are deleted and created
//!   again. As an exception, a set of published ports is kept if its name and type have not changed.
//! - Layout 2 (cnm 0.1.0), layout 3 (cnm 0.2.0) and layout 4 (cnm 0.3.0 and 0.4.0) are upgraded by the module
//!   `compatible`.
//! - Layout 5 is the current layout.
//!
//! The upgrade does not read the networks' configurations. It recreates the rules from the names of the old chains and
//! sets.

mod compatible;
pub(crate) mod overlays;

use std::collections::HashSet;
use std::net::IpAddr;

use model::{Family, KernelError, OwnerTag};
use nf_tables::definition::{BRIDGE, Chain, INET, set};
use nf_tables::former_comments::former_comment;
use nf_tables::wire::{
    DataType, Element, Key, ListedChain, Nft, Reply, Request, Set, Step, Table, Value, rule_comment,
};

use crate::foreign::firewalld::Member;
use crate::foreign::{marker_chains, other_tables};
use crate::nftables::definition::{
    Base, CHAIN_OWNERS, COMPATIBLE_VERSIONS, ChainKind, SharedChain, VERSION, create_versioned_table, hash_to_key,
};
use crate::nftables::features::{
    forward_filter, gateway_mode, isolation, masquerade, overlay, router_advertisements, spoof_check,
};
use crate::nftables::port_maps;
use crate::nftables::required::{BASES, KINDS, RequiredObjects};
use crate::nftables::vxlan::Overlay;

/// The name prefix of the empty chain that states a table's layout, as in `layout-5`. Releases before 0.1.0 create no
/// such chain.
const VERSION_PREFIX: &str = "layout-";

const TABLES: [Table; 2] = [INET, BRIDGE];

/// The base chains that had other names before cnm 0.1.0: the table, the old name, and the current definition.
static LAYOUT_1_CHAINS: [(Table, &str, &Base); 7] = [
    (INET, "postrouting", &masquerade::BASE),
    (INET, "forward", &isolation::BASE),
    (INET, "inbound", &forward_filter::GATEWAY_MODE_BASE),
    (INET, "between", &overlay::BASE),
    (INET, "firewall", &forward_filter::MINIMAL_BASE),
    (BRIDGE, "router_advertisements", &router_advertisements::BASE),
    (BRIDGE, "prerouting", &spoof_check::BASE),
];

/// The name prefixes of the per-bridge and per-subnet chains before cnm 0.1.0. Each entry pairs an old prefix with the
/// kind of chain that replaces it.
static LAYOUT_1_KINDS: [(&str, &ChainKind); 9] = [
    ("outside-", &masquerade::SUBNET),
    ("internal-", &isolation::INTERNAL),
    ("isolated-", &isolation::WITHOUT_ICC),
    ("closed-", &isolation::INTERNAL_WITHOUT_ICC),
    ("apart-", &overlay::OVERLAY),
    ("inbound4-nat-", &gateway_mode::NAT4),
    ("inbound6-nat-", &gateway_mode::NAT6),
    ("inbound4-routed-", &gateway_mode::ROUTED4),
    ("inbound6-routed-", &gateway_mode::ROUTED6),
];

/// The maps in which cnm before 0.1.0 lists which networks and endpoints use each chain. [`CHAIN_OWNERS`] replaces
/// these maps.
const LAYOUT_1_OWNERS: [&str; 4] = ["masq_members", "guard_members", "apart_members", "firewall_members"];

/// The sets that had other names before cnm 0.1.0. Each entry is (table, old name, new set).
///
/// The upgrade copies the old set's elements to the new set. `None` means that nothing needs to be copied, because the
/// upgrade can derive the elements from the names of the per-bridge and per-subnet chains.
static LAYOUT_1_SETS: [(Table, &str, Option<&Set>); 18] = [
    (INET, "masq4", None),
    (INET, "masq6", None),
    (INET, "guard_in", None),
    (INET, "guard_out", None),
    (INET, "inbound4", None),
    (INET, "inbound6", None),
    (INET, "apart_in", None),
    (INET, "apart_out", None),
    (INET, "ingress_in", None),
    (INET, "ingress_out", None),
    (INET, "near_ports4", Some(&port_maps::maps(Family::V4).interface_ports)),
    (INET, "near_ports6", Some(&port_maps::maps(Family::V6).interface_ports)),
    (INET, "near_host_ports4", Some(&port_maps::maps(Family::V4).interface_host_ports)),
    (INET, "near_host_ports6", Some(&port_maps::maps(Family::V6).interface_host_ports)),
    (INET, "veiled4", Some(&port_maps::maps(Family::V4).masqueraded)),
    (INET, "veiled6", Some(&port_maps::maps(Family::V6).masqueraded)),
    (BRIDGE, "sources", Some(spoof_check::SETS[0])),
    (BRIDGE, "ports", Some(spoof_check::SETS[1])),
];

/// The sets in which cnm before 0.1.0 lists the container addresses that it has added to a firewalld zone.
static LAYOUT_1_FIREWALLD_SETS: [Set; 2] = [set("zoned4", &[DataType::Ipv4]), set("zoned6", &[DataType::Ipv6])];

/// The requests that show whether cnm's tables exist, and whether they have the current layout.
pub(crate) const REQUESTS: [Request<'static>; 4] =
    [Request::Table(INET), Request::Chain(INET, VERSION), Request::Table(BRIDGE), Request::Chain(BRIDGE, VERSION)];

/// Returns the tables whose layout is outdated, given the kernel's replies to [`REQUESTS`].
pub(crate) fn outdated_tables(replies: &[Reply]) -> impl Iterator<Item = Table> {
    let tables = TABLES.into_iter().zip(replies.chunks(2));
    tables.filter(|(_, replies)| matches!(replies, [Reply::Table { .. }, Reply::Absent])).map(|(table, _)| table)
}

/// Whether a network may lack some of the firewall rules that the current release creates.
///
/// That is the case if one of cnm's tables has not been upgraded yet. It is also the case if a release before 0.1.0 has
/// set up the network, and no ADD or REPAIR has run for the network since.
pub(crate) fn has_outdated_rules(nft: &mut Nft, network: &str) -> Result<bool, KernelError> {
    if outdated_tables(&nft.ask(&REQUESTS)?.replies).next().is_some() {
        return Ok(true);
    }

    let network = OwnerTag::network_hash(network);
    let owners = nft.shared_elements(&CHAIN_OWNERS)?;
    let mut outdated = owners.iter().filter(|chain_owner| OwnerTag::is_outdated(&chain_owner.comment));
    Ok(outdated.any(|chain_owner| OwnerTag::read(&chain_owner.comment).is_some_and(|tag| tag.network == network)))
}

/// Returns a message for each table that only seems outdated: it has lost the chain [`VERSION`], but its rules have
/// comments that earlier layouts lack.
pub(crate) fn find_lost_versions(nft: &mut Nft) -> Result<Vec<String>, KernelError> {
    let mut messages = Vec::new();
    for table in outdated_tables(&nft.ask(&REQUESTS)?.replies) {
        let comments = nft.list_rules(table, None, |rule| Some(rule_comment(rule)))?;
        if comments.iter().any(|comment| former_comment(comment).is_some()) {
            messages.push(format!("chain {VERSION} of {table} is missing"));
        }
    }
    Ok(messages)
}

/// Upgrades all of cnm's tables, even if they are marked as up to date. A plugin of 0.1.0-alpha or 0.1.0-beta that was
/// still running may have created old chains after the last upgrade.
pub(crate) fn upgrade_all(nft: &mut Nft) -> Result<(), KernelError> {
    let exist = nft.ask(&TABLES.map(Request::Table))?.replies;
    let tables = TABLES.into_iter().zip(exist).filter(|(_, reply)| reply.exists());
    tables.into_iter().try_for_each(|(table, _)| upgrade(nft, table))
}

/// Replaces the outdated chains and sets. Packets pass either the old rules of a chain or its new ones.
pub(crate) fn upgrade(nft: &mut Nft, table: Table) -> Result<(), KernelError> {
    if table == INET {
        // Upgrade the rules with which 0.1.0-beta filters VXLAN packets.
        //
        // If any overlay uses `overlay-agent`, the agent of 0.1.0-beta may still be writing to the old sets. In that
        // case, `Caller::Other` makes this call do nothing, and the new agent upgrades the rules when it starts.
        overlays::upgrade(nft, overlays::Caller::Other)?;
    }

    let mut is_changed_in_place = false;
    nft.transact(|nft| {
        let generation = nft.generation()?;
        let mut upgrade = Upgrade::default();
        upgrade.select_chains(nft, table)?;
        // A table of layout 2 or later is changed in place. Only layout 1 needs its chains and sets replaced.
        if upgrade.has_compatible_version && !upgrade.has_layout_1_names {
            // Another process may have upgraded the table meanwhile.
            is_changed_in_place = !upgrade.has_current_version;
            return Ok((None, Vec::new()));
        }

        upgrade.select_sets(nft, table)?;
        Ok((Some(generation), upgrade.plan(nft, table)?))
    })?;
    if is_changed_in_place { compatible::upgrade(nft, table) } else { Ok(()) }
}

/// Parses the name that a per-bridge or per-subnet chain has before cnm 0.1.0, such as `internal-cni0`.
fn parse_layout_1_name(name: &str) -> Option<SharedChain> {
    let (rest, kind) = LAYOUT_1_KINDS.iter().find_map(|(prefix, kind)| Some((name.strip_prefix(prefix)?, kind)))?;
    SharedChain::parse(&format!("{}-{rest}", kind.prefix), &KINDS)
}

/// Parses the name of a per-bridge or per-subnet chain, in the current format or in the format before cnm 0.1.0.
fn parse_name(name: &str) -> Option<SharedChain> {
    SharedChain::parse(name, &KINDS).or_else(|| parse_layout_1_name(name))
}

/// The plan for replacing a table's content: the old objects to delete, and the new objects to create.
#[derive(Default)]
struct Upgrade {
    /// Whether the table has the empty chain of the current layout ([`VERSION`]).
    has_current_version: bool,
    /// Whether the table has one of the empty chains of [`COMPATIBLE_VERSIONS`]. A table of the current layout has
    /// these chains as well, so that those releases can keep using the table.
    has_compatible_version: bool,
    /// Whether a chain still has a name that only cnm before 0.1.0 uses.
    has_layout_1_names: bool,
    /// The names of the chains to delete.
    old_chains: Vec<String>,
    /// The names of the sets to delete.
    old_sets: Vec<String>,
    /// The chains, sets and set elements to create. Elements that follow from a chain's name, such as the map entry
    /// that sends a bridge's packets to that chain, are not listed: `plan` derives them.
    new: RequiredObjects,
    /// The overlays that have a chain for filtering their VXLAN packets, such as `vxlan-4789-42`. The upgrade keeps
    /// each of these chains, and replaces the rules in it.
    overlays: Vec<Overlay>,
}

impl Upgrade {
    /// Selects the chains of `table` that must be replaced.
    ///
    /// Chains of other programs are kept. The chains that cnm creates empty ([`Base::empty_chains`]) are kept too,
    /// because the upgrade cannot recreate the rules that were added to them later. An example is the chain `admin`,
    /// which holds the administrator's own rules.
    fn select_chains(&mut self, nft: &mut Nft, table: Table) -> Result<(), KernelError> {
        let bases_by_chain = compatible::bases_by_chain(table);
        for ListedChain { name, .. } in nft.chains(Some(table))?.iter().cloned() {
            if name == VERSION || COMPATIBLE_VERSIONS.contains(&name.as_str()) {
                self.has_current_version |= name == VERSION;
                self.has_compatible_version |= name != VERSION;
                continue;
            }
            if let Some(overlay) = Overlay::parse(&name) {
                self.overlays.push(overlay);
                continue;
            }

            let renamed =
                LAYOUT_1_CHAINS.iter().filter(|(old_table, old_name, _)| *old_table == table && *old_name == name);
            let mut bases = Vec::from_iter(renamed.map(|(.., base)| *base));
            self.has_layout_1_names |= !bases.is_empty() || parse_layout_1_name(&name).is_some();
            bases.extend(bases_by_chain.get(&name));
            if bases.is_empty() && parse_name(&name).is_none() && !name.starts_with(VERSION_PREFIX) {
                continue;
            }
            bases.into_iter().for_each(|base| self.new.add_base(base));
            self.old_chains.push(name);
        }
        Ok(())
    }

    /// Selects the sets of `table` that must be replaced, and collects the elements for the new sets.
    ///
    /// Sets of other programs are kept. A set of published ports is kept too, unless its name or type has changed. That
    /// avoids copying its elements, of which there may be thousands.
    fn select_sets(&mut self, nft: &mut Nft, table: Table) -> Result<(), KernelError> {
        for (name, existing_type) in nft.sets(table)? {
            let current = BASES.iter().flat_map(|base| base.sets).find(|set| set.table == table && set.name == name);
            let renamed =
                LAYOUT_1_SETS.iter().find(|(old_table, old_name, _)| (*old_table, *old_name) == (table, name.as_str()));
            if let Some(set) =
                LAYOUT_1_FIREWALLD_SETS.iter().find(|set| (set.table, set.name) == (table, name.as_str()))
            {
                self.convert_addresses(nft.elements(&[set])?);
            } else if name == CHAIN_OWNERS.name || LAYOUT_1_OWNERS.contains(&name.as_str()) {
                self.convert_owners(nft.elements_of(&name, &CHAIN_OWNERS)?);
            } else if let Some(set) = current.copied().or(renamed.and_then(|(.., set)| *set)) {
                if let Some(base) = BASES.iter().find(|base| base.sets.contains(&set)) {
                    self.new.add_base(base);
                }
                if port_maps::BASE.sets.contains(&set) && set.name == name && set.stored_type() == existing_type {
                    continue;
                }
                // Copy the elements to the new set, unless it is a verdict map. A verdict map's elements jump to the
                // per-bridge and per-subnet chains, and `plan` derives them from the new chains.
                if set.value != Value::Verdict {
                    self.new.elements.append(&mut nft.elements_of(&name, set)?);
                }
            } else if renamed.is_none() {
                // Keep all sets that the upgrade does not know. These include the sets of other programs, and each
                // overlay's list of the hosts that may send VXLAN packets.
                continue;
            }
            self.old_sets.push(name);
        }
        Ok(())
    }

    /// Converts the marks of which container addresses cnm has added to a firewalld zone. DEL needs such a mark to
    /// remove the address from the zone again.
    ///
    /// Before 0.1.0, each mark is a set element, and `elements` are these old marks. In the current release, each mark
    /// is a marker chain for the address.
    fn convert_addresses(&mut self, elements: Vec<Element>) {
        for element in elements {
            let Some(tag) = OwnerTag::read(&element.comment) else { continue };
            let Ok(address) = element.set.show_key(&element.key).parse::<IpAddr>() else { continue };

            // Store the address in the set `firewalld_subnets`, but as outdated, so that the next ADD puts the address
            // into its firewalld zone again.
            //
            // An element of that set counts as up to date only if it contains the current handle of firewalld's
            // nftables table. (The handle changes with each reload of firewalld.) So write the handle 0, which no table
            // has.
            self.new.elements.push(marker_chains::zone_member_element(0, &Member::Source(address.into())));
            // Pass an empty interface name, because the old set does not store the address's interface.
            let chain = SharedChain::of_subnet(&marker_chains::ACCEPT, "", address.into());
            self.new
                .elements
                .push(chain.owner_element(hash_to_key(&OwnerTag::short_hash(&tag.to_string())), element.comment));
            self.add_chain(chain);
        }
    }

    fn add_chain(&mut self, chain: SharedChain) {
        if !self.new.chains.iter().any(|other| other.name() == chain.name()) {
            self.new.add_bases_of(&chain);
            self.new.chains.push(chain);
        }
    }

    /// Converts old map elements (`owners`) to elements of the map [`CHAIN_OWNERS`].
    ///
    /// A network that was set up before 0.1.0 may lack rules that later releases create. Every converted element
    /// therefore gets the words "from an older version" in its comment, even if a later release has written the
    /// element. [`has_outdated_rules`] recognises the networks by these words.
    fn convert_owners(&mut self, owners: Vec<Element>) {
        for chain_owner in owners {
            let Some(chain) = chain_owner.target().and_then(parse_name) else { continue };
            // The first 8 bytes of the key are the hash of the network or endpoint that needs the chain.
            let hash = Key::default().bytes(&chain_owner.key[..8]);
            let new = chain.owner_element(hash, OwnerTag::outdated_comment(&chain_owner.comment));
            // The new element gets the writer mark only if the old element had it.
            self.new.elements.push(Element { has_writer_mark: chain_owner.has_writer_mark, ..new });
            self.add_chain(chain);
        }
    }

    /// Returns the steps of the nftables transaction that deletes the old chains and sets, and creates the new ones.
    fn plan(self, nft: &mut Nft, table: Table) -> Result<Vec<Step>, KernelError> {
        let Self { old_chains, old_sets, new: RequiredObjects { bases, chains, elements, .. }, overlays, .. } = self;
        let mut steps = Vec::new();
        // Flush first: the kernel refuses to delete a chain or a set that something still refers to.
        steps.extend(old_chains.iter().map(|name| Step::FlushChain(table, name.clone())));
        steps.extend(old_sets.iter().map(|name| Step::FlushSet(table, name.clone())));
        steps.extend(old_sets.into_iter().map(|name| Step::DeleteSet(table, name)));
        steps.extend(old_chains.into_iter().map(|name| Step::DeleteChain(table, name)));

        steps.extend(create_versioned_table(table));
        for base in bases {
            steps.extend(base.create_objects());
            steps.extend((base.chains)().iter().flat_map(Chain::create));
        }
        steps.extend(chains.iter().map(SharedChain::chain).flat_map(|chain| chain.create().collect::<Vec<_>>()));
        for chain in overlays.into_iter().map(Overlay::chain) {
            steps.extend(chain.replace_rules());
        }

        // Add each key only once per set: a duplicate would fail the transaction.
        let mut added_keys = HashSet::new();
        let derived = chains.iter().flat_map(SharedChain::elements);
        let new = derived.chain(elements).filter(|element| added_keys.insert((element.set.name, element.key.clone())));
        steps.extend(new.map(Step::AddElement));
        // Bring the accept rules in other programs' nftables tables up to date in the same transaction.
        steps.extend(other_tables::plan_correction(nft, &marker_chains::accepts(&chains))?);
        Ok(steps)
    }
}
