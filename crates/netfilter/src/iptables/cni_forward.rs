//! The iptables backend of the plugin `firewall`, with the same rules as the reference plugin.
//!
//! For each container address, two rules in the chain `CNI-FORWARD` accept its outgoing packets and their responses.
//!
//! The reference plugin's rules do not say which attachment they belong to. So cnm adds the chain `CNM-FORWARD`, which
//! no packet passes. It has one rule (a record) per address, whose comment identifies the attachment (the owner). DEL
//! and GC read the addresses from the records, and then find the other rules by address.

use std::collections::HashSet;

use firewall_settings::FirewallSettings;
use ipnet::IpNet;
use model::{Family, Forwarding, Ingress, KernelError, Owner, OwnerTag};

use crate::foreign::forward_accept::{ADMIN_COMMENT, CNI_FORWARD, CNI_FORWARD_COMMENT, FORWARD, ForwardAccept};
use crate::foreign::iptables_inbound::{self, Correction, IptablesForward};
use crate::iptables::change::{Change, ListedRule};
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::programs::{Program, candidate_variants};
use crate::iptables::rule::{Rule, Target, comment, quote};
use crate::iptables::tables::{FILTER, Iptables, Place, RequiredRule, Tables, change_all};
use crate::upgrade::outdated_rules::{outdated_address_rule, outdated_address_rules};
use crate::wire::{Nft, Reply, Request, Verdict};

/// The chain that records which attachment has which address: one rule per address, with the attachment in its comment.
/// No packet passes the chain.
const CNM_FORWARD: &str = "CNM-FORWARD";
/// The chains that implement the key `ingressPolicy`, which isolates bridges from each other.
const STAGE_1: &str = "CNI-ISOLATION-STAGE-1";
const STAGE_2: &str = "CNI-ISOLATION-STAGE-2";

/// Returns the rules that lead to `CNI-FORWARD`, and from there to the administrator's chain.
pub(crate) fn entry_rules(admin: &str) -> [RequiredRule; 2] {
    let jump = RequiredRule::first(FILTER, FORWARD, &format!("{} -j {CNI_FORWARD}", comment(CNI_FORWARD_COMMENT)));
    [
        RequiredRule::first(FILTER, CNI_FORWARD, &format!("{} -j {admin}", comment(ADMIN_COMMENT))),
        // Jump after the chains of kube-proxy and kube-router, so that they can still reject services without pods and
        // enforce network policies. Do not append the jump: the last rule of `FORWARD` may drop all packets.
        RequiredRule { place: Place::AfterJumpsTo("KUBE-"), ..jump },
    ]
}

/// Returns the rules of the reference plugin that accept packets of an address.
fn accept_rules(address: IpNet) -> [RequiredRule; 2] {
    [
        RequiredRule::last(
            FILTER,
            CNI_FORWARD,
            &format!("-d {address} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
        ),
        RequiredRule::last(FILTER, CNI_FORWARD, &format!("-s {address} -j ACCEPT")),
    ]
}

/// Returns the addresses in `CNM-FORWARD`, each with the [comment](Owner::comment) that identifies its attachment.
pub(crate) fn list_owners(tables: &mut Tables<'_>) -> Result<Vec<(String, IpNet)>, KernelError> {
    let records = tables.rules(FILTER, CNM_FORWARD, &|_| true)?;
    Ok(records.iter().filter_map(|record| Some((record.rule.comment()?.to_owned(), source(&record.rule)?))).collect())
}

/// Whether to search `CNI-FORWARD`, which can be long, for the accept rules of versions before 0.3.0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutdatedRules {
    Search,
    Skip,
}

/// The IPv4 or the IPv6 part of what the plugin `firewall` requests for an attachment.
#[derive(Debug, Clone, Copy)]
struct FamilyForwarding<'a> {
    forwarding: &'a Forwarding,
    family: Family,
}

impl FamilyForwarding<'_> {
    fn addresses(&self) -> impl Iterator<Item = IpNet> {
        let addresses = self.forwarding.addresses.iter().map(IpNet::addr);
        addresses.filter(|address| Family::of(*address) == self.family).map(IpNet::from)
    }

    /// Returns the name of the container's bridge, or `None` if `ingressPolicy` is `open`.
    fn bridge(&self) -> Option<&str> {
        if self.forwarding.ingress == Ingress::Open {
            return None;
        }
        self.forwarding.device.as_deref()
    }

    /// Returns the rules of the reference plugin, in the order in which it adds them.
    fn reference_rules(&self) -> Vec<RequiredRule> {
        let mut rules = Vec::from(entry_rules(&self.forwarding.admin_chain));
        rules.extend(self.addresses().flat_map(accept_rules));
        let Some(bridge) = self.bridge().map(quote) else { return rules };
        let policy = self.forwarding.ingress.as_str();
        let policy_comment = comment(&format!("CNI firewall plugin rules (ingressPolicy: {policy})"));
        let shared_comment = comment("CNI firewall plugin rules (ingressPolicy: same-bridge|isolated)");

        rules.push(RequiredRule::first(FILTER, FORWARD, &format!("{shared_comment} -j {STAGE_1}")));
        let leaving_bridge = format!("-i {bridge} ! -o {bridge} {policy_comment} -j {STAGE_2}");
        rules.push(RequiredRule::first(FILTER, STAGE_1, &leaving_bridge));
        if self.forwarding.ingress == Ingress::Isolated {
            let within_bridge = format!("-i {bridge} -o {bridge} {policy_comment} -j DROP");
            rules.push(RequiredRule::first(FILTER, STAGE_1, &within_bridge));
        }
        rules.push(RequiredRule::last(FILTER, STAGE_1, &format!("{shared_comment} -j RETURN")));
        rules.push(RequiredRule::first(FILTER, STAGE_2, &format!("-o {bridge} {shared_comment} -j DROP")));
        rules.push(RequiredRule::last(FILTER, STAGE_2, &format!("{shared_comment} -j RETURN")));
        rules
    }

    /// Compares the rules that accept connections to the attachment's published ports, and plans their correction.
    fn plan_inbound_correction(
        &self,
        tables: &mut Tables<'_>,
        outdated: OutdatedRules,
    ) -> Result<Correction, KernelError> {
        // Do not fail here if the host's firewall settings are invalid, so that a repair still restores the rules for
        // `ingressPolicy`. The caller reports the error afterwards.
        let Ok(settings) = FirewallSettings::read() else { return Ok(Correction::default()) };
        let mut accepts_published = self.forwarding.accepts_published.or(settings.accepts_published);
        // The host's firewall settings can forbid cnm to add its own rules to the table `filter`.
        if iptables_inbound::is_forbidden(self.family)? {
            accepts_published = Some(false);
        }

        let accepts = Vec::from_iter(
            self.addresses().map(|net| ForwardAccept { accepts_published, ..ForwardAccept::of_address(net) }),
        );
        let mut correction =
            IptablesForward::read(tables, self.family)?.plan_correction(tables, &Vec::from_iter(&accepts))?;
        if outdated == OutdatedRules::Skip {
            return Ok(correction);
        }

        // COMPAT(0.2.0): delete that release's accept rules from CNI-FORWARD. They open published ports before the
        // host's own rules can block them.
        for (address, rule) in outdated_address_rules(tables)? {
            if !self.addresses().any(|attached| attached == address) {
                continue;
            }
            correction.differences.push(format!("chain {CNI_FORWARD} accepts {address} before the rules of the host"));
            correction.changes.push(Change::Delete(FILTER, rule));
        }
        Ok(correction)
    }

    /// Returns a message for each rule that is missing or different.
    fn compare(&self, tables: &mut Tables<'_>) -> Result<Vec<String>, KernelError> {
        let mut differences =
            Vec::from_iter(tables.missing(self.reference_rules())?.iter().map(RequiredRule::to_string));
        let inbound = self.plan_inbound_correction(tables, OutdatedRules::Search)?.differences;
        differences.extend(inbound.into_iter().map(|difference| format!("iptables: {difference}")));
        Ok(differences)
    }

    fn install(&self, tables: &mut Tables<'_>, owner: &Owner) -> Result<Vec<Change>, KernelError> {
        let mut rules = tables.missing(self.reference_rules())?;
        // Each address gets a rule (`record`) in `CNM-FORWARD`. Name the bridge in this rule, so that DEL can tell
        // which bridges still need their `ingressPolicy` rules.
        let bridge = self.bridge().map(|bridge| format!("-o {} ", quote(bridge))).unwrap_or_default();
        let comment = comment(&owner.comment());
        let mut has_record = false;
        for address in self.addresses() {
            let record = RequiredRule::last(FILTER, CNM_FORWARD, &format!("-s {address} {bridge}{comment}"));
            if tables.rules(FILTER, CNM_FORWARD, &|rule| *rule == record.rule)?.is_empty() {
                rules.push(record);
            } else {
                has_record = true;
            }
        }

        // Only an attachment that `CNM-FORWARD` already lists can have rules from an older cnm. A new attachment skips
        // the slow search for such rules.
        let outdated = if has_record { OutdatedRules::Search } else { OutdatedRules::Skip };
        let mut changes = self.plan_inbound_correction(tables, outdated)?.changes;
        changes.extend(tables.create(rules)?);
        // Move the deletions to the end, because they would shift the positions of the new rules.
        Change::move_deletions_to_end(&mut changes);
        Ok(changes)
    }

    /// Whether the attachment has a complete set of rules from the reference plugin. An attachment with a rule in
    /// [`CNM_FORWARD`] was created by cnm instead.
    fn is_by_reference(&self, tables: &mut Tables<'_>) -> Result<bool, KernelError> {
        let is_of_attachment = |rule: &Rule| self.addresses().any(|address| source(rule) == Some(address));
        Ok(tables.rules(FILTER, CNM_FORWARD, &is_of_attachment)?.is_empty()
            && tables.missing(self.reference_rules())?.is_empty())
    }
}

fn source(rule: &Rule) -> Option<IpNet> {
    rule.source.as_ref().map(|source| source.value)
}

/// Plans to delete the forwarding rules of the attachments that `to_remove` selects. The reference plugin's rules name
/// no attachment, so they are found by the addresses in `known`.
fn plan_deletion(
    tables: &mut Tables<'_>,
    known: &[FamilyForwarding<'_>],
    to_remove: &dyn Fn(&OwnerTag) -> bool,
) -> Result<Vec<Change>, KernelError> {
    let is_removed = |rule: &Rule| rule.comment().and_then(OwnerTag::read).is_some_and(|tag| to_remove(&tag));
    let (removed, kept): (Vec<_>, Vec<_>) =
        tables.rules(FILTER, CNM_FORWARD, &|_| true)?.into_iter().partition(|record| is_removed(&record.rule));

    // Keep the rules for an address that has meanwhile been assigned to another attachment.
    let kept_addresses: HashSet<IpNet> = kept.iter().filter_map(|record| source(&record.rule)).collect();
    let addresses = removed.iter().filter_map(|record| source(&record.rule));
    let addresses = addresses.chain(known.iter().flat_map(FamilyForwarding::addresses));
    let addresses: HashSet<IpNet> = addresses.filter(|address| !kept_addresses.contains(address)).collect();
    let accepts: HashSet<Rule> = addresses
        .iter()
        .flat_map(|address| {
            accept_rules(*address).map(|required| required.rule).into_iter().chain([outdated_address_rule(*address)])
        })
        .collect();

    let (mut to_delete, remaining_rules): (Vec<_>, Vec<_>) = tables
        .rules(FILTER, CNI_FORWARD, &|rule| rule.target == Some(Target::Accept))?
        .into_iter()
        .partition(|listed| accepts.contains(&listed.rule.without_comments()));

    // cnm does not know on which bridge the reference plugin's attachments are, because CNM-FORWARD does not list them.
    // They could need any bridge's `ingressPolicy` rules, so keep all these rules while such an attachment exists.
    let has_unrecorded_attachment = remaining_rules.iter().any(|listed| {
        let address = listed.rule.source.as_ref().or(listed.rule.destination.as_ref());
        address.is_some_and(|address| !kept_addresses.contains(&address.value))
    });
    if !has_unrecorded_attachment {
        to_delete.extend(unused_policy_rules(tables, known, &removed, &kept)?);
    }

    let is_cnm_forward_unused = kept.is_empty() && tables.has_chain(FILTER, CNM_FORWARD)?;
    to_delete.extend(removed);
    let mut changes: Vec<Change> = to_delete.into_iter().map(|listed| Change::Delete(FILTER, listed)).collect();
    if is_cnm_forward_unused {
        changes.push(Change::DeleteChain(FILTER, CNM_FORWARD.to_owned()));
    }
    let published = Vec::from_iter(addresses.into_iter().map(ForwardAccept::of_address));
    changes.extend(iptables_inbound::plan_deletion(tables, &Vec::from_iter(&published))?);
    Ok(changes)
}

/// Returns the `ingressPolicy` rules of the bridges that lose their last attachment. `known` and `removed` describe the
/// attachments that are being deleted, and `kept` the attachments that stay.
fn unused_policy_rules(
    tables: &mut Tables<'_>,
    known: &[FamilyForwarding<'_>],
    removed: &[ListedRule],
    kept: &[ListedRule],
) -> Result<Vec<ListedRule>, KernelError> {
    let bridges = |records: &[ListedRule]| -> HashSet<String> {
        records.iter().filter_map(|record| Some(record.rule.out_interface.as_ref()?.value.clone())).collect()
    };
    let mut unused = bridges(removed);
    let needed = bridges(kept);
    unused.extend(known.iter().filter_map(FamilyForwarding::bridge).map(str::to_owned));
    let is_unused = |rule: &Rule| {
        let bridge = rule.in_interface.as_ref().or(rule.out_interface.as_ref());
        bridge.is_some_and(|bridge| unused.contains(&bridge.value) && !needed.contains(&bridge.value))
    };
    let mut rules = tables.rules(FILTER, STAGE_1, &is_unused)?;
    rules.extend(tables.rules(FILTER, STAGE_2, &is_unused)?);
    Ok(rules)
}

/// Splits the `firewall` plugin's request by address family, and omits a family without addresses.
fn split_by_family(forwarding: &Forwarding) -> impl Iterator<Item = FamilyForwarding<'_>> {
    let families = Family::BOTH.into_iter().map(|family| FamilyForwarding { forwarding, family });
    families.filter(|attachment| attachment.addresses().next().is_some())
}

/// Creates the rules of an attachment.
pub(crate) fn install(mut nft: Option<&mut Nft>, owner: &Owner, forwarding: &Forwarding) -> Result<(), KernelError> {
    split_by_family(forwarding).try_for_each(|attachment| {
        let mut iptables = Iptables::host_default(attachment.family, nft.as_deref_mut());
        iptables.change(&[FILTER], &mut |tables| attachment.install(tables, owner))
    })
}

/// Describes the rules of an attachment that are missing or different.
pub(crate) fn compare(mut nft: Option<&mut Nft>, forwarding: &Forwarding) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for attachment in split_by_family(forwarding) {
        let mut iptables = Iptables::host_default(attachment.family, nft.as_deref_mut());
        differences.extend(iptables.read(&[FILTER], |tables| attachment.compare(tables))?);
    }
    Ok(differences)
}

/// Whether the reference plugin has created all its rules for an attachment, in one of the variants of iptables.
pub(crate) fn is_by_reference(
    mut nft: Option<&mut Nft>,
    programs: &[Program],
    forwarding: &Forwarding,
) -> Result<bool, KernelError> {
    for attachment in split_by_family(forwarding) {
        let mut is_complete = false;
        for program in programs.iter().filter(|program| program.family == attachment.family) {
            let mut iptables = Iptables::new(*program, nft.as_deref_mut());
            is_complete |= iptables.read(&[FILTER], |tables| attachment.is_by_reference(tables))?;
        }
        if !is_complete {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The netlink requests for [`find_programs_with_rules`]. They ask whether `iptables-nft` has the chains `CNM-FORWARD`
/// and `CNI-FORWARD`, each for IPv4 and IPv6.
pub(crate) const REQUESTS: [Request<'static>; 4] = [
    Request::Chain(nft_table(Family::V4, FILTER), CNM_FORWARD),
    Request::Chain(nft_table(Family::V6, FILTER), CNM_FORWARD),
    Request::Chain(nft_table(Family::V4, FILTER), CNI_FORWARD),
    Request::Chain(nft_table(Family::V6, FILTER), CNI_FORWARD),
];

/// Returns the iptables variants (nft, legacy) that may hold forwarding rules to delete.
///
/// `known` has the addresses of the attachments to delete. The reference plugin's rules can be found only by these
/// addresses.
pub(crate) fn find_programs_with_rules(
    mut nft: Option<&mut Nft>,
    replies: &[Reply],
    known: &[&Forwarding],
) -> Result<Vec<Program>, KernelError> {
    let chain_exists = |family, chain| {
        let wanted = Request::Chain(nft_table(family, FILTER), chain);
        REQUESTS.iter().zip(replies).any(|(request, reply)| *request == wanted && reply.exists())
    };

    let mut families_with_rules = Vec::new();
    for family in Family::BOTH {
        if chain_exists(family, CNM_FORWARD) {
            families_with_rules.push(family);
            continue;
        }

        // Without `CNM-FORWARD`, cnm has no rules for single addresses, but the reference plugin may have some.
        let has_address =
            known.iter().any(|forwarding| FamilyForwarding { forwarding, family }.addresses().next().is_some());
        if has_address
            && chain_exists(family, CNI_FORWARD)
            && let Some(nft) = nft.as_deref_mut()
        {
            let rules = nft.rules(nft_table(family, FILTER), CNI_FORWARD)?;
            if rules.iter().any(|rule| rule.verdict == Some(Verdict::Accept)) {
                families_with_rules.push(family);
            }
        }
    }
    Ok(candidate_variants(&families_with_rules, FILTER))
}

/// Deletes the forwarding rules of the attachments that `to_remove` selects. The reference plugin's rules name no
/// attachment, so they are found by the addresses in `known`.
pub(crate) fn remove(
    nft: Option<&mut Nft>,
    programs: &[Program],
    known: &[&Forwarding],
    to_remove: &dyn Fn(&OwnerTag) -> bool,
) -> Result<(), KernelError> {
    change_all(nft, programs, FILTER, |program, tables| {
        let known: Vec<_> =
            known.iter().map(|forwarding| FamilyForwarding { forwarding, family: program.family }).collect();
        plan_deletion(tables, &known, to_remove)
    })
}

#[cfg(test)]
mod tests;
