//! Finds and deletes the nftables rules of the reference plugins (containernetworking/plugins), for containers that
//! were started before cnm replaced these plugins. The module `iptables` handles their iptables rules.

use std::collections::HashSet;

use model::{KernelError, Owner, OwnerTag};

use crate::wire::{ListedRule, Nft, Reply, Request, Step, Table, TableFamily};

/// The table of the reference `bridge` with `ipMasqBackend: nftables`. Each address has a rule whose comment identifies
/// the attachment.
const MASQUERADE: Table = Table { family: TableFamily::Inet, name: "cni_plugins_masquerade" };
const MASQUERADE_CHAIN: &str = "masq_checks";
/// The table of the reference `bridge` with `macspoofchk`.
const SPOOF_CHECK: Table = Table { family: TableFamily::Bridge, name: "nat" };
/// The tables of the reference `portmap` with `backend: nftables`.
const PORTS: [Table; 2] = [
    Table { family: TableFamily::Ipv4, name: "cni_hostport" },
    Table { family: TableFamily::Ipv6, name: "cni_hostport" },
];
/// The chains of [`PORTS`] in which the comment of a rule is the container id.
const PORT_CHAINS: [&str; 3] = ["hostports", "hostip_hostports", "masquerading"];

/// Returns the transaction steps that delete each rule of `chain` for whose comment `select` returns true.
fn delete_rules(
    nft: &mut Nft,
    table: Table,
    chain: &str,
    select: impl Fn(&str) -> bool,
) -> Result<Vec<Step>, KernelError> {
    let rules = nft.rules(table, chain)?.into_iter().filter(|rule| select(&rule.comment));
    Ok(rules.map(|ListedRule { chain, handle, .. }| Step::DeleteRule(table, chain, handle)).collect())
}

/// Commits deletions even if the ruleset has changed since the rules were listed.
///
/// That is safe, because the kernel never reuses a rule's handle. If the reference plugin deletes the same rules
/// concurrently, the commit fails, and the runtime repeats DEL.
fn commit(nft: &mut Nft, steps: &[Step]) -> Result<(), KernelError> {
    // Use several transactions, so that each fits into the socket's buffer.
    steps.chunks(256).try_for_each(|chunk| nft.commit(chunk))
}

/// Returns the steps that delete an attachment's masquerading.
fn masquerading(nft: &mut Nft, owner: &Owner) -> Result<Vec<Step>, KernelError> {
    // The tag is the attachment's hash, which the reference plugin writes into each rule's comment.
    let tag = owner.tag();
    delete_rules(nft, MASQUERADE, MASQUERADE_CHAIN, |comment| OwnerTag::read(comment).as_ref() == Some(&tag))
}

pub(crate) fn has_masquerading(nft: &mut Nft, owner: &Owner) -> Result<bool, KernelError> {
    masquerading(nft, owner).map(|steps| !steps.is_empty())
}

/// Deletes an attachment's masquerading and `macspoofchk` rules.
pub(crate) fn delete(nft: &mut Nft, owner: &Owner) -> Result<(), KernelError> {
    let id = format!("{}-{}", owner.container, owner.ifname);
    // The reference plugin has two `macspoofchk` chains per attachment. The first jumps to the second, so it must be
    // deleted first.
    let chains = [format!("cni-br-iface-{id}"), format!("cni-br-iface-{id}-mac")];
    let [first, second] = chains.each_ref().map(|chain| Request::Chain(SPOOF_CHECK, chain));
    let exist: Vec<bool> =
        nft.ask(&[Request::Table(MASQUERADE), first, second])?.replies.iter().map(Reply::exists).collect();

    let mut steps = if exist[0] { masquerading(nft, owner)? } else { Vec::new() };
    if exist[1] || exist[2] {
        steps.extend(delete_rules(nft, SPOOF_CHECK, "PREROUTING", |comment| comment == format!("macspoofchk-{id}"))?);
        let existing = chains.into_iter().zip(&exist[1..]).filter(|(_, exists)| **exists);
        steps.extend(existing.map(|(chain, _)| Step::DeleteChain(SPOOF_CHECK, chain)));
    }
    commit(nft, &steps)
}

/// Deletes the masquerading of `network`'s attachments that are not `valid`. GC leaves the `macspoofchk` chains,
/// because they do not say which network they belong to.
pub(crate) fn remove_invalid(nft: &mut Nft, network: &str, valid: &HashSet<OwnerTag>) -> Result<(), KernelError> {
    let network = OwnerTag::network_hash(network);
    let is_invalid = |tag: OwnerTag| tag.network == network && !valid.contains(&tag);
    let steps =
        delete_rules(nft, MASQUERADE, MASQUERADE_CHAIN, |comment| OwnerTag::read(comment).is_some_and(is_invalid))?;
    commit(nft, &steps)
}

/// Returns the steps that delete the reference `portmap`'s rules for a container. These rules do not name a network, so
/// the container loses its ports in all networks, as it does with the reference plugin's DEL.
fn ports(nft: &mut Nft, owner: &Owner) -> Result<Vec<Step>, KernelError> {
    let replies = nft.ask(&PORTS.map(Request::Table))?.replies;
    let mut steps = Vec::new();
    for (table, _) in PORTS.into_iter().zip(replies).filter(|(_, reply)| reply.exists()) {
        for chain in PORT_CHAINS {
            steps.extend(delete_rules(nft, table, chain, |comment| comment == owner.container)?);
        }
    }
    Ok(steps)
}

pub(crate) fn has_ports(nft: &mut Nft, owner: &Owner) -> Result<bool, KernelError> {
    ports(nft, owner).map(|steps| !steps.is_empty())
}

/// Deletes the published ports of a container.
pub(crate) fn delete_ports(nft: &mut Nft, owner: &Owner) -> Result<(), KernelError> {
    let steps = ports(nft, owner)?;
    commit(nft, &steps)
}
