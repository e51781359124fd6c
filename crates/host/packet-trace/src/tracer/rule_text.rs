//! Looks up the text of a firewall rule that a traced packet has matched. The text comes from `iptables -S` for an
//! iptables rule, and from `nft list` for any other rule.
//!
//! The kernel's trace event identifies a rule only by its table, chain and handle, but `cnm trace` shows the rule in
//! the syntax that the administrator knows.

use std::collections::HashMap;

use model::KernelError;
use netfilter::refusal::is_iptables_table;
use nf_tables::wire::{Nft, Table, TableFamily};
use system::programs;

use super::{Action, MatchedRule};

impl MatchedRule {
    /// Returns the family and the name of the rule's table, like `inet filter`.
    #[must_use]
    pub fn table(&self) -> String {
        format!("{} {}", self.table.family, self.table.name)
    }
}

/// Returns a whole table, as iptables or nft prints it. `None` if neither can.
#[must_use]
pub fn print_table(table: Table) -> Option<String> {
    run_iptables(table, &[]).or_else(|| run_nft("table", table, ""))
}

/// Looks up the text of matched rules in one network namespace. Each chain is read only once, and then cached.
#[derive(Debug, Default)]
pub struct RulePrinter {
    /// For each table and chain, the text of each rule by its handle.
    chains: HashMap<(String, String), HashMap<u64, String>>,
}

impl RulePrinter {
    /// Returns a rule as `iptables -S` or `nft list` prints it. If neither program can print the rule, returns "the
    /// rule with handle N", followed by the rule's comment if it has one. Call this method in the rule's network
    /// namespace.
    pub fn print(&mut self, rule: &MatchedRule) -> String {
        let Some(handle) = rule.handle else {
            return if rule.action == Action::Drop { "policy drop" } else { "policy accept" }.into();
        };
        let chain = self.chains.entry((rule.table(), rule.chain.clone()));
        let texts = chain.or_insert_with(|| list_chain(rule).unwrap_or_default());
        texts.get(&handle).cloned().unwrap_or_else(|| format!("the rule with handle {handle}"))
    }
}

/// Returns the text of each rule in the chain of `rule`, by handle.
fn list_chain(rule: &MatchedRule) -> Result<HashMap<u64, String>, KernelError> {
    let (mut nft, _) = Nft::open(&[])?;
    let rules = nft.rules(rule.table, &rule.chain)?;

    // iptables prints no handles, so its lines are matched to the rules by position.
    if let Some(lines) = list_with_iptables(rule)
        && lines.len() == rules.len()
        // Read the rules again, to be sure that they have not changed while iptables ran.
        && nft.rules(rule.table, &rule.chain)? == rules
    {
        return Ok(rules.iter().map(|rule| rule.handle).zip(lines).collect());
    }
    if let Some(texts) = list_with_nft(rule) {
        return Ok(texts);
    }

    let commented = rules.iter().filter(|rule| !rule.comment.is_empty());
    let describe = |handle, comment| (handle, format!("the rule with handle {handle} and comment {comment:?}"));
    Ok(commented.map(|rule| describe(rule.handle, &rule.comment)).collect())
}

/// Returns the lines that `iptables -S` prints for the rules in the chain of `rule`.
fn list_with_iptables(rule: &MatchedRule) -> Option<Vec<String>> {
    let output = run_iptables(rule.table, &[&rule.chain])?;
    Some(output.lines().filter(|line| line.starts_with("-A ")).map(str::to_owned).collect())
}

/// Runs `iptables -S` for a table. `None` if that is not one of iptables' tables, or if iptables fails.
fn run_iptables(table: Table, arguments: &[&str]) -> Option<String> {
    if !is_iptables_table(table) {
        return None;
    }
    let name = if table.family == TableFamily::Ipv4 { "iptables-nft" } else { "ip6tables-nft" };
    let program = programs::find(name, "iptables").ok()?;
    programs::run(&program, &[&["-t", table.name, "-S"], arguments].concat(), "").ok()
}

/// Runs `nft list`. `object` is `table`, with an empty `chain`, or `chain`.
fn run_nft(object: &str, table: Table, chain: &str) -> Option<String> {
    // Refuse names with special characters, to prevent command injection: nft parses its arguments as a script, and a
    // container can give its own tables and chains any name.
    let is_plain = |name: &str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-./".contains(letter));
    if !is_plain(table.name) || !is_plain(chain) {
        return None;
    }
    let program = programs::find("nft", "nftables").ok()?;
    let command = format!("list {object} {} {} {chain}", table.family, table.name);
    programs::run(&program, &["--handle", "--stateless", &command], "").ok()
}

/// Returns the text that `nft list` prints for each rule in the chain of `rule`, by handle.
fn list_with_nft(rule: &MatchedRule) -> Option<HashMap<u64, String>> {
    let output = run_nft("chain", rule.table, &rule.chain)?;
    let mut texts = HashMap::new();
    for line in output.lines() {
        if let Some((text, handle)) = line.rsplit_once(" # handle ")
            // Skip the line `chain NAME {`. It also ends with a handle, but is not a rule.
            && !text.ends_with('{')
        {
            texts.insert(handle.parse().ok()?, text.trim().to_owned());
        }
    }
    Some(texts)
}
