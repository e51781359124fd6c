//! Redirects packets to ingress addresses in the sandbox of a container to its own address.
//!
//! The container answers from the ingress address, because connection tracking changes the source back. So its host
//! sees which host has redirected the connection.

use model::{Family, IngressTarget, KernelError, ingress_addresses};

use crate::wire::{Expression, Hook, HookPoint, Nft, Question, Rule, Step, Table, TableFamily};

/// The table for a link in the sandbox. It is not `inet cnm`, because a container may have container networks of its
/// own.
fn table(link: &str) -> Table {
    Table::read(TableFamily::Inet, format!("{TABLE_PREFIX}{link}"))
}

/// The beginning of the names of the tables.
pub(crate) const TABLE_PREFIX: &str = "cnm-ingress-";
const CHAIN: &str = "redirect-ingress";

/// Creates the rules in the network namespace of the calling thread. Without addresses, it deletes them.
///
/// # Errors
/// If the kernel refuses it.
pub fn set(target: &IngressTarget) -> Result<(), KernelError> {
    let table = table(&target.link);
    let (mut nft, view) = Nft::open(&[Question::Table(table)])?;
    let mut steps = Vec::new();
    if view.answers[0].exists() {
        steps.push(Step::DeleteTable(table));
    }
    if !target.addresses.is_empty() {
        // Called after the chains of iptables in the container: the first chain that redirects a connection decides.
        let hook = Hook::nat(HookPoint::Prerouting, -99);
        let comment = "published ports of all hosts; made by cnm";
        steps.extend([Step::AddTable(table, comment), Step::AddChain(table, CHAIN.into(), Some(hook))]);
        steps.extend(rules(target).map(|rule| Step::AddRule(table, CHAIN.into(), rule)));
    }
    if steps.is_empty() { Ok(()) } else { nft.commit(&steps) }
}

fn rules(target: &IngressTarget) -> impl Iterator<Item = Rule> {
    target.addresses.iter().map(|address| {
        let family = Family::of(*address);
        let address = crate::wire::octets(*address);
        Rule::default()
            .iifname(&target.link)
            .daddr(ingress_addresses(family))
            .then([Expression::Immediate(address), Expression::DnatAddress { family }])
            .comment("the address by which another host sends packets to this container")
    })
}

/// Whether all rules exist in the network namespace of the calling thread.
///
/// # Errors
/// If the kernel cannot be asked.
pub fn exists(target: &IngressTarget) -> Result<bool, KernelError> {
    let table = table(&target.link);
    let (mut nft, view) = Nft::open(&[Question::Table(table)])?;
    Ok(view.answers.iter().all(|answer| answer.exists()) && nft.rules(table, CHAIN)?.len() >= target.addresses.len())
}
