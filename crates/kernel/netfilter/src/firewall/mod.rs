//! Installs, checks and removes the firewall rules that the plugins request. This file implements the trait `Firewall`
//! for [`HostFirewall`], and passes each request to its backend (nftables or iptables).
//!
//! ADD calls `install`, CHECK calls `compare`, DEL calls `remove`, and GC calls `remove_invalid`. A repair calls
//! `compare` and then `install`.
//!
//! Containers that the reference plugins have connected may still be running, so `compare` and `remove` also handle the
//! reference plugins' rules.

mod allow_lists;
pub(crate) mod host;
mod layout;
mod loopback_filter;
mod overlay;
mod publishing;
mod recording;
mod rendering;
mod restricted_ports;
mod routing_block;
mod stale;
mod stamps;
mod uninstall;
mod zone_members;

pub use host::{HostFirewall, ListRules};

use std::collections::HashSet;
use std::net::IpAddr;

use model::errno::EEXIST;
use model::{
    AttachmentId, Backend, BlockedInterfaces, Family, Firewall, ForwardingBackend, Intent, KernelError, KernelNames,
    OwnerTag, PluginRules, RecordOccasion, Recorder, RuleConflict, RuleOwner, RuleOwnerId,
};

use crate::errors::Errors;
use crate::foreign::forward_accept::has_accept_rules;
use crate::foreign::settings::FirewallSettings;
use crate::foreign::zones;
use crate::iptables::interfaces::{Interfaces, ListLinks};
use crate::iptables::masquerade::{self, Masqueraded};
use crate::nftables::layout::compare as compare_layout;
use crate::nftables::{RequiredObjects, reference, ruleset, vxlan_senders};
use crate::records;

impl Firewall for HostFirewall {
    fn preferred(&mut self) -> Backend {
        match self.usable(Backend::Nftables) {
            Err(error) if !error.is_temporary() => Backend::Iptables,
            Ok(()) | Err(_) => Backend::Nftables,
        }
    }

    fn usable(&mut self, backend: Backend) -> Result<(), KernelError> {
        self.check_backend(backend)
    }

    fn can_forward(&mut self, backend: ForwardingBackend) -> Result<(), KernelError> {
        self.check_forwarding_backend(backend)
    }

    fn can_restrict(&mut self) -> Result<(), KernelError> {
        self.check_allow_list_support()
    }

    fn check_settings(&mut self) -> Result<(), KernelError> {
        FirewallSettings::read().map(drop)
    }

    fn block_routing(&mut self, family: Family, interfaces: BlockedInterfaces) -> Result<(), KernelError> {
        self.create_routing_block(family, interfaces)
    }

    fn restore_routing_block(&mut self, family: Family) -> Result<(), KernelError> {
        self.restore_deleted_routing_block(family)
    }

    fn find_conflicts(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<RuleConflict>, KernelError> {
        if has_accept_rules(intents) {
            self.check_settings()?;
        }
        let chains = RequiredObjects::for_intents(attachment, intents).chains;
        if chains.is_empty() {
            return Ok(Vec::new());
        }

        self.required_nft()?;
        // Only a replacement makes such a table searchable, and this function must not change anything.
        if self.has_unknown_layout {
            return Ok(Vec::new());
        }
        ruleset::find_conflicts(self.required_nft()?, chains, attachment, intents)
    }

    fn needs_exclusive_lock(&mut self, intents: &[Intent]) -> bool {
        allow_lists::find_restriction(intents).is_some()
            || publishing::has_iptables_ports(intents)
            || self.may_run_iptables_binaries(intents)
    }

    fn install(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), KernelError> {
        self.replace_unknown_layout(&[attachment.host_link()])?;
        if self.has_differences
            && let Some(nft) = self.nft()?
        {
            ruleset::restore_base_objects(nft)?;
        }
        // The lists come before the accept rules, which let packets through other firewalls.
        self.install_allow_lists(attachment, intents)?;
        self.planned_members.clear();
        let mut intents = self.resolve_auto_backends(intents);
        if !self.has_differences {
            self.omit_reserved_ports(attachment, &mut intents)?;
        }
        let intents = &intents;
        let settings = if has_accept_rules(intents) { FirewallSettings::read() } else { Ok(Default::default()) };
        let result = self.install_intents(attachment, intents, settings.as_ref().ok());
        // Fail if `cnm-firewall.json` is invalid. This check comes after `install_intents` on purpose: even with an
        // invalid file, `cnm repair` must be able to restore the rules that isolate networks from each other.
        let settings = settings?;

        // Delete chains that are left from an earlier configuration of the network and contradict the new rules.
        //
        // Finding them is slow, because it needs a dump of the whole nftables map `chain_users`. So search only after
        // one of these signs of an outdated chain:
        // - `install_intents` has run into a conflicting rule.
        // - `install_intents` has added this network or container to a chain's users.
        // - The existing rules seem to come from a saved ruleset that `nft -f` has loaded.
        // - This call is part of a repair, and the preceding `compare` has found missing or changed rules.
        // - The key `acceptPublishedPorts` has changed since the existing rules were created.
        // - A saved ruleset has brought back allow-lists.
        let is_conflict = result.as_ref().is_err_and(|error| error.errno == EEXIST);
        let may_contradict = is_conflict
            || self.may_be_reconfigured
            || self.has_found_restored_rules
            || self.has_differences
            || self.has_loaded_lists(&attachment.network, intents)?;
        if may_contradict {
            let has_deleted_chains = self.delete_contradicting(attachment, intents)?;
            if has_deleted_chains && is_conflict {
                return self.install_intents(attachment, intents, Some(&settings));
            }
        }
        result
    }

    fn save_record(
        &mut self,
        recorder: Recorder,
        attachment: &AttachmentId,
        intents: &[Intent],
        occasion: RecordOccasion,
    ) {
        // Without the record, a repair builds one from the runtime's saved result.
        let _ = self.try_save_record(recorder, attachment, intents, occasion);
    }

    fn find_heirs(&mut self, attachment: &AttachmentId) -> Result<Vec<(AttachmentId, Vec<Intent>)>, KernelError> {
        Ok(self.find_heirs_of(attachment)?.into_iter().map(|heir| (heir.attachment, heir.intents)).collect())
    }

    fn select_unrecorded(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<Vec<Intent>, KernelError> {
        recording::select_unrecorded(attachment, intents)
    }

    fn add_to_zones(&mut self) -> Result<(), KernelError> {
        self.add_planned_members()
    }

    fn compare(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<Vec<String>, KernelError> {
        let unknown_layouts = self.nft()?.map_or(Ok(Vec::new()), compare_layout)?;
        if !unknown_layouts.is_empty() {
            self.has_unknown_layout = true;
            self.has_differences = true;
            return Ok(unknown_layouts);
        }
        if has_accept_rules(intents)
            && let Err(error) = FirewallSettings::read()
        {
            // `cnm-firewall.json` is invalid. Report that in the list of differences instead of failing. A repair calls
            // `compare` first, so a failure here would keep it from restoring the rules that isolate networks.
            self.has_differences |= !self.compare_allow_lists(attachment, intents)?.is_empty();
            return Ok(vec![error.to_string()]);
        }
        let intents = self.resolve_auto_backends(intents);
        let contradictions = self.find_contradictions(attachment, &intents)?;
        let mut differences = self.compare_allow_lists(attachment, &intents)?;
        differences.extend(self.compare_port_restrictions(attachment, &intents)?);

        // Masquerading, forwarding and published ports each get a comparison of their own below. For these three, rules
        // in the format of the CNI reference plugins also count as correct, because the container may have started
        // before cnm was installed.
        let (masquerading, other_intents): (Vec<Intent>, Vec<Intent>) =
            intents.into_iter().partition(|intent| matches!(intent, Intent::Masquerade { .. }));
        let (forwarding, mut other_intents): (Vec<Intent>, Vec<Intent>) =
            other_intents.into_iter().partition(|intent| matches!(intent, Intent::Forward(_)));
        // The reference plugins do not drop router advertisements, so `compare_additions` checks that rule.
        other_intents.retain(|intent| *intent != Intent::DropRouterAdvertisements);

        differences.extend(self.compare_nftables(attachment, &other_intents)?);
        if has_vxlan(&other_intents) {
            differences.extend(vxlan_senders::compare(self.required_nft()?, &attachment.network, &other_intents)?);
        }
        differences.extend(self.compare_forwarding(attachment, &forwarding)?);
        differences.extend(self.compare_ports(attachment, &other_intents)?);

        let missing = self.compare_nftables(attachment, &masquerading)?;
        if !missing.is_empty() && !self.has_reference_masquerading(attachment, &masquerading)? {
            differences.extend(missing);
        }
        let masqueraded = collect_masqueraded(&masquerading, |backend| backend == Backend::Iptables);
        if !masqueraded.addresses.is_empty() {
            differences.extend(masquerade::compare(self.nft()?, attachment, &masqueraded)?);
        }
        differences.extend(contradictions);
        self.has_differences |= !differences.is_empty();
        Ok(differences)
    }

    fn compare_additions(&mut self, attachment: &AttachmentId, intents: &[Intent]) -> Result<Vec<String>, KernelError> {
        // `compare` explains why this case is skipped.
        let has_invalid_settings = has_accept_rules(intents) && FirewallSettings::read().is_err();
        if has_invalid_settings {
            return Ok(Vec::new());
        }
        let intents = self.resolve_auto_backends(intents);
        let mut differences = self.compare_filter_beside_iptables(attachment, &intents)?;
        if intents.contains(&Intent::DropRouterAdvertisements) {
            differences.extend(self.compare_router_advertisements()?);
        }
        differences.extend(self.compare_forwarding_additions(attachment, &intents)?);
        differences.extend(self.compare_port_additions(attachment, &intents)?);
        if let Some(restriction) = allow_lists::find_restriction(&intents) {
            differences.extend(self.compare_stamp_filters(&attachment.network, restriction)?);
        }
        self.has_differences |= !differences.is_empty();
        Ok(differences)
    }

    fn remove(
        &mut self,
        plugin: PluginRules,
        attachment: &AttachmentId,
        known: Option<&[Intent]>,
    ) -> Result<(), KernelError> {
        // The record goes first, so that a concurrent repair notices this call.
        let record_deletion = records::delete(&attachment.tag(), records::ending_with(&plugin));
        let deletion = match plugin {
            PluginRules::Driver => {
                let mut interfaces = Interfaces::new(&attachment.network, self.list_links);
                let mut errors = Errors::default();
                let mut nft = errors.ok_or_store(self.nft()).flatten();
                if let Some(nft) = &mut nft {
                    errors.add(ruleset::delete_endpoint(nft, attachment, known));
                    errors.add(reference::delete(nft, attachment));
                }
                // Delete the iptables masquerading rules even if the configured backend is nftables, because the
                // backend may have changed since ADD.
                let masqueraded = collect_masqueraded(known.unwrap_or_default(), |_| true);
                errors.add(masquerade::remove(nft, attachment, &masqueraded.addresses, &mut interfaces));
                errors.into_result()
            }
            PluginRules::Portmap => self.remove_ports(attachment),
            PluginRules::Firewall => self
                .remove_forwarding(attachment, known.unwrap_or_default())
                .and_then(|()| self.delete_unused_list_files(&attachment.network)),
        };
        self.allow_for_unknown_layout(deletion).and(record_deletion)
    }

    fn save_refusals(&mut self, network: &str, container: &str, addresses: &[IpAddr]) {
        let is_own = |source: &str| source.parse().is_ok_and(|source| addresses.contains(&source));
        self.save_refusals_of(network, &|source| is_own(source).then(|| container.to_owned()));
    }

    fn remove_shared(&mut self, network: &str) -> Result<(), KernelError> {
        self.save_refusals_of(network, &|source| Some(source.to_owned()));
        // Containers that have ended without DEL have left their records.
        let record_deletion = records::delete_invalid(network, &records::PLUGINS, |_| false);
        let isolation = self.remove_isolation(network).and(record_deletion);
        let Some(nft) = self.nft()? else { return isolation };
        let is_network_tag = |tag: &OwnerTag| *tag == OwnerTag::shared(network);
        let deletion =
            ruleset::delete_owners(nft, network, &is_network_tag).and_then(|()| vxlan_senders::delete(nft, network));
        self.allow_for_unknown_layout(deletion)?;
        self.delete_list_files(network).and(isolation)
    }

    fn remove_from_zones(&mut self, network: &str) -> Result<(), KernelError> {
        self.nft()?.map_or(Ok(()), |nft| zones::remove_leaving(nft, network))
    }

    fn remove_invalid(
        &mut self,
        plugin: PluginRules,
        network: &str,
        valid: &[AttachmentId],
    ) -> Result<(), KernelError> {
        let tags: HashSet<OwnerTag> = valid.iter().map(AttachmentId::tag).collect();
        let record_deletion = records::delete_invalid(network, records::ending_with(&plugin), |tag| tags.contains(tag));
        let deletion = match plugin {
            PluginRules::Driver => {
                let mut interfaces = Interfaces::new(network, self.list_links);
                let mut errors = Errors::default();
                let mut nft = errors.ok_or_store(self.nft()).flatten();
                if let Some(nft) = &mut nft {
                    errors.add(ruleset::remove_invalid(nft, network, &tags));
                    // Deleting a network's rules only marks its subnets and interfaces for removal from firewalld's
                    // zones. Call firewalld to remove them.
                    errors.add(zones::remove_leaving(nft, network));
                    errors.add(reference::remove_invalid(nft, network, &tags));
                }
                errors.add(masquerade::remove_invalid(nft, network, valid, &mut interfaces));
                errors.into_result()
            }
            PluginRules::Portmap => self.remove_invalid_ports(network, valid, &tags),
            PluginRules::Firewall => {
                self.remove_invalid_forwarding(network, &tags).and_then(|()| self.delete_unused_list_files(network))
            }
        };
        self.allow_for_unknown_layout(deletion).and(record_deletion)
    }

    fn has_found_restored_rules(&self) -> bool {
        self.has_found_restored_rules
    }

    fn rule_owners(&mut self) -> Result<Vec<RuleOwner>, KernelError> {
        self.list_rule_owners()
    }

    fn remove_rule_owners(&mut self, owners: &[RuleOwnerId]) -> Result<(), KernelError> {
        let deletion = self.delete_owners(owners);
        self.allow_for_unknown_layout(deletion)
    }
}

impl HostFirewall {
    /// Lets the firewall list the containers' links. Without them, it cannot tell apart the iptables rules of a
    /// container's interfaces in one network.
    #[must_use]
    pub fn with_links(mut self, list_links: ListLinks) -> Self {
        self.list_links = list_links;
        self
    }

    /// Lets the firewall list the routing rules, which show that a network is internal.
    #[must_use]
    pub fn with_routing_rules(mut self, list_rules: ListRules) -> Self {
        self.list_rules = list_rules;
        self
    }

    /// Creates the missing nftables or iptables rules for `intents`.
    ///
    /// `settings` is `None` if `cnm-firewall.json` cannot be read. The accept rules that depend on it are then skipped.
    fn install_intents(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
        settings: Option<&FirewallSettings>,
    ) -> Result<(), KernelError> {
        self.install_nftables(attachment, intents, settings)?;
        if has_vxlan(intents) {
            vxlan_senders::install(self.required_nft()?, &attachment.network, intents)?;
        }
        self.install_ports(attachment, intents)?;
        self.restrict_ports(attachment, intents)?;
        self.install_forwarding(attachment, intents, settings)?;
        let masqueraded = collect_masqueraded(intents, |backend| backend == Backend::Iptables);
        if masqueraded.addresses.is_empty() {
            return Ok(());
        }
        self.install_filter_beside_iptables(attachment, intents)?;
        masquerade::install(self.nft()?, attachment, &masqueraded)
    }

    /// Compares the nftables rules that a subnet gets even if iptables does its masquerading.
    fn compare_filter_beside_iptables(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let required = RequiredObjects::filter_beside_iptables(attachment, intents);
        if required.is_empty() {
            return Ok(Vec::new());
        }
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let differences = ruleset::compare(nft, &required)?;
        // ADD omits these rules if the kernel lacks their modules.
        if differences.is_empty() || self.preferred() == Backend::Iptables {
            return Ok(Vec::new());
        }
        Ok(differences)
    }

    /// Whether the attachment has masquerading rules in the format of the CNI reference plugins, in nftables or in
    /// iptables.
    fn has_reference_masquerading(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<bool, KernelError> {
        let mut nft = self.nft()?;
        let by_nftables = nft.as_mut().map_or(Ok(false), |nft| reference::has_masquerading(nft, attachment))?;
        Ok(by_nftables || masquerade::exists(nft, attachment, &collect_masqueraded(intents, |_| true).addresses)?)
    }
}

/// Collects the addresses from the plugin's masquerading requests. Skips a request if `select` returns false for its
/// backend.
fn collect_masqueraded(intents: &[Intent], select: impl Fn(Backend) -> bool) -> Masqueraded {
    let mut masqueraded = Masqueraded::default();
    for intent in intents {
        if let Intent::Masquerade { address, outbound, backend, .. } = intent
            && select(*backend)
        {
            masqueraded.addresses.push(*address);
            masqueraded.outbound.extend(*outbound);
        }
    }
    masqueraded
}

fn has_vxlan(intents: &[Intent]) -> bool {
    intents.iter().any(|intent| matches!(intent, Intent::Vxlan { .. }))
}

#[cfg(test)]
mod tests;
