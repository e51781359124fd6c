//! Reads and changes the rules of iptables, in both of its variants: `iptables-nft` and `iptables-legacy`.
//!
//! [`Iptables::change`] passes the existing rules ([`Tables`]) to a callback ([`Plan`]), which returns the changes to
//! make. These changes are then applied together.
//!
//! For `iptables-nft`, cnm reads and writes the rules directly over netlink. Running `iptables-save` and
//! `iptables-restore` would cost each ADD 8 ms more CPU time, or about 25 ms with 2,000 rules in the table. cnm runs
//! these two binaries only in the following cases:
//!
//! - The variant is `iptables-legacy`, or `iptables` is a wrapper script.
//! - A rule has a match that cnm cannot encode for netlink. Users can add arbitrary matches with portmap's keys
//!   `conditionsV4` and `conditionsV6`.
//! - The netlink transaction fails. For example, the kernel refuses to delete a chain while rules of other programs
//!   jump to it. `iptables-save` finds these jumps in every chain.

use std::collections::{BTreeSet, HashSet};
use std::fmt::{self, Display, Formatter};

use model::{Family, KernelError};
use nf_tables::wire::{ChainState, Nft, Reply, Request, Table};

use crate::errors::Errors;
use crate::iptables::change::{Change, ListedRule};
use crate::iptables::nf_tables_variant::{self, Encoding, hook, nft_table};
use crate::iptables::programs::{Program, Variant, candidate_variants};
use crate::iptables::rule::Rule;

pub(crate) const FILTER: &str = "filter";
pub(crate) const NAT: &str = "nat";

/// Where in its chain a missing rule is added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    First,
    Last,
    /// After the last jump to a chain whose name has one of these prefixes, or at the beginning if there is none.
    AfterJumpsTo(&'static [&'static str]),
    /// After this number of rules.
    After(usize),
}

/// A rule that should exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequiredRule {
    pub(crate) table: &'static str,
    pub(crate) chain: String,
    pub(crate) place: Place,
    pub(crate) rule: Rule,
}

impl RequiredRule {
    /// Returns a rule that is added at the beginning of a chain. `rule` is the text after the chain's name.
    pub(crate) fn first(table: &'static str, chain: &str, rule: &str) -> Self {
        Self { place: Place::First, ..Self::last(table, chain, rule) }
    }

    /// Returns a rule that is added at the end of a chain.
    pub(crate) fn last(table: &'static str, chain: &str, rule: &str) -> Self {
        Self::append(table, chain, Rule::parse(rule))
    }

    /// Like [`RequiredRule::last`], for a parsed rule.
    pub(crate) fn append(table: &'static str, chain: &str, rule: Rule) -> Self {
        Self { table, chain: chain.to_owned(), place: Place::Last, rule }
    }
}

impl Display for RequiredRule {
    /// Formats the rule as CHECK's error message: `iptables rule … is missing`.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "iptables rule -A {}{} of table {} is missing", self.chain, self.rule, self.table)
    }
}

/// The existing rules of one iptables variant and address family.
#[derive(Debug)]
pub(crate) enum Tables<'a> {
    /// Each chain is read by netlink when it is needed.
    Netlink { nft: &'a mut Nft, family: Family },
    /// The parsed output of `iptables-save`: the chains, and each rule with the name of its table.
    Saved { chains: Vec<SavedChain<'a>>, rules: Vec<(&'a str, ListedRule)> },
}

/// A chain as `iptables-save` declares it, in a line like `:FORWARD DROP [0:0]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SavedChain<'a> {
    table: &'a str,
    name: &'a str,
    /// `ACCEPT` or `DROP` for a built-in chain, and `-` for other chains.
    policy: &'a str,
}

impl<'a> Tables<'a> {
    /// Parses what `iptables-save` prints.
    pub(crate) fn parse(text: &'a str) -> Self {
        let mut table = "";
        let mut chains = Vec::new();
        let mut rules = Vec::new();
        for line in text.lines() {
            // Skip the counters that a wrapper script for `iptables-save` may print before a rule: `[12:345] -A …`.
            let line = if line.starts_with('[') { line.split_once(' ').map_or(line, |(_, rule)| rule) } else { line };
            let mut words = line.splitn(3, ' ');
            let word = words.next().unwrap_or_default();
            let second = words.next().unwrap_or_default();
            let third = words.next().unwrap_or_default();
            if let Some(name) = word.strip_prefix('*') {
                table = name;
            } else if let Some(name) = word.strip_prefix(':') {
                chains.push(SavedChain { table, name, policy: second });
            } else if word == "-A" {
                rules.push((table, ListedRule { chain: second.to_owned(), handle: 0, rule: Rule::parse(third) }));
            }
        }
        Self::Saved { chains, rules }
    }

    pub(crate) fn has_chain(&mut self, table: &'static str, name: &str) -> Result<bool, KernelError> {
        match self {
            Self::Netlink { nft, family } => Ok(chain_state(nft, nft_table(*family, table), name)?.is_some()),
            Self::Saved { chains, .. } => Ok(chains.iter().any(|chain| (chain.table, chain.name) == (table, name))),
        }
    }

    /// Whether a built-in chain might drop packets, because it has the policy `DROP` or at least one rule.
    ///
    /// Callers need this test only for `iptables-legacy`. So `Tables::Netlink` does not examine the chain, and always
    /// returns true.
    pub(crate) fn may_drop(&self, table: &str, name: &str) -> bool {
        let Self::Saved { chains, rules } = self else { return true };
        chains.iter().any(|chain| (chain.table, chain.name, chain.policy) == (table, name, "DROP"))
            || rules.iter().any(|(rule_table, listed)| (*rule_table, listed.chain.as_str()) == (table, name))
    }

    pub(crate) fn has_policy_drop(&mut self, table: &'static str, name: &str) -> Result<bool, KernelError> {
        match self {
            Self::Netlink { nft, family } => {
                Ok(chain_state(nft, nft_table(*family, table), name)?.is_some_and(|state| state.has_policy_drop))
            }
            Self::Saved { chains, .. } => Ok(chains.contains(&SavedChain { table, name, policy: "DROP" })),
        }
    }

    /// Returns the number of rules in a chain plus the number of rules that jump to the chain.
    ///
    /// With netlink, this is cheap: the kernel keeps this sum as the chain's use count, so no rules have to be read.
    pub(crate) fn count_uses(&mut self, table: &'static str, name: &str) -> Result<usize, KernelError> {
        match self {
            Self::Netlink { nft, family } => {
                Ok(chain_state(nft, nft_table(*family, table), name)?.unwrap_or_default().use_count as usize)
            }
            Self::Saved { rules, .. } => {
                let is_use = |listed: &ListedRule| listed.chain == name || listed.rule.jump() == Some(name);
                Ok(rules.iter().filter(|(rule_table, listed)| *rule_table == table && is_use(listed)).count())
            }
        }
    }

    /// Returns the rules of one chain for which `keep` is true. A chain that does not exist counts as empty.
    pub(crate) fn rules(
        &mut self,
        table: &'static str,
        chain: &str,
        keep: &dyn Fn(&Rule) -> bool,
    ) -> Result<Vec<ListedRule>, KernelError> {
        self.list(table, Some(chain), &[], keep)
    }

    /// Searches all chains of a table, and returns the rules for which `keep` is true.
    pub(crate) fn all_rules(
        &mut self,
        table: &'static str,
        keep: &dyn Fn(&Rule) -> bool,
    ) -> Result<Vec<ListedRule>, KernelError> {
        self.list(table, None, &[], keep)
    }

    /// Returns the `required` rules that do not exist. The comparison ignores the rules' `--comment` texts, which
    /// differ between versions of the CNI reference plugins.
    pub(crate) fn missing(&mut self, mut required: Vec<RequiredRule>) -> Result<Vec<RequiredRule>, KernelError> {
        let chains: BTreeSet<(&str, String)> = required.iter().map(|rule| (rule.table, rule.chain.clone())).collect();
        for (table, chain) in chains {
            let is_in_chain = |required: &&RequiredRule| required.table == table && required.chain == chain;
            let wanted: HashSet<Rule> =
                required.iter().filter(is_in_chain).map(|required| required.rule.without_comments()).collect();
            // An optimisation: if every wanted rule is a jump, `jumps` holds the target chains. `list` can then skip
            // all other rules without parsing them.
            let jumps: Option<Vec<&str>> = wanted.iter().map(Rule::jump).collect();
            let is_wanted = |rule: &Rule| wanted.contains(&rule.without_comments());
            let listed = self.list(table, Some(&chain), &jumps.unwrap_or_default(), &is_wanted)?;
            let existing: HashSet<Rule> = listed.iter().map(|listed| listed.rule.without_comments()).collect();
            required.retain(|rule| !is_in_chain(&rule) || !existing.contains(&rule.rule.without_comments()));
        }
        Ok(required)
    }

    /// Returns the changes that are needed to add `rules`. If a rule's chain or jump target is missing, the changes
    /// also create that chain.
    pub(crate) fn create(&mut self, rules: Vec<RequiredRule>) -> Result<Vec<Change>, KernelError> {
        let mut changes = Vec::new();
        let mut checked = HashSet::new();
        for RequiredRule { table, chain, place, rule } in rules {
            for name in [Some(&*chain), rule.jump()].into_iter().flatten() {
                // Check each user-defined chain once. Skip built-in chains like `FORWARD`, which `hook` recognizes: a
                // missing built-in chain is created automatically with its first rule.
                let needs_check = hook(table, name).is_none() && checked.insert((table, name.to_owned()));
                if needs_check && !self.has_chain(table, name)? {
                    changes.push(Change::CreateChain(table, name.to_owned()));
                }
            }

            changes.push(match place {
                Place::First => Change::Insert(table, chain, rule),
                Place::Last => Change::Append(table, chain, rule),
                Place::AfterJumpsTo(prefixes) => {
                    let rules = self.rules(table, &chain, &|_| true)?;
                    let has_prefix = |target: &str| prefixes.iter().any(|prefix| target.starts_with(prefix));
                    let is_jump = |listed: &ListedRule| listed.rule.jump().is_some_and(has_prefix);
                    let number = rules.iter().rposition(is_jump).map_or(0, |index| index + 1);
                    insert_after(table, chain, &rules[..number], rule)
                }
                Place::After(number) => {
                    let mut rules = self.rules(table, &chain, &|_| true)?;
                    rules.truncate(number);
                    insert_after(table, chain, &rules, rule)
                }
            });
        }
        Ok(changes)
    }

    /// Lists the rules that jump to the chain `target`. These rules must be deleted before `target` can be deleted.
    ///
    /// With netlink, only `source_chain` is searched, because reading a whole table is slow. If another chain also
    /// jumps to `target`, the kernel refuses to delete `target`. [`Iptables::change`] then starts again with the output
    /// of `iptables-save`, in which this function searches all chains.
    pub(crate) fn jumps(
        &mut self,
        table: &'static str,
        source_chain: &str,
        target: &str,
    ) -> Result<Vec<ListedRule>, KernelError> {
        if matches!(self, Self::Saved { .. }) {
            return self.all_rules(table, &|rule| rule.jump() == Some(target));
        }
        self.list(table, Some(source_chain), &[target], &|_| true)
    }

    /// Lists the rules for which `keep` returns true, in one chain or in the whole table. If `jump_targets` is not
    /// empty, the netlink reader skips all rules except jumps to these chains.
    fn list(
        &mut self,
        table: &'static str,
        chain: Option<&str>,
        jump_targets: &[&str],
        keep: &dyn Fn(&Rule) -> bool,
    ) -> Result<Vec<ListedRule>, KernelError> {
        match self {
            Self::Netlink { nft, family } => {
                nf_tables_variant::list_rules(nft, nft_table(*family, table), chain, jump_targets, keep)
            }
            Self::Saved { rules, .. } => {
                let of_chain = |listed: &ListedRule| chain.is_none_or(|chain| chain == listed.chain);
                let listed = rules.iter().filter(|(name, _)| *name == table).map(|(_, listed)| listed);
                Ok(listed.filter(|listed| of_chain(listed) && keep(&listed.rule)).cloned().collect())
            }
        }
    }
}

fn chain_state(nft: &mut Nft, table: Table, name: &str) -> Result<Option<ChainState>, KernelError> {
    Ok(nft.ask(&[Request::Chain(table, name)])?.replies[0].chain())
}

/// Returns the change that inserts a rule into a chain. `preceding` holds the existing rules that must stay before it.
fn insert_after(table: &'static str, chain: String, preceding: &[ListedRule], rule: Rule) -> Change {
    match preceding.last() {
        Some(previous) => Change::InsertAfter { table, previous: previous.clone(), number: preceding.len(), rule },
        None => Change::Insert(table, chain, rule),
    }
}

/// A callback that gets the existing rules and returns the changes to make. It is called again if another program
/// modifies the rules before these changes are applied.
pub(crate) type Plan<'a> = &'a mut dyn FnMut(&mut Tables<'_>) -> Result<Vec<Change>, KernelError>;

/// Reads and changes the rules of one iptables variant and address family.
#[derive(Debug)]
pub(crate) struct Iptables<'a> {
    program: Program,
    /// The netlink socket. `None` if the binaries of iptables must be run instead.
    nft: Option<&'a mut Nft>,
    encoding: Encoding,
}

impl<'a> Iptables<'a> {
    pub(crate) fn new(program: Program, nft: Option<&'a mut Nft>) -> Self {
        Self { program, nft: if program.variant == Variant::Nft { nft } else { None }, encoding: Encoding::Xtables }
    }

    /// Sets how new rules are written over netlink.
    pub(crate) fn with_encoding(self, encoding: Encoding) -> Self {
        Self { encoding, ..self }
    }

    /// Uses the same variant as the host's `iptables` or `ip6tables` command.
    pub(crate) fn host_default(family: Family, nft: Option<&'a mut Nft>) -> Self {
        Self::new(Program::default(family), nft)
    }

    /// Calls `read` with the current rules of the `tables`.
    pub(crate) fn read<T>(
        &mut self,
        tables: &[&str],
        read: impl FnOnce(&mut Tables<'_>) -> Result<T, KernelError>,
    ) -> Result<T, KernelError> {
        match &mut self.nft {
            Some(nft) => read(&mut Tables::Netlink { nft, family: self.program.family }),
            None => read(&mut Tables::parse(&self.program.save(tables)?)),
        }
    }

    /// Passes the current rules of the `tables` to `plan`, and applies the changes that `plan` returns.
    ///
    /// With netlink, all changes are one atomic transaction. With `iptables-restore`, each table's changes are atomic.
    pub(crate) fn change(&mut self, tables: &[&str], plan: Plan<'_>) -> Result<(), KernelError> {
        let family = self.program.family;
        let encoding = self.encoding;
        if let Some(nft) = &mut self.nft {
            let mut has_plan_failed = false;
            let result = nft.transact(|nft| {
                // Read the generation before `plan` runs, so that a concurrent change is detected.
                let generation = nft.generation()?;
                let changes = plan(&mut Tables::Netlink { nft, family }).inspect_err(|_| has_plan_failed = true)?;
                Ok((Some(generation), nf_tables_variant::steps(nft, family, &changes, encoding)?))
            });
            // An error of the callback `plan` is final. After any other error, try again with `iptables-restore`.
            if result.is_ok() || has_plan_failed {
                return result;
            }
        }
        self.program.change(tables, &mut |text| Ok(Change::script(&plan(&mut Tables::parse(text))?)))
    }
}

/// For each iptables variant in `programs`, calls `plan` and applies the returned changes. A failure in one variant
/// does not stop the others.
pub(crate) fn change_all(
    mut nft: Option<&mut Nft>,
    programs: &[Program],
    table: &str,
    mut plan: impl FnMut(Program, &mut Tables<'_>) -> Result<Vec<Change>, KernelError>,
) -> Result<(), KernelError> {
    let mut errors = Errors::default();
    for program in programs {
        let mut iptables = Iptables::new(*program, nft.as_deref_mut());
        errors.add(iptables.change(&[table], &mut |tables| plan(*program, tables)));
    }
    errors.into_result()
}

/// Returns the iptables variants and address families in which `chain` may exist. If `chain` is `None`, looks for
/// `table` instead.
///
/// For `iptables-legacy`, only the table's existence is checked, so the chain may still be missing there.
pub(crate) fn find_iptables_variants(
    nft: Option<&mut Nft>,
    table: &'static str,
    chain: Option<&str>,
) -> Result<Vec<Program>, KernelError> {
    let requests = variant_requests(table, chain);
    let replies = nft.map_or(Ok(Vec::new()), |nft| nft.ask(&requests).map(|view| view.replies))?;
    variants_of_replies(&replies, table)
}

/// Returns the netlink requests of [`find_iptables_variants`], for a caller that sends them in its own batch.
pub(crate) fn variant_requests<'a>(table: &'static str, chain: Option<&'a str>) -> [Request<'a>; 2] {
    Family::BOTH.map(|family| {
        let table = nft_table(family, table);
        chain.map_or(Request::Table(table), |chain| Request::Chain(table, chain))
    })
}

/// Returns the result of [`find_iptables_variants`]. `replies` are the kernel's replies to [`variant_requests`].
pub(crate) fn variants_of_replies(replies: &[Reply], table: &str) -> Result<Vec<Program>, KernelError> {
    let found_in_nft = Family::BOTH.into_iter().zip(replies).filter(|(_, reply)| reply.exists());
    candidate_variants(&Vec::from_iter(found_in_nft.map(|(family, _)| family)), table)
}

/// Calls `read` for each result of [`find_iptables_variants`], and concatenates the lists that it returns.
pub(crate) fn read_variants<T>(
    mut nft: Option<&mut Nft>,
    table: &'static str,
    chain: Option<&str>,
    mut read: impl FnMut(Program, &mut Tables<'_>) -> Result<Vec<T>, KernelError>,
) -> Result<Vec<T>, KernelError> {
    let mut all = Vec::new();
    for program in find_iptables_variants(nft.as_deref_mut(), table, chain)? {
        all.extend(Iptables::new(program, nft.as_deref_mut()).read(&[table], |tables| read(program, tables))?);
    }
    Ok(all)
}

/// Whether `test` holds for one of the variants in which `chain` may exist.
pub(crate) fn holds_for_any_variant(
    mut nft: Option<&mut Nft>,
    table: &'static str,
    chain: &str,
    test: impl Fn(&mut Tables<'_>) -> Result<bool, KernelError>,
) -> Result<bool, KernelError> {
    for program in find_iptables_variants(nft.as_deref_mut(), table, Some(chain))? {
        if Iptables::new(program, nft.as_deref_mut()).read(&[table], &test)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `iptables-nft` or `iptables-legacy` has a chain with this name.
pub(crate) fn has_chain(nft: Option<&mut Nft>, table: &'static str, chain: &str) -> Result<bool, KernelError> {
    holds_for_any_variant(nft, table, chain, |tables| tables.has_chain(table, chain))
}

#[cfg(test)]
pub(crate) mod tests;
