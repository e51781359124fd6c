//! The iptables backend of the plugin `firewall`. It creates the same rules as the reference plugin `firewall`:
//!
//! - For each container address, two rules in the chain `CNI-FORWARD` accept its outgoing packets and their responses.
//! - With the key `ingressPolicy`, rules in two more chains isolate bridges from each other.
//!
//! These rules do not say which attachment they belong to. So cnm adds the chain `CNM-FORWARD` for bookkeeping; no
//! packet passes it. For each address, that chain has one rule, which the code calls an *owner rule*. The owner rule's
//! comment identifies the attachment that owns the address. DEL and GC read the addresses from the owner rules, and
//! then find the other rules by address.
//!
//! cnm can also accept connections to published ports. The module `iptables_inbound` plans the rules for them.

use std::collections::HashSet;

use ipnet::IpNet;
use model::{AttachmentId, Family, Forwarding, Ingress, KernelError, KernelNames, OwnerTag, RuleOwner};
use nf_tables::wire::{Nft, Reply, Request, Verdict};

use crate::foreign::forward_accept::{
    ADMIN_COMMENT, CNI_FORWARD, CNI_FORWARD_COMMENT, FORWARD, ForwardAccept, ISOLATION_CHAIN,
};
use crate::foreign::iptables_inbound::{self, Correction, IptablesForward};
use crate::foreign::settings::FirewallSettings;
use crate::iptables::change::{Change, ListedRule};
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::programs::{Program, candidate_variants};
use crate::iptables::rule::{Rule, Target, comment, quote};
use crate::iptables::tables::{FILTER, Iptables, Place, RequiredRule, Tables, change_all};

/// The chain that lists which attachment has which address.
const CNM_FORWARD: &str = "CNM-FORWARD";
/// The first of the two chains that isolate bridges from each other (`ingressPolicy`). It sends the packets that leave
/// an isolated bridge to [`STAGE_2`].
const STAGE_1: &str = "CNI-ISOLATION-STAGE-1";
/// The second chain for `ingressPolicy`. It drops the packets from [`STAGE_1`] that go to another isolated bridge.
const STAGE_2: &str = "CNI-ISOLATION-STAGE-2";

/// Returns the two jumps that all attachments share: from `FORWARD` to `CNI-FORWARD`, and from there to `admin`, the
/// chain for the administrator's own rules (`CNI-ADMIN` by default).
pub(crate) fn entry_rules(admin: &str) -> [RequiredRule; 2] {
    let jump = RequiredRule::first(FILTER, FORWARD, &format!("{} -j {CNI_FORWARD}", comment(CNI_FORWARD_COMMENT)));
    [
        RequiredRule::first(FILTER, CNI_FORWARD, &format!("{} -j {admin}", comment(ADMIN_COMMENT))),
        // Insert the jump to `CNI-FORWARD` right after the jumps to the `KUBE-…` chains. Those chains must see a packet
        // first, so that kube-proxy can reject connections to a Service without pods, and kube-router can enforce
        // network policies. The end of `FORWARD` would be too late: its last rule may drop all packets.
        // The chains that isolate networks must come first, too, because `CNI-FORWARD` accepts what they would drop.
        RequiredRule { place: Place::AfterJumpsTo(&["KUBE-", STAGE_1, ISOLATION_CHAIN]), ..jump },
    ]
}

/// Returns the two rules in `CNI-FORWARD` for a container's address. One accepts the container's outgoing packets, and
/// the other accepts the responses.
fn accept_rules(address: IpNet) -> [RequiredRule; 2] {
    let responses = format!("-d {address} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT");
    let outgoing = format!("-s {address} -j ACCEPT");
    [responses, outgoing].map(|rule| RequiredRule::last(FILTER, CNI_FORWARD, &rule))
}

/// Returns the attachments in `CNM-FORWARD`, once for each address.
pub(crate) fn list_rule_owners(tables: &mut Tables<'_>) -> Result<Vec<RuleOwner>, KernelError> {
    // An owner rule need not name an interface, so pass `""` (no interface) as the device.
    let rule_owner = |rule: &Rule| RuleOwner::of_comment(rule.comment()?, "", Some(source(rule)?.addr()));
    Ok(tables.rules(FILTER, CNM_FORWARD, &|_| true)?.iter().filter_map(|listed| rule_owner(&listed.rule)).collect())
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

    /// Returns the bridge that `ingressPolicy` isolates: the container's bridge, unless the policy is `open`.
    fn bridge(&self) -> Option<&str> {
        if self.forwarding.ingress == Ingress::Open {
            return None;
        }
        self.forwarding.device.as_deref()
    }

    /// Returns the rules that the CNI reference plugin `firewall` creates for this attachment, in the order in which it
    /// adds them.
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

    /// Checks the rules that accept connections to the attachment's published ports. Returns how the existing rules
    /// differ from the required rules, and the changes that correct them.
    fn plan_inbound_correction(
        &self,
        tables: &mut Tables<'_>,
        settings: &FirewallSettings,
    ) -> Result<Correction, KernelError> {
        let mut accepts_published = self.forwarding.accepts_published.or(settings.accepts_published);
        if iptables_inbound::is_forbidden(self.family)? {
            accepts_published = Some(false);
        }

        let accepts = Vec::from_iter(
            self.addresses().map(|net| ForwardAccept { accepts_published, ..ForwardAccept::of_address(net) }),
        );
        IptablesForward::read(tables, self.family)?.plan_correction(tables, &Vec::from_iter(&accepts))
    }

    /// Returns a message for each rule that is missing or different.
    fn compare(&self, tables: &mut Tables<'_>) -> Result<Vec<String>, KernelError> {
        let mut differences =
            Vec::from_iter(tables.missing(self.reference_rules())?.iter().map(RequiredRule::to_string));
        let inbound = self.plan_inbound_correction(tables, &FirewallSettings::read()?)?.differences;
        differences.extend(inbound.into_iter().map(|difference| format!("iptables: {difference}")));
        Ok(differences)
    }

    /// Returns the attachment's rules that are missing in [`CNM_FORWARD`].
    fn missing_owner_rules(
        &self,
        tables: &mut Tables<'_>,
        attachment: &AttachmentId,
    ) -> Result<Vec<RequiredRule>, KernelError> {
        // If `ingressPolicy` isolates the bridge, the owner rule also names the bridge, so that DEL can tell which
        // bridges still need their isolation rules.
        let bridge = self.bridge().map(|bridge| format!("-o {} ", quote(bridge))).unwrap_or_default();
        let comment = comment(&attachment.comment());
        let mut missing = Vec::new();
        for address in self.addresses() {
            let owner_rule = RequiredRule::last(FILTER, CNM_FORWARD, &format!("-s {address} {bridge}{comment}"));
            if tables.rules(FILTER, CNM_FORWARD, &|rule| *rule == owner_rule.rule)?.is_empty() {
                missing.push(owner_rule);
            }
        }
        Ok(missing)
    }

    /// Returns the changes that create the attachment's missing rules, and correct the rules for its published ports.
    fn install(
        &self,
        tables: &mut Tables<'_>,
        attachment: &AttachmentId,
        settings: Option<&FirewallSettings>,
    ) -> Result<Vec<Change>, KernelError> {
        let mut rules = tables.missing(self.reference_rules())?;
        rules.extend(self.missing_owner_rules(tables, attachment)?);

        let mut changes = match settings {
            Some(settings) => self.plan_inbound_correction(tables, settings)?.changes,
            None => Vec::new(),
        };
        changes.extend(tables.create(rules)?);
        Change::move_deletions_to_end(&mut changes);
        Ok(changes)
    }

    /// Whether this attachment has a complete set of rules from the CNI reference plugin `firewall`.
    ///
    /// cnm creates the same rules, but also lists the attachment's addresses in [`CNM_FORWARD`]. So the rules count as
    /// the reference plugin's only if that chain lists none of the addresses.
    fn is_by_reference(&self, tables: &mut Tables<'_>) -> Result<bool, KernelError> {
        let is_of_attachment = |rule: &Rule| self.addresses().any(|address| source(rule) == Some(address));
        Ok(tables.rules(FILTER, CNM_FORWARD, &is_of_attachment)?.is_empty()
            && tables.missing(self.reference_rules())?.is_empty())
    }
}

fn source(rule: &Rule) -> Option<IpNet> {
    rule.source.as_ref().map(|source| source.value)
}

/// Plans to delete the forwarding rules of some attachments. The rules are found by container address, and the
/// addresses come from two sources:
///
/// - The chain `CNM-FORWARD` lists the addresses of the attachments that cnm has set up. `to_remove` selects which of
///   these attachments to delete.
/// - The caller can pass attachments with their addresses in `known`. This is the only way to find the rules that the
///   CNI reference plugin has created, because `CNM-FORWARD` does not list that plugin's attachments.
fn plan_deletion(
    tables: &mut Tables<'_>,
    known: &[FamilyForwarding<'_>],
    to_remove: &dyn Fn(&OwnerTag) -> bool,
) -> Result<Vec<Change>, KernelError> {
    let is_removed = |rule: &Rule| rule.comment().and_then(OwnerTag::read).is_some_and(|tag| to_remove(&tag));
    let (removed, kept): (Vec<_>, Vec<_>) =
        tables.rules(FILTER, CNM_FORWARD, &|_| true)?.into_iter().partition(|owner_rule| is_removed(&owner_rule.rule));

    // Keep the rules for an address that has meanwhile been assigned to another attachment.
    let kept_addresses: HashSet<IpNet> = kept.iter().filter_map(|owner_rule| source(&owner_rule.rule)).collect();
    let addresses = removed.iter().filter_map(|owner_rule| source(&owner_rule.rule));
    let addresses = addresses.chain(known.iter().flat_map(FamilyForwarding::addresses));
    let addresses: HashSet<IpNet> = addresses.filter(|address| !kept_addresses.contains(address)).collect();
    let accepts: HashSet<Rule> =
        addresses.iter().flat_map(|address| accept_rules(*address)).map(|required| required.rule).collect();

    let (mut to_delete, remaining_rules): (Vec<_>, Vec<_>) = tables
        .rules(FILTER, CNI_FORWARD, &|rule| rule.target == Some(Target::Accept))?
        .into_iter()
        .partition(|listed| accepts.contains(&listed.rule.without_comments()));

    // If an address has accept rules but is not listed in `CNM-FORWARD`, the CNI reference plugin has set up its
    // attachment. cnm cannot tell which bridge that attachment uses, so it keeps the `ingressPolicy` rules of all
    // bridges.
    let has_unlisted_attachment = remaining_rules.iter().any(|listed| {
        let address = listed.rule.source.as_ref().or(listed.rule.destination.as_ref());
        address.is_some_and(|address| !kept_addresses.contains(&address.value))
    });
    if !has_unlisted_attachment {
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

/// Returns the `ingressPolicy` rules of the bridges that lose their last attachment.
///
/// The parameters say which attachments go and which stay:
///
/// - `removed`: the owner rules for the attachments that are being deleted.
/// - `known`: attachments that are being deleted, too, but that `CNM-FORWARD` may not list.
/// - `kept`: the owner rules for the attachments that stay.
fn unused_policy_rules(
    tables: &mut Tables<'_>,
    known: &[FamilyForwarding<'_>],
    removed: &[ListedRule],
    kept: &[ListedRule],
) -> Result<Vec<ListedRule>, KernelError> {
    let bridge_of = |owner_rule: &ListedRule| Some(owner_rule.rule.out_interface.as_ref()?.value.clone());
    let mut unused: HashSet<String> = removed.iter().filter_map(bridge_of).collect();
    let needed: HashSet<String> = kept.iter().filter_map(bridge_of).collect();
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
    families.filter(|of_family| of_family.addresses().next().is_some())
}

/// Creates the rules of an attachment. If the host's `settings` are unknown, the rules for published ports stay as they
/// are, but a repair can still restore the other rules, such as the isolation for `ingressPolicy`.
pub(crate) fn install(
    mut nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    forwarding: &Forwarding,
    settings: Option<&FirewallSettings>,
) -> Result<(), KernelError> {
    split_by_family(forwarding).try_for_each(|of_family| {
        let mut iptables = Iptables::host_default(of_family.family, nft.as_deref_mut());
        iptables.change(&[FILTER], &mut |tables| of_family.install(tables, attachment, settings))
    })
}

/// Describes the rules of an attachment that are missing or different.
pub(crate) fn compare(mut nft: Option<&mut Nft>, forwarding: &Forwarding) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for of_family in split_by_family(forwarding) {
        let mut iptables = Iptables::host_default(of_family.family, nft.as_deref_mut());
        differences.extend(iptables.read(&[FILTER], |tables| of_family.compare(tables))?);
    }
    Ok(differences)
}

/// Describes the owner rules of an attachment that are missing.
pub(crate) fn compare_owner_rules(
    mut nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    forwarding: &Forwarding,
) -> Result<Vec<String>, KernelError> {
    let mut missing = Vec::new();
    for of_family in split_by_family(forwarding) {
        let mut iptables = Iptables::host_default(of_family.family, nft.as_deref_mut());
        missing.extend(iptables.read(&[FILTER], |tables| of_family.missing_owner_rules(tables, attachment))?);
    }
    Ok(missing.iter().map(RequiredRule::to_string).collect())
}

/// Whether an attachment has a complete set of rules from the CNI reference plugin `firewall`.
///
/// `programs` are the iptables variants (nft, legacy) to search. For each address family of the attachment, at least
/// one variant must have all the rules.
pub(crate) fn is_by_reference(
    mut nft: Option<&mut Nft>,
    programs: &[Program],
    forwarding: &Forwarding,
) -> Result<bool, KernelError> {
    for of_family in split_by_family(forwarding) {
        let mut is_complete = false;
        for program in programs.iter().filter(|program| program.family == of_family.family) {
            let mut iptables = Iptables::new(*program, nft.as_deref_mut());
            is_complete |= iptables.read(&[FILTER], |tables| of_family.is_by_reference(tables))?;
        }
        if !is_complete {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The netlink requests of [`find_programs`]. They ask whether `iptables-nft` has the chains `CNM-FORWARD`
/// and `CNI-FORWARD`, each for IPv4 and IPv6.
pub(crate) const REQUESTS: [Request<'static>; 4] = [
    Request::Chain(nft_table(Family::V4, FILTER), CNM_FORWARD),
    Request::Chain(nft_table(Family::V6, FILTER), CNM_FORWARD),
    Request::Chain(nft_table(Family::V4, FILTER), CNI_FORWARD),
    Request::Chain(nft_table(Family::V6, FILTER), CNI_FORWARD),
];

/// Returns the iptables variants (nft, legacy) that may hold forwarding rules to delete. In `known`, the caller passes
/// the attachments to delete, if it knows their container addresses.
pub(crate) fn find_programs(mut nft: Option<&mut Nft>, known: &[&Forwarding]) -> Result<Vec<Program>, KernelError> {
    let view = nft.as_mut().map(|nft| nft.ask(&REQUESTS)).transpose()?;
    programs_of_replies(nft, &view.map(|view| view.replies).unwrap_or_default(), known)
}

/// Returns the result of [`find_programs`]. `replies` are the kernel's replies to [`REQUESTS`].
pub(crate) fn programs_of_replies(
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

        // `iptables-nft` has no chain `CNM-FORWARD` for this family, so cnm's iptables backend has set up no attachment
        // there. But the CNI reference plugin may have added accept rules to `CNI-FORWARD` for the addresses in
        // `known`.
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
    candidate_variants(&families_with_rules, FILTER)
}

/// Deletes the forwarding rules of the attachments that `to_remove` and `known` select (see [`plan_deletion`]).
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
