//! Accept rules in the chains of other nftables that drop forwarded packets. Those in the chains of iptables are in
//! `iptables::accept`.

use model::{Family, KernelError};

use crate::forward_accept::{FORWARD, ForwardAccept};
use crate::nftables::definition::INET;
use crate::wire::{Hook, ListedChain, ListedRule, Nft, Question, Rule, Selector, Step, Table, TableFamily, Verdict};

/// The table of firewalld.
pub(crate) const FIREWALLD: Table = Table { family: TableFamily::Inet, name: "firewalld" };

/// Asks whether firewalld has its table.
pub(crate) const ASK_FIREWALLD: Question<'static> = Question::Table(FIREWALLD);

/// A base chain of another program for forwarded packets.
pub(crate) struct ForwardChain {
    pub(crate) table: Table,
    pub(crate) name: String,
    has_policy_drop: bool,
    /// The chains of its table for the packets that the host sends.
    outputs: Vec<ListedChain>,
}

impl ForwardChain {
    /// The chains of all other programs.
    pub(crate) fn list(nft: &mut Nft) -> Result<Vec<Self>, KernelError> {
        let chains = nft.chains(None)?;
        let of_hook = |hook: Hook| {
            let is_hook = move |(kind, number): &(String, u32)| kind == hook.kind && *number == hook.number;
            chains.iter().filter(move |chain| chain.hook.as_ref().is_some_and(is_hook))
        };
        let forwarding = of_hook(Hook::FORWARD).filter_map(|chain| {
            let table = Table::read(TableFamily::of_ip(chain.family)?, chain.table.clone());
            let outputs = of_hook(Hook::OUTPUT).filter(|one| one.family == chain.family && one.table == chain.table);
            let (name, has_policy_drop) = (chain.name.clone(), chain.state.drops);
            (table != INET).then(|| Self { table, name, has_policy_drop, outputs: outputs.cloned().collect() })
        });
        Ok(forwarding.collect())
    }

    /// Whether it refuses the packets that none of its `rules` accepts.
    pub(crate) fn refuses(&self, rules: &[ListedRule]) -> bool {
        self.has_policy_drop || ends_with_refusal(rules)
    }

    /// Whether its table also refuses the host's own packets unless a rule accepts them, like the kill switch of a VPN.
    /// Such a table is meant to hold for containers, too. Never true for the chains of iptables and firewalld.
    pub(crate) fn confines_host(&self, nft: &mut Nft) -> Result<bool, KernelError> {
        for chain in self.outputs.iter().filter(|_| self.takes_rules()) {
            if chain.state.drops || ends_with_refusal(&nft.rules(self.table, &chain.name)?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether this module is responsible for the chain.
    ///
    /// Newer versions of firewalld refuse rules of others. Our subnets are in one of its zones. Its second table,
    /// `firewalld_policy_drop`, is meant to drop everything: during a reload, and in panic mode.
    fn takes_rules(&self) -> bool {
        !self.table.name.starts_with(FIREWALLD.name) && !self.is_of_iptables()
    }

    /// Whether it sees packets of a family.
    pub(crate) fn sees(&self, family: Family) -> bool {
        self.table.family != if family.is_v6() { TableFamily::Ipv4 } else { TableFamily::Ipv6 }
    }

    fn is_of_iptables(&self) -> bool {
        self.table.name == "filter" && self.table.family != TableFamily::Inet && self.name == FORWARD
    }
}

fn ends_with_refusal(rules: &[ListedRule]) -> bool {
    rules.last().is_some_and(|rule| rule.refuses_all)
}

/// How the accept rules of a subnet in a chain differ from those that it should have.
#[derive(Clone, Copy)]
enum Difference {
    Missing,
    /// They exist in a table that [confines the host](ForwardChain::confines_host).
    Forbidden,
}

type EachChain<'a> = &'a mut dyn FnMut(&ForwardAccept, &ForwardChain, Vec<ListedRule>, Option<Difference>);

/// Calls `each` for the chains that see packets of the subnets, with the accept rules that exist there. This lists all
/// chains, so only the first and the last endpoint of a subnet do it.
fn for_each_chain(nft: &mut Nft, accepts: &[ForwardAccept], each: EachChain<'_>) -> Result<(), KernelError> {
    if accepts.is_empty() {
        return Ok(());
    }
    for chain in ForwardChain::list(nft)?.into_iter().filter(ForwardChain::takes_rules) {
        let rules = nft.rules(chain.table, &chain.name)?;
        let confines_host = chain.confines_host(nft)?;
        for accept in accepts.iter().filter(|accept| chain.sees(accept.family())) {
            let found: Vec<_> = rules.iter().filter(|rule| rule.comment == accept.comment).cloned().collect();
            let difference = if confines_host {
                (!found.is_empty()).then_some(Difference::Forbidden)
            } else {
                (chain.refuses(&rules) && found.len() < ForwardAccept::RULES).then_some(Difference::Missing)
            };
            each(accept, &chain, found, difference);
        }
    }
    Ok(())
}

/// The steps that create missing accept rules, and delete forbidden ones.
pub(crate) fn correct(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for_each_chain(nft, accepts, &mut |accept, chain, found, difference| {
        let Some(difference) = difference else { return };
        steps.extend(delete_rules(chain.table, found));
        if let Difference::Missing = difference {
            let new = rules(accept, chain.table.family).into_iter();
            steps.extend(new.map(|rule| Step::InsertRule(chain.table, chain.name.clone(), rule)));
        }
    })?;
    Ok(steps)
}

/// One sentence for each chain with missing or forbidden accept rules.
pub(crate) fn compare(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for_each_chain(nft, accepts, &mut |ForwardAccept { subnet, .. }, ForwardChain { table, name, .. }, _, found| {
        differences.extend(found.map(|difference| match difference {
            Difference::Missing => {
                format!("chain {name} of {table} drops {subnet}: the rules that accept it are missing")
            }
            Difference::Forbidden => {
                format!("chain {name} of {table} accepts {subnet}, although the table blocks the host's own packets")
            }
        }));
    })?;
    Ok(differences)
}

/// The steps that delete the accept rules.
pub(crate) fn delete(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for_each_chain(nft, accepts, &mut |_, chain, found, _| steps.extend(delete_rules(chain.table, found)))?;
    Ok(steps)
}

fn delete_rules(table: Table, rules: Vec<ListedRule>) -> impl Iterator<Item = Step> {
    rules.into_iter().map(move |rule| Step::DeleteRule(table, rule.chain, rule.handle))
}

/// The rules from the subnet, to it, and redirected to it. A connection is only redirected to an endpoint if one of its
/// ports is published.
fn rules(accept: &ForwardAccept, table: TableFamily) -> [Rule; ForwardAccept::RULES] {
    let family = accept.family();
    let (mut from, mut to) = match &accept.device {
        Some(device) => (Rule::default().iifname(device), Rule::default().oifname(device)),
        None => (Rule::default(), Rule::default()),
    };
    // In a table of one family, nft(8) 1.0.6 aborts when it lists a rule that compares the family.
    if table == TableFamily::Inet {
        (from, to) = (from.family(family), to.family(family));
    }
    let to = to.address(Selector::daddr(family), accept.subnet, true);
    let requested = if accept.inbound { to.clone() } else { to.clone().established() };
    [from.address(Selector::saddr(family), accept.subnet, true), requested, to.redirected()]
        .map(|rule| rule.verdict(Verdict::Accept).comment(&accept.comment))
}
