//! ADD, CHECK, DEL and GC of the plugin `firewall`, for its backends nftables, iptables and firewalld. CHECK and DEL
//! also handle rules that the CNI project's reference plugin `firewall` has created.
//!
//! DEL and GC must find the rules even without the network's configuration. So ADD stores the necessary information in
//! the kernel, in two ways:
//!
//! - A rule's comment says who owns the rule: either one endpoint or the whole network. The comment identifies the
//!   owner by hashes, which form an `OwnerTag`.
//! - A marker chain says which subnet needs accept rules (see `marker_chains`).
//!
//! A marker chain and its accept rules are deleted when their last owner is removed. That owner is usually the whole
//! network. But with `ptp` or `macvlan`, or if another project's plugin has created the interfaces, each endpoint is an
//! owner by itself, and is listed in the nftables set `firewall_owners`.

use std::collections::HashSet;

use model::{
    AttachmentId, Backend, Firewall, Forwarding, ForwardingBackend, Intent, KernelError, KernelNames, LockMode,
    OwnerTag,
};
use nf_tables::wire::{Nft, Reply, Request};
use system::lock::lock_host;

use crate::errors::Errors;
use crate::firewall::host::HostFirewall;
use crate::foreign::firewalld;
use crate::foreign::forward_accept::{forwardings, has_accept_rules};
use crate::foreign::iptables_accept::{self, Depth};
use crate::foreign::iptables_legacy::{self, SubnetState};
use crate::foreign::marker_chains::{
    ACCEPT_BESIDE_IPTABLES, accepts, has_other_accept_setting, marker_chains_of, owner_element, policy_chain,
    setting_requests,
};
use crate::foreign::other_tables::{self, FIREWALLD_REQUEST};
use crate::foreign::settings::FirewallSettings;
use crate::foreign::{admin_jump, zones};
use crate::iptables::cni_forward;
use crate::iptables::programs::{Program, has_legacy_table};
use crate::nftables::RequiredObjects;
use crate::nftables::features::forward_filter::FIREWALL_OWNERS;
use crate::nftables::features::ingress_policy;
use crate::nftables::ruleset::{self, OwnerFilter};

fn forwardings_by_iptables(intents: &[Intent]) -> impl Iterator<Item = &Forwarding> {
    forwardings(intents).filter(|forwarding| forwarding.forwarding_backend == ForwardingBackend::Iptables)
}

/// Returns the requests for the backends nftables and firewalld, whose accept rules usually cover a whole subnet.
fn forwardings_by_nftables(intents: &[Intent]) -> impl Iterator<Item = &Forwarding> {
    forwardings(intents).filter(|forwarding| forwarding.forwarding_backend != ForwardingBackend::Iptables)
}

/// Returns the nftables objects for an attachment with the backend iptables.
///
/// Omits the chain for `ingressPolicy` if the bridge already has the chain of another policy. As with the reference
/// plugin, that is no error, because iptables enforces both policies.
fn required_beside_iptables(
    nft: &mut Nft,
    attachment: &AttachmentId,
    forwarding: &Forwarding,
) -> Result<RequiredObjects, KernelError> {
    let mut required = RequiredObjects::beside_iptables(attachment, forwarding);
    let Some(policy) = policy_chain(forwarding) else { return Ok(required) };
    let wanted = policy.device_element(&ingress_policy::CHAINS_BY_INPUT);
    let existing = nft.ask(&[Request::Element(&wanted)])?.replies.pop().and_then(Reply::element);
    if existing.is_some_and(|existing| existing.verdict != wanted.verdict) {
        required.remove_chain(&policy.name());
    }
    Ok(required)
}

impl HostFirewall {
    /// Returns a copy of the intents in which the host's preferred backend replaces [`ForwardingBackend::Auto`].
    pub fn resolve_auto_backends(&mut self, intents: &[Intent]) -> Vec<Intent> {
        let mut intents = intents.to_vec();
        for intent in &mut intents {
            if let Intent::Forward(forwarding) = intent {
                forwarding.forwarding_backend = self.forwarding_backend(forwarding.forwarding_backend);
            }
        }
        intents
    }

    /// Whether firewalld is running. If the system bus does not answer, that is an error only on a host that has
    /// firewalld's nftables table: other hosts must work without a bus.
    fn has_firewalld(&mut self) -> Result<bool, KernelError> {
        if let Some(is_running) = self.has_firewalld {
            return Ok(is_running);
        }
        match firewalld::is_running() {
            Ok(is_running) => Ok(*self.has_firewalld.insert(is_running)),
            Err(error) => {
                let has_table = self.nft()?.map_or(Ok(false), zones::has_firewalld_table)?;
                if has_table { Err(error) } else { Ok(false) }
            }
        }
    }

    fn forwarding_backend(&mut self, backend: ForwardingBackend) -> ForwardingBackend {
        match backend {
            ForwardingBackend::Auto => self.preferred().into(),
            configured => configured,
        }
    }

    /// Checks that the `firewall` plugin can use `backend` on this host.
    pub(crate) fn check_forwarding_backend(&mut self, backend: ForwardingBackend) -> Result<(), KernelError> {
        match self.forwarding_backend(backend) {
            ForwardingBackend::Auto | ForwardingBackend::Nftables => self.usable(Backend::Nftables),
            ForwardingBackend::Iptables => self.usable(Backend::Iptables),
            ForwardingBackend::Firewalld if self.has_firewalld()? => Ok(()),
            ForwardingBackend::Firewalld => {
                let message = "it is not running (it is not registered on the system D-Bus); start it \
                               (systemctl start firewalld), or choose another backend";
                Err(KernelError::other("use firewalld", message))
            }
        }
    }

    /// Whether cnm may have to run `iptables-save` and `iptables-restore` to let the containers' packets through
    /// iptables.
    ///
    /// If so, the caller must hold the host lock exclusively, so that no other plugin changes the rules between the two
    /// commands.
    pub(crate) fn may_run_iptables_binaries(&mut self, intents: &[Intent]) -> bool {
        if !has_accept_rules(intents) {
            return false;
        }
        let intents = self.resolve_auto_backends(intents);
        // Pass an empty network name, container id and interface name: the accept rules do not depend on them.
        let accepts = RequiredObjects::for_intents(&AttachmentId::new("", "", ""), &intents).accepts();
        forwardings_by_iptables(&intents).next().is_some()
            || accepts.iter().any(|accept| has_legacy_table(accept.family(), "filter") != Ok(false))
    }

    /// Updates all of a network's accept rules in other programs' firewalls, so that they match the key
    /// `acceptPublishedPorts`.
    ///
    /// The key is only in the `firewall` plugin's configuration. The network's main plugin, such as `bridge`, also
    /// creates accept rules, but does not see the key. So this function updates the main plugin's rules, too.
    pub(crate) fn correct_accepts_of_network(&mut self, forwarding: &Forwarding) -> Result<(), KernelError> {
        let nft = self.required_nft()?;
        let mut in_iptables = Vec::new();
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let mut marker_chains = marker_chains_of(nft, forwarding.device.as_deref())?;
            let mut steps = other_tables::plan_correction(nft, &accepts(&marker_chains))?;
            // Next, create iptables rules for whole subnets. Containers with `backend: iptables` must not get such
            // rules, because they already have rules for their single addresses. So skip their marker chains, which are
            // named `nftaccept-…`.
            marker_chains.retain(|chain| chain.kind.prefix != ACCEPT_BESIDE_IPTABLES.prefix);
            in_iptables = accepts(&marker_chains);
            let replies = nft.ask(&iptables_accept::requests(&in_iptables))?.replies;
            steps.extend(iptables_accept::create(nft, &in_iptables, &replies, &forwarding.admin_chain, Depth::Rules)?);
            Ok((Some(generation), steps))
        })?;
        iptables_legacy::create(nft, &in_iptables, &forwarding.admin_chain, SubnetState::Known)
    }

    /// Installs the `firewall` plugin's accept rules if the plugin uses the backend iptables. For the backends nftables
    /// and firewalld, `install_nftables` installs the rules, and this function only helps in a repair.
    pub(crate) fn install_forwarding(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
        settings: Option<&FirewallSettings>,
    ) -> Result<(), KernelError> {
        if self.has_differences {
            for forwarding in forwardings_by_nftables(intents) {
                admin_jump::restore(self.required_nft()?, forwarding)?;
            }
        }

        for forwarding in forwardings_by_iptables(intents) {
            cni_forward::install(self.nft()?, attachment, forwarding, settings)?;
            let lists_rules = self.has_differences;
            if let Some(nft) = self.nft()? {
                // firewalld or another program's nftables table can still drop a packet that iptables accepts, so the
                // container needs accept rules there, too. First mark these rules for DEL and GC, by creating a marker
                // chain.
                let required =
                    RequiredObjects { lists_rules, ..required_beside_iptables(nft, attachment, forwarding)? };
                let findings = ruleset::install(nft, &required)?;
                let accepts = required.accepts();
                let replies = nft.ask(&[setting_requests(&accepts), vec![FIREWALLD_REQUEST]].concat())?.replies;
                self.may_be_reconfigured |= has_other_accept_setting(&accepts, &replies);
                self.remember_findings(findings);
                self.restore_in_other_tables(&accepts)?;
                self.plan_zone(&attachment.network, intents, &accepts, replies.last());
            }
        }
        Ok(())
    }

    /// Compares the rules that the `firewall` plugin requires with the kernel's rules, and returns a message for each
    /// difference.
    pub(crate) fn compare_forwarding(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let mut differences = self.compare_nftables(attachment, intents)?;
        for forwarding in forwardings_by_iptables(intents) {
            differences.extend(cni_forward::compare(self.nft()?, forwarding)?);
            if let Some(nft) = self.nft()? {
                // The marker chains `nftaccept-…` are left to `compare_forwarding_additions`.
                let accepts = RequiredObjects::beside_iptables(attachment, forwarding).accepts();
                differences.extend(other_tables::compare(nft, &accepts)?);
                let is_configured = forwarding.accepts_published.is_some();
                if is_configured && !nft.ask(&setting_requests(&accepts))?.replies.iter().any(Reply::exists) {
                    differences.push(
                        "table inet cnm lacks the chain in which cnm saves the setting `acceptPublishedPorts`".into(),
                    );
                }
                differences.extend(self.compare_zone(intents, &accepts)?);
            }
        }
        // If the reference plugin has connected the container, cnm's rules are missing. That is no fault as long as the
        // reference plugin's own rules are complete.
        if !differences.is_empty() && self.is_forwarded_by_reference(intents)? {
            differences.clear();
        }
        Ok(differences)
    }

    /// Compares the rules that [`Self::compare_forwarding`] omits:
    ///
    /// - For the backend iptables, the owner rules in `CNM-FORWARD`, and the chains in `table inet cnm`.
    /// - For the other backends, the jump to the administrator's chain.
    pub(crate) fn compare_forwarding_additions(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let mut differences = Vec::new();
        for forwarding in forwardings_by_nftables(intents) {
            differences.extend(admin_jump::compare(self.required_nft()?, forwarding)?);
        }
        for forwarding in forwardings_by_iptables(intents) {
            differences.extend(cni_forward::compare_owner_rules(self.nft()?, attachment, forwarding)?);
            if let Some(nft) = self.nft()? {
                let required = required_beside_iptables(nft, attachment, forwarding)?;
                differences.extend(ruleset::compare(nft, &required)?);
            }
        }
        Ok(differences)
    }

    /// Whether the reference plugin has installed all accept rules for the intents, in iptables or firewalld.
    fn is_forwarded_by_reference(&mut self, intents: &[Intent]) -> Result<bool, KernelError> {
        for forwarding in forwardings(intents) {
            let addresses = zones::single_addresses(&[forwarding]);
            if self.has_firewalld()? && firewalld::compare(&forwarding.zone, &addresses)?.is_empty() {
                continue;
            }
            // Search iptables even if firewalld runs: with `backend: iptables`, the reference plugin ignores firewalld.
            let programs = cni_forward::find_programs(self.nft()?, &[forwarding])?;
            if !cni_forward::is_by_reference(self.nft()?, &programs, forwarding)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes an endpoint's accept rules from every backend. Rules that the whole network shares stay until the
    /// network's last endpoint is deleted.
    ///
    /// `known` are the intents that ADD had for this endpoint. They supply the container's IP addresses, by which the
    /// reference plugin's rules are found. `known` is empty if DEL cannot reconstruct the intents.
    pub(crate) fn remove_forwarding(&mut self, attachment: &AttachmentId, known: &[Intent]) -> Result<(), KernelError> {
        let tag = attachment.tag();
        let known = self.resolve_auto_backends(known);
        let known: Vec<&Forwarding> = forwardings(&known).collect();
        let element = owner_element(attachment);

        let mut replies = match self.nft()? {
            Some(nft) => nft.ask(&[&[Request::Element(&element)], &cni_forward::REQUESTS[..]].concat())?.replies,
            None => vec![Reply::Absent],
        };
        let is_chain_user = replies.remove(0).exists();
        let programs = cni_forward::programs_of_replies(self.nft()?, &replies, &known)?;
        self.delete_forwarding(&attachment.network, is_chain_user, &programs, &known, &|candidate| *candidate == tag)
    }

    /// Deletes, from every backend, the accept rules of `network`'s endpoints that are not in `valid`.
    pub(crate) fn remove_invalid_forwarding(
        &mut self,
        network: &str,
        valid: &HashSet<OwnerTag>,
    ) -> Result<(), KernelError> {
        // `shared` is the tag on the rules for the whole network, which belong to no single endpoint.
        let shared = OwnerTag::shared(network);
        let select = |tag: &OwnerTag| tag.network == shared.network && *tag != shared && !valid.contains(tag);

        let owners = self.nft()?.map_or(Ok(Vec::new()), |nft| nft.elements(&[&FIREWALL_OWNERS]))?;
        let is_chain_user = owners.iter().any(|element| ruleset::has_selected_owner(element, &select));
        let programs = cni_forward::find_programs(self.nft()?, &[])?;
        self.delete_forwarding(network, is_chain_user, &programs, &[], &select)
    }

    /// Deletes the accept rules of the endpoints that `select` matches.
    ///
    /// - `is_chain_user` says whether any of these endpoints is in the nftables set `firewall_owners`. Such an endpoint
    ///   is registered as a user of chains in the table `inet cnm`, and must release them. Most endpoints are not in
    ///   the set, because their network is registered instead.
    /// - `programs` lists the iptables variants (nft, legacy) to search for rules.
    /// - `known` supplies the container's IP addresses, by which the reference plugin's rules are found. It is empty if
    ///   the addresses are unknown.
    fn delete_forwarding(
        &mut self,
        network: &str,
        is_chain_user: bool,
        programs: &[Program],
        known: &[&Forwarding],
        select: OwnerFilter<'_>,
    ) -> Result<(), KernelError> {
        let mut errors = Errors::default();
        if is_chain_user || !programs.is_empty() {
            let _lock = lock_host(LockMode::Exclusive)?;
            errors.add(cni_forward::remove(self.nft()?, programs, known, select));
            if let Some(nft) = self.nft()?
                && is_chain_user
            {
                errors.add(ruleset::delete_owners(nft, network, select));
            }
        }

        if let Some(nft) = self.nft()?
            && is_chain_user
        {
            // If a subnet has lost its last accept rules, remove it from its firewalld zone. firewalld is too slow to
            // be called under the host lock, so `delete_owners` above has only noted which subnets to remove.
            errors.add(zones::remove_leaving(nft, network));
            if errors.is_empty() {
                // Remove the endpoints from the set `firewall_owners` only after all other steps have succeeded. DEL
                // and GC search for an endpoint's chains only while the endpoint is in this set. So if a step has
                // failed, the endpoint must stay in the set, or no later call would retry that step.
                errors.add(ruleset::delete_elements(nft, &[&FIREWALL_OWNERS], select));
            }
        }
        // The reference plugin adds each container's addresses to the firewalld zone, so remove these, too.
        if let Some(forwarding) = known.first() {
            match self.has_firewalld() {
                Ok(true) => errors.add(zones::remove_reference_addresses(self.nft()?, &forwarding.zone, known)),
                // cnm has no list of these addresses, so only a repeated DEL can remove them. A container with shared
                // rules was connected by cnm's plugins, and its DEL need not wait for the system bus.
                Err(error) if !forwarding.shared => errors.add(Err(error)),
                Ok(false) | Err(_) => {}
            }
        }
        errors.into_result()
    }
}
