//! Implements the trait `Firewall` for [`HostFirewall`], by passing each intent to its backend (nftables or iptables).
//!
//! - An *intent* is a plugin's request, such as "masquerade this subnet".
//! - `owner` identifies the container's interface for which the plugin was called.
//! - *Accept rules* let containers' packets through other programs' firewalls, as configured in `FirewallSettings`.
//!
//! The module `nftables::reference` handles the nftables rules that the CNI reference plugins have created.

pub(crate) mod host;
mod ingress;
mod publishing;
mod revert_to_reference;
mod stale;
mod uninstall;
mod vxlan_filter;

pub use host::HostFirewall;

use std::collections::HashSet;
use std::net::IpAddr;

use firewall_settings::FirewallSettings;
use model::errno::EEXIST;
use model::{
    Backend, Firewall, ForwardingBackend, Intent, KernelError, Owner, OwnerTag, PluginRules, RuleConflict, RuleOwner,
    RuleOwnerId,
};

use crate::errors::Errors;
use crate::foreign::forward_accept::has_accept_rules;
use crate::foreign::{backends, zones};
use crate::iptables::masquerade::{self, Masqueraded};
use crate::iptables::tables::has_chain;
use crate::nftables::upgrade::{has_outdated_rules, overlays, upgrade_all};
use crate::nftables::{reference, ruleset, vxlan_senders};

impl Firewall for HostFirewall {
    fn preferred(&mut self) -> Backend {
        if self.usable(Backend::Nftables).is_ok() { Backend::Nftables } else { Backend::Iptables }
    }

    fn usable(&mut self, backend: Backend) -> Result<(), KernelError> {
        self.check_backend(backend)
    }

    fn can_forward(&mut self, backend: ForwardingBackend) -> Result<(), KernelError> {
        self.check_forwarding_backend(backend)
    }

    fn check_settings(&mut self) -> Result<(), KernelError> {
        FirewallSettings::read()?;
        Ok(())
    }

    fn find_conflicts(&mut self, owner: &Owner, intents: &[Intent]) -> Result<Vec<RuleConflict>, KernelError> {
        if has_accept_rules(intents) {
            self.check_settings()?;
        }
        self.find_nftables_conflicts(owner, intents)
    }

    fn needs_exclusive_lock(&mut self, intents: &[Intent]) -> bool {
        // With the iptables programs, reading and writing the rules are separate commands. No other plugin may change
        // the rules in between.
        publishing::has_iptables_ports(intents) || self.may_run_iptables_binaries(intents)
    }

    fn has_outdated_rules(&mut self, network: &str) -> Result<bool, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(false) };
        has_outdated_rules(nft, network)
    }

    fn install(&mut self, owner: &Owner, intents: &[Intent]) -> Result<(), KernelError> {
        // Convert cnm's tables first if an earlier release has created them.
        self.upgrade()?;
        // Forget the subnets and interfaces that an earlier `install` has queued for firewalld's zones, so that
        // `add_to_zones` adds only what this call needs.
        self.planned_members.clear();
        let intents = &self.resolve_auto_backends(intents);
        let result = self.install_intents(owner, intents);
        if has_accept_rules(intents) {
            // Fail on an invalid `cnm-firewall.json` only here, after the rules were installed. So a repair still
            // restores the rules that isolate networks, which do not depend on that file.
            FirewallSettings::read()?;
        }

        // Chains from the network's earlier configuration may contradict the new rules. Finding them needs a slow dump
        // of the nftables map `chain_users`. So search only if the configuration may have changed:
        // - The new rules conflict with existing rules.
        // - A chain has got a new entry in `chain_users`.
        // - `nft -f` has loaded the chains from a saved ruleset.
        // - `compare` has found a difference.
        // - `acceptPublishedPorts` has changed.
        let is_conflict = result.as_ref().is_err_and(|error| error.errno == EEXIST);
        let may_contradict = is_conflict
            || self.has_new_owners
            || self.has_found_restored_rules
            || self.has_differences
            || self.has_changed_accept_setting;
        if may_contradict {
            let has_deleted_chains = self.delete_contradicting(owner, intents)?;
            if has_deleted_chains && is_conflict {
                return self.install_intents(owner, intents);
            }
        }
        result
    }

    fn add_to_zones(&mut self) -> Result<(), KernelError> {
        self.add_planned_members()
    }

    fn compare(&mut self, owner: &Owner, intents: &[Intent]) -> Result<Vec<String>, KernelError> {
        // The network's rules may still be from an earlier release, such as 0.1.0-beta, which created fewer rules. Do
        // not report the missing rules: the next ADD or REPAIR adds them.
        if self.has_outdated_rules(&owner.network)? {
            return Ok(Vec::new());
        }
        if has_accept_rules(intents)
            && let Err(error) = FirewallSettings::read()
        {
            // Return an invalid `cnm-firewall.json` as a difference, not as an error. A repair begins with this
            // comparison, and an error would keep it from restoring the rules that isolate networks.
            return Ok(vec![error.to_string()]);
        }
        let intents = self.resolve_auto_backends(intents);
        let contradictions = self.find_contradictions(owner, &intents)?;

        // Compare masquerading, forwarding and published ports separately. For each of them, the reference plugins'
        // rules also count as correct, because the container may have started before cnm was installed.
        let (masquerading, other_intents): (Vec<Intent>, Vec<Intent>) =
            intents.into_iter().partition(|intent| matches!(intent, Intent::Masquerade { .. }));
        let (forwarding, mut other_intents): (Vec<Intent>, Vec<Intent>) =
            other_intents.into_iter().partition(|intent| matches!(intent, Intent::Forward(_)));
        // Do not require the rule against router advertisements: the kernel may lack nftables for bridges.
        other_intents.retain(|intent| *intent != Intent::DropRouterAdvertisements);

        let mut differences = self.compare_nftables(owner, &other_intents)?;
        if has_vxlan(&other_intents) {
            differences.extend(vxlan_senders::compare(self.required_nft()?, &owner.network, &other_intents)?);
        }
        differences.extend(self.compare_forwarding(owner, &forwarding)?);
        differences.extend(self.compare_ports(owner, &other_intents)?);

        let missing = self.compare_nftables(owner, &masquerading)?;
        if !missing.is_empty() && !self.has_reference_masquerading(owner)? {
            differences.extend(missing);
        }
        let masqueraded = collect_masqueraded(&masquerading, |backend| backend == Backend::Iptables);
        if !masqueraded.addresses.is_empty() {
            differences.extend(masquerade::compare(self.nft()?, owner, &masqueraded)?);
        }
        differences.extend(contradictions);
        self.has_differences |= !differences.is_empty();
        Ok(differences)
    }

    fn remove(&mut self, plugin: PluginRules, owner: &Owner, known: Option<&[Intent]>) -> Result<(), KernelError> {
        self.upgrade()?;
        match plugin {
            PluginRules::Driver => {
                let mut errors = Errors::default();
                let mut nft = errors.ok_or_store(self.nft()).flatten();
                if let Some(nft) = &mut nft {
                    errors.add(ruleset::delete_endpoint(nft, owner, known));
                    errors.add(reference::delete(nft, owner));
                }
                // Look for iptables rules whichever backend is configured now: the backend may have changed since ADD.
                let masqueraded = collect_masqueraded(known.unwrap_or_default(), |_| true);
                errors.add(masquerade::remove(nft, owner, &masqueraded.addresses));
                errors.into_result()
            }
            PluginRules::Portmap => self.remove_ports(owner),
            PluginRules::Firewall => self.remove_forwarding(owner, known.unwrap_or_default()),
        }
    }

    fn remove_shared(&mut self, network: &str) -> Result<(), KernelError> {
        self.upgrade()?;
        let Some(nft) = self.nft()? else { return Ok(()) };
        let is_network_tag = |tag: &OwnerTag| *tag == OwnerTag::shared(network);
        ruleset::delete_owners(nft, &is_network_tag, &backends::delete_accepts(network))?;
        vxlan_senders::delete(nft, network)
    }

    fn remove_from_zones(&mut self, network: &str) -> Result<(), KernelError> {
        self.nft()?.map_or(Ok(()), |nft| zones::remove_leaving(nft, network))
    }

    fn remove_invalid(&mut self, plugin: PluginRules, network: &str, valid: &[Owner]) -> Result<(), KernelError> {
        self.upgrade()?;
        let tags: HashSet<OwnerTag> = valid.iter().map(Owner::tag).collect();
        let containers: HashSet<&str> = valid.iter().map(|owner| owner.container.as_str()).collect();
        match plugin {
            PluginRules::Driver => {
                let mut errors = Errors::default();
                let mut nft = errors.ok_or_store(self.nft()).flatten();
                if let Some(nft) = &mut nft {
                    // `upgrade` skips tables that are marked as current, but an old plugin may have added chains since.
                    errors.add(nft.once_per_generation("upgrade", upgrade_all));
                    errors.add(ruleset::remove_invalid(nft, network, &tags, &backends::delete_accepts(network)));
                    // Complete this network's pending removals from firewalld's zones.
                    errors.add(zones::remove_leaving(nft, network));
                    errors.add(reference::remove_invalid(nft, network, &tags));
                }
                errors.add(masquerade::remove_invalid(nft, network, &|id| containers.contains(id)));
                errors.into_result()
            }
            PluginRules::Portmap => self.remove_invalid_ports(network, &tags, &containers),
            PluginRules::Firewall => self.remove_invalid_forwarding(network, &tags),
        }
    }

    fn has_found_restored_rules(&self) -> bool {
        self.has_found_restored_rules
    }

    fn rule_owners(&mut self) -> Result<Vec<RuleOwner>, KernelError> {
        self.list_rule_owners()
    }

    fn remove_rule_owners(&mut self, owners: &[RuleOwnerId]) -> Result<(), KernelError> {
        self.delete_owners(owners)
    }
}

impl HostFirewall {
    /// Returns the VNIs of the overlays whose control plane is not `overlay-agent`, such as EVPN.
    pub fn overlays_of_other_control_planes(&mut self) -> Result<Vec<u32>, KernelError> {
        self.upgrade()?;
        vxlan_senders::of_other_control_planes(self.required_nft()?)
    }

    /// Upgrades the nftables rules and sets that cnm 0.1.0-beta has created for overlays. Only a new `overlay-agent`
    /// calls this, at its start: until then, the old agent still writes to the old sets.
    pub fn upgrade_overlays(&mut self) -> Result<(), KernelError> {
        self.upgrade()?;
        self.nft()?.map_or(Ok(()), |nft| overlays::upgrade(nft, overlays::Caller::OverlayAgent))
    }

    /// Makes the firewall accept an overlay's VXLAN packets only from `hosts`.
    ///
    /// Does nothing unless ADD has created the overlay with a changeable list of senders (`VxlanSenders::Dynamic`).
    /// The caller does not need the host lock.
    pub fn set_vxlan_hosts(&mut self, network: &str, port: u16, vni: u32, hosts: &[IpAddr]) -> Result<(), KernelError> {
        self.upgrade()?;
        vxlan_senders::set_hosts(self.required_nft()?, network, (port, vni), hosts)
    }

    /// Creates the missing nftables or iptables rules for a plugin's requests (`intents`).
    fn install_intents(&mut self, owner: &Owner, intents: &[Intent]) -> Result<(), KernelError> {
        self.install_nftables(owner, intents)?;
        if has_vxlan(intents) {
            vxlan_senders::install(self.required_nft()?, &owner.network, intents)?;
        }
        self.install_ports(owner, intents)?;
        self.install_forwarding(owner, intents)?;
        let masqueraded = collect_masqueraded(intents, |backend| backend == Backend::Iptables);
        if masqueraded.addresses.is_empty() {
            return Ok(());
        }
        // Even if iptables masquerades, nftables rules drop invalid packets and clamp the TCP MSS.
        self.install_filter_beside_iptables(owner, intents);
        masquerade::install(self.nft()?, owner, &masqueraded)
    }

    /// Whether the reference plugin masquerades the attachment, by nftables or iptables.
    fn has_reference_masquerading(&mut self, owner: &Owner) -> Result<bool, KernelError> {
        let mut nft = self.nft()?;
        let by_nftables = nft.as_mut().map_or(Ok(false), |nft| reference::has_masquerading(nft, owner))?;
        Ok(by_nftables || has_chain(nft, "nat", &owner.masquerade_chain())?)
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
