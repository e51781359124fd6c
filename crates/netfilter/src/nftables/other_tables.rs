//! Accept rules in the chains of other nftables that drop forwarded packets. Those in the chains of iptables are in
//! `iptables::accept`.

use model::{Family, KernelError};

use crate::forward_accept::{FORWARD, ForwardAccept};
use crate::nftables::definition::INET;
use crate::wire::{Hook, ListedRule, Nft, Question, Rule, Selector, Step, Table, TableFamily, Verdict};

/// The table of firewalld.
pub(crate) const FIREWALLD: Table = Table { family: TableFamily::Inet, name: "firewalld" };

/// Asks whether firewalld has its table.
pub(crate) const ASK_FIREWALLD: Question<'static> = Question::Table(FIREWALLD);

/// A base chain of another program for forwarded packets.
pub(crate) struct ForwardChain {
    pub(crate) table: Table,
    pub(crate) name: String,
    /// Its policy is drop. A chain also drops if its last rule refuses all packets.
    pub(crate) drops: bool,
}

impl ForwardChain {
    /// The chains of all other programs.
    pub(crate) fn list(nft: &mut Nft) -> Result<Vec<Self>, KernelError> {
        let chains = nft.chains(None)?;
        let chains = chains.iter().filter_map(|chain| {
            let (kind, number) = chain.hook.as_ref()?;
            let table = Table::read(TableFamily::of_ip(chain.family)?, chain.table.clone());
            let is_other = kind == Hook::FORWARD.kind && *number == Hook::FORWARD.number && table != INET;
            is_other.then(|| Self { table, name: chain.name.clone(), drops: chain.state.drops })
        });
        Ok(chains.collect())
    }

    /// Whether it sees packets of a family.
    pub(crate) fn sees(&self, family: Family) -> bool {
        self.table.family != if family.is_v6() { TableFamily::Ipv4 } else { TableFamily::Ipv6 }
    }

    fn is_of_iptables(&self) -> bool {
        self.table.name == "filter" && self.table.family != TableFamily::Inet && self.name == FORWARD
    }
}

type EachChain<'a> = &'a mut dyn FnMut(&ForwardAccept, &ForwardChain, Vec<ListedRule>, bool);

/// Calls `each` for the chains that see packets of the subnets, with the accept rules that exist there, and whether the
/// chain drops other packets. This lists all chains, so only the first and the last endpoint of a subnet do it.
fn for_each_chain(nft: &mut Nft, accepts: &[ForwardAccept], each: EachChain<'_>) -> Result<(), KernelError> {
    if accepts.is_empty() {
        return Ok(());
    }
    let mut chains = ForwardChain::list(nft)?;
    // Newer versions of firewalld refuse rules of others. Our subnets are in one of its zones. Its second
    // table, `firewalld_policy_drop`, is meant to drop everything: during a reload, and in panic mode.
    chains.retain(|chain| !chain.table.name.starts_with(FIREWALLD.name) && !chain.is_of_iptables());
    for accept in accepts {
        for chain in chains.iter().filter(|chain| chain.sees(accept.family())) {
            let mut rules = nft.rules(chain.table, &chain.name)?;
            let drops = chain.drops || rules.last().is_some_and(|rule| rule.refuses_all);
            rules.retain(|rule| rule.comment == accept.comment);
            each(accept, chain, rules, drops);
        }
    }
    Ok(())
}

/// The steps that create missing accept rules.
pub(crate) fn create(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for_each_chain(nft, accepts, &mut |accept, chain, found, drops| {
        if drops && found.len() < ForwardAccept::RULES {
            steps.extend(delete_rules(chain.table, found));
            let new = rules(accept, chain.table.family).into_iter();
            steps.extend(new.map(|rule| Step::InsertRule(chain.table, chain.name.clone(), rule)));
        }
    })?;
    Ok(steps)
}

/// One sentence for each chain without the accept rules.
pub(crate) fn compare(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for_each_chain(nft, accepts, &mut |accept, ForwardChain { table, name, .. }, found, drops| {
        if drops && found.len() < ForwardAccept::RULES {
            let subnet = accept.subnet;
            differences.push(format!("chain {name} of {table} drops {subnet}: the rules that accept it are missing"));
        }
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
