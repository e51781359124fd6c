//! ADD, CHECK and DEL of the plugin `firewall` for its backends nftables, iptables and firewalld. CHECK and DEL also
//! handle rules that the reference plugin has created.
//!
//! - An *intent* is a plugin's request to the firewall. This plugin's [`Intent::Forward`] holds a `Forwarding`.
//! - `owner` identifies the container's interface. The rules' comments contain its hashed form, an `OwnerTag`.
//! - *Accept rules* let the containers' packets through other programs' firewalls.
//! - A *record* is an empty chain in `inet cnm`. Its name says which accept rules a subnet needs.

use std::collections::HashSet;

use model::{Backend, Firewall, Forwarding, ForwardingBackend, Intent, KernelError, LockMode, Owner, OwnerTag};
use system::lock::lock_host;

use crate::errors::Errors;
use crate::firewall::host::HostFirewall;
use crate::foreign::firewalld::{self, Member};
use crate::foreign::forward_accept::{ForwardAccept, has_accept_rules};
use crate::foreign::other_tables::{self, FIREWALLD_REQUEST};
use crate::foreign::records::{
    ACCEPT_BESIDE_IPTABLES, accepts, has_other_accept_setting, owner_element, records_of, setting_requests,
};
use crate::foreign::{iptables_accept, zones};
use crate::iptables::cni_forward;
use crate::iptables::programs::{Program, has_legacy_table};
use crate::nftables::RequiredObjects;
use crate::nftables::features::forward_filter::FIREWALL_OWNERS;
use crate::nftables::ruleset::{self, OwnerFilter};
use crate::wire::{Nft, Reply, Request, Step};

pub(crate) fn forwardings(intents: &[Intent]) -> impl Iterator<Item = &Forwarding> {
    intents.iter().filter_map(|intent| if let Intent::Forward(forwarding) = intent { Some(forwarding) } else { None })
}

/// Returns the `firewall` plugin's requests for the iptables backend. `install_nftables` handles the other backends.
fn forwardings_by_iptables(intents: &[Intent]) -> impl Iterator<Item = &Forwarding> {
    forwardings(intents).filter(|forwarding| forwarding.forwarding_backend == ForwardingBackend::Iptables)
}

/// Returns the addresses that the reference plugin adds to a zone of firewalld.
fn single_addresses(known: &[&Forwarding]) -> Vec<Member> {
    known.iter().flat_map(|known| &known.addresses).map(|address| Member::Source(address.addr().into())).collect()
}

impl HostFirewall {
    /// Returns a copy of the intents in which the host's preferred backend replaces [`ForwardingBackend::Auto`].
    pub(crate) fn resolve_auto_backends(&mut self, intents: &[Intent]) -> Vec<Intent> {
        let mut intents = intents.to_vec();
        for intent in &mut intents {
            if let Intent::Forward(forwarding) = intent {
                forwarding.forwarding_backend = self.forwarding_backend(forwarding.forwarding_backend);
            }
        }
        intents
    }

    fn has_firewalld(&mut self) -> bool {
        *self.has_firewalld.get_or_insert_with(firewalld::is_running)
    }

    fn forwarding_backend(&mut self, backend: ForwardingBackend) -> ForwardingBackend {
        match backend {
            ForwardingBackend::Auto => self.preferred().into(),
            configured => configured,
        }
    }

    pub(crate) fn check_forwarding_backend(&mut self, backend: ForwardingBackend) -> Result<(), KernelError> {
        match self.forwarding_backend(backend) {
            ForwardingBackend::Auto | ForwardingBackend::Nftables => self.usable(Backend::Nftables),
            ForwardingBackend::Iptables => self.usable(Backend::Iptables),
            ForwardingBackend::Firewalld if self.has_firewalld() => Ok(()),
            ForwardingBackend::Firewalld => {
                let message = "it is not running (its name is not on the system's D-Bus); start it \
                               (systemctl start firewalld), or choose another backend";
                Err(KernelError::other("use firewalld", message))
            }
        }
    }

    /// Whether cnm may have to run `iptables-save` and `iptables-restore` to change the accept rules. The caller then
    /// needs the exclusive host lock, so that no other plugin changes the rules between the two commands.
    pub(crate) fn may_run_iptables_binaries(&mut self, intents: &[Intent]) -> bool {
        if !has_accept_rules(intents) {
            return false;
        }
        let intents = self.resolve_auto_backends(intents);
        // Pass an empty network name, container id and interface name: the accept rules do not depend on them.
        let accepts = RequiredObjects::for_intents(&Owner::new("", "", ""), &intents).accepts();
        forwardings_by_iptables(&intents).next().is_some()
            || accepts.iter().any(|accept| has_legacy_table(accept.family(), "filter"))
    }

    /// Updates a network's accept rules in other programs' firewalls to match the `firewall` plugin's key
    /// `acceptPublishedPorts`.
    ///
    /// This includes the accept rules of the main plugin, such as `bridge`, which cannot see the key.
    pub(crate) fn correct_accepts_of_network(&mut self, forwarding: &Forwarding) -> Result<(), KernelError> {
        let nft = self.required_nft()?;
        let mut in_iptables = Vec::new();
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let mut records = records_of(nft, forwarding.device.as_deref())?;
            let mut steps = other_tables::plan_correction(nft, &accepts(&records))?;
            // `iptables_accept::create` writes rules for whole subnets. Skip the containers with `backend: iptables`,
            // which have separate iptables rules for each address.
            records.retain(|record| record.kind.prefix != ACCEPT_BESIDE_IPTABLES.prefix);
            in_iptables = accepts(&records);
            let replies = nft.ask(&iptables_accept::requests(&in_iptables))?.replies;
            steps.extend(iptables_accept::create(nft, &in_iptables, &replies, &forwarding.admin_chain)?);
            Ok((Some(generation), steps))
        })?;
        iptables_accept::create_in_legacy(
            nft,
            &in_iptables,
            &forwarding.admin_chain,
            iptables_accept::SubnetState::Known,
        )
    }

    /// Installs the forwarding rules of the iptables backend. `install_nftables` has already handled the other
    /// backends.
    pub(crate) fn install_forwarding(&mut self, owner: &Owner, intents: &[Intent]) -> Result<(), KernelError> {
        for forwarding in forwardings_by_iptables(intents) {
            cni_forward::install(self.nft()?, owner, forwarding)?;
            if let Some(nft) = self.nft()? {
                // Other programs' nftables tables and firewalld can still drop the packets, so they need accept rules,
                // too. First create the empty chains in `inet cnm` whose names say which accept rules are needed.
                let required = RequiredObjects::beside_iptables(owner, forwarding);
                let findings = ruleset::install(nft, &required)?;
                let accepts = required.accepts();
                let replies = nft.ask(&[setting_requests(&accepts), vec![FIREWALLD_REQUEST]].concat())?.replies;
                // Remember any sign that the network's configuration has changed, such as another value of
                // `acceptPublishedPorts`. `Firewall::install` then deletes the chains that contradict the new
                // configuration.
                self.has_changed_accept_setting |= has_other_accept_setting(&accepts, &replies);
                self.remember_findings(findings);
                self.restore_in_other_tables(&accepts)?;
                self.plan_zone(&owner.network, intents, &accepts, replies.last());
            }
        }
        Ok(())
    }

    /// Compares the rules that the `firewall` plugin requires with the kernel's rules, and returns a message for each
    /// difference.
    pub(crate) fn compare_forwarding(&mut self, owner: &Owner, intents: &[Intent]) -> Result<Vec<String>, KernelError> {
        let mut differences = self.compare_nftables(owner, intents)?;
        for forwarding in forwardings_by_iptables(intents) {
            differences.extend(cni_forward::compare(self.nft()?, forwarding)?);
            if let Some(nft) = self.nft()? {
                // COMPAT(0.1.0-beta): compare only the accept rules in other programs' tables. ADD also creates empty
                // chains in `inet cnm` whose names describe these rules, but 0.1.0-beta did not.
                let accepts = RequiredObjects::beside_iptables(owner, forwarding).accepts();
                differences.extend(other_tables::compare(nft, &accepts)?);
                let is_configured = forwarding.accepts_published.is_some();
                if is_configured && !nft.ask(&setting_requests(&accepts))?.replies.iter().any(Reply::exists) {
                    differences.push("table inet cnm lacks the chain that stores `acceptPublishedPorts`".into());
                }
                differences.extend(self.compare_zone(intents, &accepts)?);
            }
        }
        // A container that the reference plugin has connected lacks cnm's rules, but that plugin's rules are enough.
        if !differences.is_empty() && self.is_forwarded_by_reference(intents)? {
            differences.clear();
        }
        Ok(differences)
    }

    /// Whether the reference plugin has installed all forwarding rules for the intents, in iptables or firewalld.
    fn is_forwarded_by_reference(&mut self, intents: &[Intent]) -> Result<bool, KernelError> {
        for forwarding in forwardings(intents) {
            let addresses = single_addresses(&[forwarding]);
            if self.has_firewalld() && firewalld::compare(&forwarding.zone, &addresses)?.is_empty() {
                continue;
            }
            // Search iptables even if firewalld runs: with `backend: iptables`, the reference plugin ignores firewalld.
            let mut nft = self.nft()?;
            let replies = match &mut nft {
                Some(nft) => nft.ask(&cni_forward::REQUESTS)?.replies,
                None => Vec::new(),
            };
            let programs = cni_forward::find_programs_with_rules(nft.as_deref_mut(), &replies, &[forwarding])?;
            if !cni_forward::is_by_reference(nft, &programs, forwarding)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes an endpoint's forwarding rules from every backend. Rules for the whole network stay until its last
    /// endpoint is deleted.
    ///
    /// `known` holds the requests that ADD has made for the endpoint, and is empty if DEL cannot reconstruct them. The
    /// reference plugin's rules are found by the addresses in these requests.
    pub(crate) fn remove_forwarding(&mut self, owner: &Owner, known: &[Intent]) -> Result<(), KernelError> {
        let tag = owner.tag();
        let known = self.resolve_auto_backends(known);
        let known: Vec<&Forwarding> = forwardings(&known).collect();
        let element = owner_element(owner);

        let mut replies = match self.nft()? {
            Some(nft) => nft.ask(&[&[Request::Element(&element)], &cni_forward::REQUESTS[..]].concat())?.replies,
            None => vec![Reply::Absent],
        };
        let has_elements = replies.remove(0).exists();
        let programs = cni_forward::find_programs_with_rules(self.nft()?, &replies, &known)?;
        self.delete_forwarding(&owner.network, has_elements, &programs, &known, &|candidate| *candidate == tag)
    }

    /// Deletes, from every backend, the forwarding rules of `network`'s endpoints that are not in `valid`.
    pub(crate) fn remove_invalid_forwarding(
        &mut self,
        network: &str,
        valid: &HashSet<OwnerTag>,
    ) -> Result<(), KernelError> {
        // `shared` is the tag on the rules for the whole network, which belong to no single endpoint.
        let shared = OwnerTag::shared(network);
        let select = |tag: &OwnerTag| tag.network == shared.network && *tag != shared && !valid.contains(tag);

        let (has_elements, replies) = match self.nft()? {
            Some(nft) => {
                let has_elements = nft
                    .elements(&[&FIREWALL_OWNERS])?
                    .iter()
                    .any(|element| ruleset::has_selected_owner(element, &select));
                (has_elements, nft.ask(&cni_forward::REQUESTS)?.replies)
            }
            None => (false, Vec::new()),
        };
        let programs = cni_forward::find_programs_with_rules(self.nft()?, &replies, &[])?;
        self.delete_forwarding(network, has_elements, &programs, &[], &select)
    }

    /// Deletes the forwarding rules of the endpoints that `select` matches.
    ///
    /// `has_elements` says whether any of these endpoints has set elements in the table `inet cnm`. `programs` lists
    /// the iptables variants (nft, legacy) to search for rules.
    fn delete_forwarding(
        &mut self,
        network: &str,
        has_elements: bool,
        programs: &[Program],
        known: &[&Forwarding],
        select: OwnerFilter<'_>,
    ) -> Result<(), KernelError> {
        let mut errors = Errors::default();
        if has_elements || !programs.is_empty() {
            let _lock = lock_host(LockMode::Exclusive)?;
            errors.add(cni_forward::remove(self.nft()?, programs, known, select));
            if let Some(nft) = self.nft()?
                && has_elements
            {
                errors.add(ruleset::delete_owners(nft, select, &delete_accepts(network)));
            }
        }

        if let Some(nft) = self.nft()?
            && has_elements
        {
            errors.add(zones::remove_leaving(nft, network));
            if errors.is_empty() {
                // Delete the endpoints from the set `firewall_owners` last, and only on success. After a failure, the
                // next DEL or GC learns from this set that rules remain.
                errors.add(ruleset::delete_elements(nft, &[&FIREWALL_OWNERS], select));
            }
        }
        // The reference plugin adds each container's addresses to the firewalld zone, so remove these, too.
        if !known.is_empty() && self.has_firewalld() {
            errors.add(zones::remove_reference_addresses(self.nft()?, &known[0].zone, &single_addresses(known)));
        }
        errors.into_result()
    }
}

/// Returns the callback with which DEL and GC delete unused accept rules.
///
/// The callback builds the steps of an nf_tables transaction. The steps delete the rules from iptables, and mark the
/// rules' subnets for removal from firewalld.
pub(crate) fn delete_accepts(network: &str) -> impl Fn(&mut Nft, &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    move |nft, accepts| {
        let mut steps = iptables_accept::delete(nft, accepts)?;
        steps.extend(zones::plan_leaving(nft, network, accepts)?);
        Ok(steps)
    }
}
