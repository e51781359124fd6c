//! The DNAT rules in a container's network namespace (sandbox) that let it serve a port which all hosts of an overlay
//! publish (routing mesh).
//!
//! When a client connects to another host, that host forwards the connection to an *ingress address*: an alias for this
//! container, from 240.0.0.0/4 for IPv4. Each host uses a different alias. The rules translate all aliases to the
//! container's own address.
//!
//! Conntrack changes the source of each response back to the ingress address. The container's host uses this source
//! address to route the response back to the host that forwarded the connection.

use model::{Family, IngressTarget, KernelError, ingress_addresses};

use crate::wire::{Expression, Hook, HookPoint, Nft, Request, Rule, Step, Table, TableFamily};

/// Returns the table for a link in the sandbox. It is not named `inet cnm`, because a cnm that runs inside the
/// container would use that name.
fn table(link: &str) -> Table {
    Table::with_name(TableFamily::Inet, format!("{TABLE_PREFIX}{link}"))
}

/// The prefix of the table names. The name of the sandbox's link follows.
pub(crate) const TABLE_PREFIX: &str = "cnm-ingress-";
const CHAIN: &str = "redirect-ingress";

/// Replaces the DNAT rules in the calling thread's network namespace. Deletes them if `target` has no addresses.
pub fn set(target: &IngressTarget) -> Result<(), KernelError> {
    let table = table(&target.link);
    let (mut nft, view) = Nft::open(&[Request::Table(table)])?;
    let mut steps = Vec::new();
    if view.replies[0].exists() {
        steps.push(Step::DeleteTable(table));
    }
    if !target.addresses.is_empty() {
        // Run after the container's own iptables chains, so that they win: only the first DNAT of a connection counts.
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

/// Whether the calling thread's network namespace has a DNAT rule for each address of `target`.
pub fn exists(target: &IngressTarget) -> Result<bool, KernelError> {
    let table = table(&target.link);
    let (mut nft, view) = Nft::open(&[Request::Table(table)])?;
    Ok(view.replies.iter().all(|reply| reply.exists()) && nft.rules(table, CHAIN)?.len() >= target.addresses.len())
}
