//! Finds and deletes the nftables rules of the reference plugins, for containers that were started before cnm replaced
//! these plugins. The module `iptables` handles their iptables rules.
//!
//! This module recognises an attachment's rules by their comments, which contain the container id or a hash of the
//! attachment.

use std::collections::HashSet;

use model::{AttachmentId, KernelError, KernelNames, OwnerTag};
use nf_tables::wire::{ListedRule, Nft, Reply, Request, Step, Table, TableFamily};

/// The table in which the reference plugin `bridge` masquerades containers, if `ipMasqBackend` is `nftables`. Each
/// container address has one rule, whose comment identifies the attachment.
const MASQUERADE_TABLE: Table = Table { family: TableFamily::Inet, name: "cni_plugins_masquerade" };
const MASQUERADE_CHAIN: &str = "masq_checks";
/// The table in which the reference plugin `bridge` creates the rules for its option `macspoofchk`.
const SPOOF_CHECK_TABLE: Table = Table { family: TableFamily::Bridge, name: "nat" };
/// The tables in which the reference plugin `portmap` publishes ports, if `backend` is `nftables`.
const PORT_TABLES: [Table; 2] = [
    Table { family: TableFamily::Ipv4, name: "cni_hostport" },
    Table { family: TableFamily::Ipv6, name: "cni_hostport" },
];
/// The chains in which the reference plugin `portmap` puts a container's rules. Each of these rules has the container
/// id as its comment.
const PORT_CHAINS: [&str; 3] = ["hostports", "hostip_hostports", "masquerading"];

/// Returns the transaction steps that delete some rules of `chain`. `select` gets each rule's comment, and returns true
/// if the rule is to be deleted.
fn plan_rule_deletions(
    nft: &mut Nft,
    table: Table,
    chain: &str,
    select: impl Fn(&str) -> bool,
) -> Result<Vec<Step>, KernelError> {
    let rules = nft.rules(table, chain)?.into_iter().filter(|rule| select(&rule.comment));
    Ok(rules.map(|ListedRule { chain, handle, .. }| Step::DeleteRule(table, chain, handle)).collect())
}

/// Commits the deletions in `steps`, without checking whether the ruleset has changed since the caller listed the
/// rules.
///
/// This cannot delete a wrong rule, because rules are deleted by handle, and the kernel never reuses a handle. At
/// worst, a concurrent process, such as the reference plugin, has already deleted one of the rules. Then the commit
/// fails, and the runtime repeats DEL.
fn commit(nft: &mut Nft, steps: &[Step]) -> Result<(), KernelError> {
    // Use several transactions, so that each fits into the socket's buffer.
    const DELETIONS_PER_TRANSACTION: usize = 256;
    steps.chunks(DELETIONS_PER_TRANSACTION).try_for_each(|chunk| nft.commit(chunk))
}

/// Returns the transaction steps that delete the reference plugin's masquerading rules for an attachment.
fn plan_masquerade_deletion(nft: &mut Nft, attachment: &AttachmentId) -> Result<Vec<Step>, KernelError> {
    // The reference plugin begins each rule's comment with two hashes: one of the network's name, and one of the
    // interface name and container id. `attachment.tag()` computes the same hashes.
    let tag = attachment.tag();
    plan_rule_deletions(nft, MASQUERADE_TABLE, MASQUERADE_CHAIN, |comment| {
        OwnerTag::read(comment).as_ref() == Some(&tag)
    })
}

/// Whether a reference plugin has created masquerading rules for the attachment.
pub(crate) fn has_masquerading(nft: &mut Nft, attachment: &AttachmentId) -> Result<bool, KernelError> {
    plan_masquerade_deletion(nft, attachment).map(|steps| !steps.is_empty())
}

/// Deletes the masquerading and `macspoofchk` rules that the reference plugin `bridge` has created for an attachment.
pub(crate) fn delete(nft: &mut Nft, attachment: &AttachmentId) -> Result<(), KernelError> {
    let id = format!("{}-{}", attachment.container, attachment.ifname);
    // The reference plugin has two `macspoofchk` chains per attachment, and the first jumps to the second. Delete them
    // in this order, because the kernel refuses to delete the target of a jump.
    let chains = [format!("cni-br-iface-{id}"), format!("cni-br-iface-{id}-mac")];
    let [first, second] = chains.each_ref().map(|chain| Request::Chain(SPOOF_CHECK_TABLE, chain));
    let replies = nft.ask(&[Request::Table(MASQUERADE_TABLE), first, second])?.replies;
    let has_masquerade_table = replies[0].exists();
    let chain_replies = &replies[1..];

    let mut steps = if has_masquerade_table { plan_masquerade_deletion(nft, attachment)? } else { Vec::new() };
    if chain_replies.iter().any(Reply::exists) {
        steps.extend(plan_rule_deletions(nft, SPOOF_CHECK_TABLE, "PREROUTING", |comment| {
            comment == format!("macspoofchk-{id}")
        })?);
        let existing = chains.into_iter().zip(chain_replies).filter(|(_, reply)| reply.exists());
        steps.extend(existing.map(|(chain, _)| Step::DeleteChain(SPOOF_CHECK_TABLE, chain)));
    }
    commit(nft, &steps)
}

/// Deletes the stale masquerading rules that the reference plugin `bridge` has left in `network`. A rule is stale if
/// its attachment is not in `valid`.
///
/// The reference plugin's `macspoofchk` chains stay, because they do not say which network they belong to.
pub(crate) fn remove_invalid(nft: &mut Nft, network: &str, valid: &HashSet<OwnerTag>) -> Result<(), KernelError> {
    let network = OwnerTag::network_hash(network);
    let is_invalid = |tag: OwnerTag| tag.network == network && !valid.contains(&tag);
    let steps = plan_rule_deletions(nft, MASQUERADE_TABLE, MASQUERADE_CHAIN, |comment| {
        OwnerTag::read(comment).is_some_and(is_invalid)
    })?;
    commit(nft, &steps)
}

/// Returns the steps that delete a container's rules from the tables of the reference plugin `portmap`.
///
/// These rules do not name a network, so the container loses its published ports in all networks. The reference
/// plugin's own DEL has the same effect.
fn plan_port_deletion(nft: &mut Nft, attachment: &AttachmentId) -> Result<Vec<Step>, KernelError> {
    let replies = nft.ask(&PORT_TABLES.map(Request::Table))?.replies;
    let mut steps = Vec::new();
    for (table, _) in PORT_TABLES.into_iter().zip(replies).filter(|(_, reply)| reply.exists()) {
        for chain in PORT_CHAINS {
            steps.extend(plan_rule_deletions(nft, table, chain, |comment| comment == attachment.container)?);
        }
    }
    Ok(steps)
}

/// Whether the reference plugin `portmap` has published ports for the container.
pub(crate) fn has_ports(nft: &mut Nft, attachment: &AttachmentId) -> Result<bool, KernelError> {
    plan_port_deletion(nft, attachment).map(|steps| !steps.is_empty())
}

/// Deletes the rules with which the reference plugin `portmap` has published a container's ports.
pub(crate) fn delete_ports(nft: &mut Nft, attachment: &AttachmentId) -> Result<(), KernelError> {
    let steps = plan_port_deletion(nft, attachment)?;
    commit(nft, &steps)
}
