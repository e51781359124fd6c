//! The DNAT rules that let a container receive connections from an overlay's routing mesh. The rules are in the
//! container's own network namespace.
//!
//! A client may connect to a host other than the container's. That host does not forward the connection to the
//! container's real address, but to an ingress address. Each forwarding host uses a different ingress address for the
//! same container. The DNAT rules translate all ingress addresses to the container's real address.
//!
//! In each response, conntrack changes the source back to the ingress address. From this source address, the
//! container's host can tell which host has forwarded the connection, and routes the response back to that host.

use model::{Family, IngressTarget, KernelError, ingress_addresses};
use nf_tables::definition::Chain;
use nf_tables::private_table::{self, PrivateTable, Rewrite};
use nf_tables::wire::{Expression, Hook, HookPoint, Nft, Rule, Table, TableFamily, octets};

/// Returns the nftables table that holds the DNAT rules for the container's interface `link`.
///
/// The usual table name `inet cnm` is avoided: the container may itself run cnm for nested containers, and that cnm
/// would use the same table.
fn table(link: &str) -> Table {
    Table::with_name(TableFamily::Inet, format!("{TABLE_PREFIX}{link}"))
}

/// The name prefix of the nftables tables with the routing mesh's DNAT rules. The name of the container's interface is
/// appended, as in `cnm-ingress-eth0`.
pub const TABLE_PREFIX: &str = "cnm-ingress-";
const CHAIN: &str = "redirect-ingress";

/// Creates or replaces the DNAT rules that let a container receive connections from the routing mesh. Call it in the
/// container's network namespace.
///
/// The rules translate the ingress addresses to the real addresses in `target`. If `target` has no addresses, the rules
/// are deleted.
pub fn set(target: &IngressTarget) -> Result<(), KernelError> {
    let (mut nft, _) = Nft::open(&[])?;
    if target.addresses.is_empty() {
        return private_table::delete(&mut nft, table(&target.link)).map(drop);
    }
    describe(target).restore(&mut nft, Rewrite::All)
}

/// Whether the calling thread's network namespace has the DNAT rules of `target`.
pub fn exists(target: &IngressTarget) -> Result<bool, KernelError> {
    describe(target).is_intact(&mut Nft::open(&[])?.0)
}

fn describe(target: &IngressTarget) -> PrivateTable {
    let table = table(&target.link);
    // Use priority -99, just after iptables' `nat` table at -100. Only the first DNAT of a connection takes effect, so
    // the container's own iptables rules take precedence over cnm's rules.
    let hook = Some(Hook::nat(HookPoint::Prerouting, -99));
    PrivateTable {
        table,
        comment: "published ports of all hosts; made by cnm",
        sets: Vec::new(),
        elements: None,
        chains: vec![Chain { table, name: CHAIN.into(), hook, rules: rules(target).collect() }],
        is_whole: true,
    }
}

fn rules(target: &IngressTarget) -> impl Iterator<Item = Rule> {
    target.addresses.iter().map(|address| {
        let family = Family::of(*address);
        let address = octets(*address);
        Rule::default()
            .iifname(&target.link)
            .daddr(ingress_addresses(family))
            .then([Expression::Immediate(address), Expression::DnatAddress { family }])
            .comment("translate an ingress address, which another host uses, to this container's address")
    })
}
