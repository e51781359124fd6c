//! Installs, compares and replaces a network's allow-lists, which use nftables with every backend.

use std::collections::BTreeSet;
use std::fs::File;

use ipnet::IpNet;
use model::errno::{EEXIST, ENOENT, EOPNOTSUPP};
use model::{AllowLists, AttachmentId, Intent, KernelError, KernelNames, Link, OwnerTag, Restriction, network_group};
use nf_tables::definition::INET;
use nf_tables::modules;
use nf_tables::private_table::{PrivateTable, Rewrite, plan_deletions};
use nf_tables::wire::{Element, Nft, Request, Step};
use system::lock::lock_learned_addresses;

use crate::conntrack::{Conntrack, resets};
use crate::firewall::host::HostFirewall;
use crate::foreign::forward_accept::forwardings;
use crate::nftables::definition::{CHAIN_OWNERS, SharedChain};
use crate::nftables::features::allow_lists::chains::ExistingSources;
use crate::nftables::features::allow_lists::learned::{AddressRecord, RecordFile};
use crate::nftables::features::allow_lists::outer_host::OuterHost;
use crate::nftables::features::allow_lists::{
    ALLOWED_LABEL, BASE, ListsId, MARKER, chains, refusal_counts, state_files,
};
use crate::nftables::{RequiredObjects, owners, ruleset};

/// What a name has between the [`ListsId`] and the hash of the lists.
const VERSION: &str = "version-";

pub(super) fn find_restriction(intents: &[Intent]) -> Option<&Restriction> {
    intents.iter().find_map(|intent| if let Intent::Restrict(restriction) = intent { Some(restriction) } else { None })
}

/// The objects that a network's lists need, and what the kernel has of them.
struct WantedLists {
    id: ListsId,
    /// The name of the empty chain which says that exactly these lists are applied completely. The names of their sets
    /// begin with it.
    version: String,
    outer_host: Option<OuterHost>,
    sources: ExistingSources,
    /// Whether the chain `version` and the file exist.
    is_applied: bool,
    /// The steps that add the missing elements for the endpoint's interface.
    device_steps: Vec<Step>,
    /// Whether the interface has another network's lists.
    is_device_taken: bool,
    /// Keeps the resolver from learning addresses.
    _lock: Option<File>,
}

impl WantedLists {
    fn look_up(nft: &mut Nft, id: ListsId, restriction: &Restriction) -> Result<Self, KernelError> {
        let Restriction { lists, device, .. } = restriction;
        let lock = lists.has_names().then(|| lock_learned_addresses(id.network_hash())).transpose()?;
        let outer_host = OuterHost::read(lists)?;
        let hash = lists.hash();
        let version = id.name(VERSION) + &OwnerTag::short_hash(&format!("{hash}{outer_host:?}"));
        let sources = ExistingSources::read(nft, &id)?;

        let elements = id.device_elements(device);
        let mut requests = vec![Request::Chain(INET, &version)];
        requests.extend(elements.iter().map(Request::Element));
        let mut replies = nft.ask(&requests)?.replies;
        let is_applied = replies.remove(0).exists() && state_files::has_hash(&id, &hash)?;
        let mut device_steps = Vec::new();
        let mut is_device_taken = false;
        for (element, reply) in elements.into_iter().zip(replies) {
            match reply.element() {
                None => device_steps.push(Step::AddElement(element)),
                Some(existing) => is_device_taken |= existing.verdict != element.verdict,
            }
        }
        Ok(Self { id, version, outer_host, sources, is_applied, device_steps, is_device_taken, _lock: lock })
    }

    /// Reads the learned records whose names are still listed. If the network has no saved lists, its file of records
    /// is left from earlier containers, and does not count.
    fn read_records(&self, lists: &AllowLists) -> Result<Vec<AddressRecord>, KernelError> {
        if !lists.has_names() || state_files::read_lists(&self.id)?.is_none() {
            return Ok(Vec::new());
        }
        let mut records = RecordFile::read(&self.id)?.records;
        records.retain(|(name, _)| lists.to.as_ref().is_some_and(|list| list.has_name(name)));
        Ok(records)
    }

    fn subnets(&self, restriction: &Restriction) -> BTreeSet<IpNet> {
        self.sources.subnets.iter().chain(&restriction.subnets).copied().collect()
    }

    fn describe(&self, restriction: &Restriction) -> Result<PrivateTable, KernelError> {
        let subnets = self.subnets(restriction);
        let records = self.read_records(&restriction.lists)?;
        chains::describe(&self.id, &self.version, &restriction.lists, subnets, self.outer_host.as_ref(), &records)
    }

    /// Whether the kernel has exactly the wanted rules and elements.
    fn is_intact(&self, nft: &mut Nft, restriction: &Restriction) -> Result<bool, KernelError> {
        Ok(self.is_applied && self.describe(restriction)?.is_intact(nft)?)
    }

    /// Like [`Self::is_intact`], but ignores missing counters.
    fn are_enforced(&self, nft: &mut Nft, restriction: &Restriction) -> Result<bool, KernelError> {
        if !self.is_applied {
            return Ok(false);
        }
        let mut lists = self.describe(restriction)?;
        refusal_counts::omit_absent_counters(nft, &mut lists)?;
        lists.is_intact(nft)
    }

    /// Whether the lists are applied to the endpoint's subnets, and not flushed. Comparing them is too slow for ADD.
    fn is_installed(&self, nft: &mut Nft, restriction: &Restriction) -> Result<bool, KernelError> {
        let Restriction { lists, subnets, .. } = restriction;
        let has_subnets = lists.to.is_none() || subnets.iter().all(|subnet| self.sources.subnets.contains(subnet));
        Ok(self.is_applied && has_subnets && chains::have_rules(nft, &self.id, lists, &self.sources)?)
    }

    /// Replaces the network's lists. Each packet meets either the old lists or the new ones. The chain `version` comes
    /// last, so that CHECK notices an interrupted call.
    fn apply(&self, nft: &mut Nft, objects: &PrivateTable, lists: &AllowLists) -> Result<(), KernelError> {
        let steps = self.plan_beginning(nft)?;
        nft.commit(&steps)?;

        objects.restore(nft, Rewrite::All)?;
        self.add_device(nft)?;
        // Without their label, the open connections meet the new lists with their next packet.
        Conntrack::open()?.clear_label(ALLOWED_LABEL)?;
        RecordFile::empty(&self.id).replace(self.read_records(lists)?)?;
        state_files::write_lists(&self.id, lists, &self.version)?;

        let any_version = self.id.name(VERSION);
        let is_outdated = |name: &str| name.starts_with(&any_version) && !name.starts_with(&self.version);
        let mut steps = plan_deletions(nft, INET, is_outdated)?;
        steps.push(Step::EnsureChain(INET, self.version.clone()));
        nft.commit(&steps)
    }

    /// Returns the steps that precede a change of the lists' objects.
    fn plan_beginning(&self, nft: &mut Nft) -> Result<Vec<Step>, KernelError> {
        let any_version = self.id.name(VERSION);
        let mut steps = vec![Step::AddSet(self.id.interfaces())];
        for chain in nft.chains(Some(INET))?.iter().filter(|chain| chain.name.starts_with(&any_version)) {
            steps.push(Step::DeleteChain(INET, chain.name.clone()));
        }
        Ok(steps)
    }

    fn add_device(&self, nft: &mut Nft) -> Result<(), KernelError> {
        if self.device_steps.is_empty() { Ok(()) } else { nft.commit(&self.device_steps) }
    }
}

/// Returns the steps that put a network's lists in force for the interfaces of all `restrictions`. If the steps change
/// anything, the lists do not count as applied, so that the next `install` ends the connections that they refuse.
pub(super) fn plan_lists(nft: &mut Nft, id: &ListsId, restrictions: &[&Restriction]) -> Result<Vec<Step>, KernelError> {
    let mut device_steps = Vec::new();
    for restriction in restrictions {
        let wanted = WantedLists::look_up(nft, id.clone(), restriction)?;
        // `install` reports that conflict.
        if !wanted.is_device_taken {
            device_steps.extend(wanted.device_steps);
        }
    }

    let subnets = restrictions.iter().flat_map(|restriction| restriction.subnets.clone()).collect();
    let of_network = Restriction { subnets, ..restrictions[0].clone() };
    let wanted = WantedLists::look_up(nft, id.clone(), &of_network)?;
    // `install` replaces lists that are in force, under the lock that keeps the resolver from learning addresses.
    let is_in_force = wanted.sources.rule_count > 0;
    if device_steps.is_empty() && is_in_force {
        return Ok(Vec::new());
    }
    let mut steps = wanted.plan_beginning(nft)?;
    if !is_in_force {
        steps.extend(wanted.describe(&of_network)?.plan(nft, Rewrite::All)?.begin(nft)?);
    }
    steps.extend(device_steps);
    Ok(steps)
}

impl HostFirewall {
    /// Fails if the kernel lacks something that allow-lists need.
    pub(super) fn check_allow_list_support(&mut self) -> Result<(), KernelError> {
        let nft = self.nft_for_allow_lists()?;
        let steps = ruleset::plan_chains(nft, &RequiredObjects::of_bases(&[&BASE]))?;
        if !steps.is_empty() && matches!(nft.dry_run(&steps)?, Some((_, ENOENT | EOPNOTSUPP))) {
            return Err(unsupported_kernel());
        }
        Ok(())
    }

    fn nft_for_allow_lists(&mut self) -> Result<&mut Nft, KernelError> {
        if modules::is_old_kernel() {
            return Err(unsupported_kernel());
        }
        self.nft()?.ok_or_else(unsupported_kernel)
    }

    /// Installs the lists in `intents`.
    pub(super) fn install_allow_lists(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<(), KernelError> {
        let is_repair = self.has_differences;
        let Some(restriction) = find_restriction(intents) else {
            return unrestricted_device(intents)
                .map_or(Ok(()), |device| self.admit_to_bridge(&attachment.network, device));
        };
        let nft = self.nft_for_allow_lists()?;
        let wanted = WantedLists::look_up(nft, ListsId::of(&attachment.network, restriction), restriction)?;
        // A runtime may keep a copy of the network's file, as Nomad does. Its ADD must not undo a change.
        if !is_repair
            && !wanted.is_applied
            && let Some(lists) = state_files::find_narrowed(&wanted.id, &restriction.lists)?
        {
            drop(wanted);
            let in_force = Intent::Restrict(Restriction { lists, ..restriction.clone() });
            return self.install_allow_lists(attachment, &[in_force]);
        }
        if let Some(bypass) = &restriction.bypass
            && state_files::read_lists(&wanted.id)?.is_none()
        {
            return Err(KernelError::other("apply the new lists", format!("{bypass}; remove them from the file")));
        }
        if wanted.is_device_taken {
            let what = MARKER.purpose.replace("{device}", &restriction.device);
            return Err(KernelError::new(what, EEXIST, MARKER.conflict));
        }
        if nft.ask(&[Request::Table(INET)])?.replies[0].is_dormant() {
            nft.commit(&[Step::WakeTable(INET)])?;
        }

        let is_current =
            if is_repair { wanted.is_intact(nft, restriction)? } else { wanted.is_installed(nft, restriction)? };
        let new_objects = if is_current { None } else { Some(wanted.describe(restriction)?) };

        // The marker comes first, so that DEL finds the other objects even if this call is killed.
        let mut required = RequiredObjects::for_allow_lists(attachment, restriction, &wanted.id);
        required.lists_rules = is_repair;
        if let Err(error) = ruleset::install(nft, &required) {
            return self.check_allow_list_support().and(Err(error));
        }
        let Some(objects) = new_objects else {
            wanted.add_device(nft)?;
            // While the interface had no lists, another network's lists may have labelled its connections.
            if is_repair && !wanted.device_steps.is_empty() {
                Conntrack::open()?.clear_label(ALLOWED_LABEL)?;
            }
            return self.install_stamps(&attachment.network, restriction);
        };

        let has_running_containers = is_repair || state_files::read_lists(&wanted.id)?.is_some();
        if is_repair {
            state_files::mark_replaced(&wanted.id, &restriction.lists)?;
        }
        wanted.apply(nft, &objects, &restriction.lists)?;
        let stamps = self.install_stamps(&attachment.network, restriction);
        if has_running_containers {
            resets::provoke_packets(&Vec::from_iter(wanted.subnets(restriction)))?;
        }
        stamps
    }

    /// Returns a message for each difference between the lists in `intents` and the kernel's.
    pub(super) fn compare_allow_lists(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let Some(restriction) = find_restriction(intents) else {
            let (Some(device), Some(nft)) = (unrestricted_device(intents), self.nft()?) else { return Ok(Vec::new()) };
            let mut has_lists = !find_markers(&nft.shared_elements(&CHAIN_OWNERS)?, attachment, device).is_empty();
            for id in possible_ids(attachment, device) {
                has_lists |= state_files::read_lists(&id)?.is_some();
            }
            has_lists |= self.find_unused_filters(device)?.is_some();
            let difference = "the firewall has allow-lists from another configuration of the network";
            return Ok(if has_lists { vec![difference.into()] } else { Vec::new() });
        };

        let nft = self.nft_for_allow_lists()?;
        let wanted = WantedLists::look_up(nft, ListsId::of(&attachment.network, restriction), restriction)?;
        let required = RequiredObjects::for_allow_lists(attachment, restriction, &wanted.id);
        let mut differences = Vec::from_iter(restriction.bypass.clone());
        if !wanted.are_enforced(nft, restriction)? {
            differences.push("the rules for allowTo and allowFrom differ from the network's configuration".into());
        }
        if wanted.is_device_taken || !wanted.device_steps.is_empty() {
            differences.push(format!("the rules for allowTo and allowFrom do not apply to {}", restriction.device));
        }
        differences.extend(ruleset::compare(nft, &required)?);
        differences.extend(self.compare_stamps(&attachment.network, restriction)?);
        Ok(differences)
    }

    /// Whether `nft -f` has loaded lists for the bridge of a network that has none.
    ///
    /// The main plugin may have rewritten all other elements that would show this.
    pub(super) fn has_loaded_lists(&mut self, network: &str, intents: &[Intent]) -> Result<bool, KernelError> {
        let (Some(bridge), Some(nft)) = (unrestricted_device(intents), self.nft()?) else { return Ok(false) };
        let chain_owner = ListsId::new(network, Some(bridge)).marker(bridge).network_owner_element(network);
        let existing = nft.ask(&[Request::Element(&chain_owner)])?.replies.remove(0).element();
        Ok(existing.as_ref().is_some_and(owners::is_loaded))
    }

    /// Deletes the files of a network's lists that the kernel does not have.
    ///
    /// After a flush, running containers have no lists in the kernel, and a repair may need the files. So they stay
    /// while cnm has a link for one of the network's containers. The last DEL of cnm's main plugin deletes them.
    pub(super) fn delete_unused_list_files(&mut self, network: &str) -> Result<(), KernelError> {
        let is_endpoint = |link: &Link| link.group == network_group(network);
        for id in state_files::list_ids(network)? {
            if !self.has_lists(&id)? && !(self.list_links)()?.iter().any(is_endpoint) {
                self.delete_filters_of(network)?;
                state_files::delete(&id.0)?;
            }
        }
        Ok(())
    }

    /// Deletes the files of an empty network, unless the kernel has its lists for a container that is starting.
    pub(super) fn delete_list_files(&mut self, network: &str) -> Result<(), KernelError> {
        for id in state_files::list_ids(network)? {
            if self.has_lists(&id)? {
                return Ok(());
            }
            self.delete_filters_of(network)?;
        }
        state_files::delete(&OwnerTag::network_hash(network))
    }

    /// See [`refusal_counts::save`]. Ignores errors, because DEL must work even with a full disk.
    pub(super) fn save_refusals_of(&mut self, network: &str, name_of: &dyn Fn(&str) -> Option<String>) {
        for id in state_files::list_ids(network).unwrap_or_default() {
            let _ = self.required_nft().and_then(|nft| refusal_counts::save(nft, &id, name_of));
        }
    }

    fn has_lists(&mut self, id: &ListsId) -> Result<bool, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(false) };
        Ok(nft.ask(&[Request::Chain(INET, &id.name("sources"))])?.replies[0].exists())
    }

    /// Deletes the lists of an endpoint whose configuration has none. Unlike a repair, an ADD deletes only lists from
    /// a saved ruleset: its configuration may be an outdated copy, or a second entry of the plugin.
    pub(super) fn delete_unwanted_lists(
        &mut self,
        chain_owners: &[Element],
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<(), KernelError> {
        let Some(device) = unrestricted_device(intents) else { return Ok(()) };
        let markers = find_markers(chain_owners, attachment, device);
        if !self.has_differences && !markers.iter().all(owners::is_loaded) {
            return Ok(());
        }
        if !markers.is_empty() {
            let is_marker = |chain_owner: &Element| markers.contains(chain_owner);
            ruleset::delete_owner_elements(self.required_nft()?, &attachment.network, &is_marker)?;
        }
        // After a flush, no marker leads to the filters.
        if let Some(filters) = self.find_unused_filters(device)? {
            filters.replace(&[])?;
        }
        possible_ids(attachment, device).iter().try_for_each(state_files::delete_lists)
    }
}

/// Returns the interface to the container, if `intents` come from a plugin `firewall` without lists.
fn unrestricted_device(intents: &[Intent]) -> Option<&str> {
    if find_restriction(intents).is_some() { None } else { forwardings(intents).next()?.device.as_deref() }
}

/// Returns the `chain_owners` by which an endpoint or its network owns the marker of `device`.
fn find_markers(chain_owners: &[Element], attachment: &AttachmentId, device: &str) -> Vec<Element> {
    let is_own = |tag: &OwnerTag| *tag == OwnerTag::shared(&attachment.network) || *tag == attachment.tag();
    let owns_marker = |chain_owner: &&Element| {
        let marker = chain_owner.target().and_then(|name| SharedChain::parse(name, &[&MARKER]));
        marker.is_some_and(|marker| marker.device == device) && ruleset::has_selected_owner(chain_owner, &is_own)
    };
    chain_owners.iter().filter(owns_marker).cloned().collect()
}

/// Returns the ids that an endpoint's lists have if `device` is a bridge, and if it is not.
fn possible_ids(attachment: &AttachmentId, device: &str) -> [ListsId; 2] {
    [Some(device), None].map(|bridge| ListsId::new(&attachment.network, bridge))
}

fn unsupported_kernel() -> KernelError {
    let message = "they need Linux 5.8 with CONFIG_NF_CONNTRACK_LABELS and the modules nf_tables, nft_chain_nat, \
                   nft_ct, nft_fib_inet and nft_reject_inet, whatever the backend is; boot a kernel that has them";
    KernelError::other("apply allowTo and allowFrom", message)
}
