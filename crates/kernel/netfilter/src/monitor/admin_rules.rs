//! Notices that a flush of the firewall has deleted the administrator's rules in `admin` or `CNI-ADMIN`.
//!
//! These rules may restrict published ports, so the watcher must not restore the ports without them. A file records the
//! chains that have rules, each with the handles of the jump that leads to it. If a chain is empty and that jump is
//! still there, the administrator has deleted the rules on purpose.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use model::{Family, KernelError};
use nf_tables::definition::INET;
use nf_tables::wire::{Effect, Nft, Reply, Request, Table};
use system::file::{self, Access, Durability};

use crate::foreign::forward_accept::CNI_FORWARD;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::FILTER;
use crate::nftables::features::forward_filter;

/// The file that records the administrator's chains. Each line is `FAMILY CHAIN TABLE_HANDLE RULE_HANDLE`.
pub const ADMIN_RULES_FILE: &str = "/run/cnm-admin-rules";

/// Returns the chains of cnm that jump to the administrator's chains, with the names of their tables' families.
fn list_entries() -> [(&'static str, Table, &'static str); 3] {
    [
        ("inet", INET, forward_filter::CHAIN),
        ("ip", nft_table(Family::V4, FILTER), CNI_FORWARD),
        ("ip6", nft_table(Family::V6, FILTER), CNI_FORWARD),
    ]
}

fn has_restrictions(nft: &mut Nft, table: Table, chain: &str) -> Result<bool, KernelError> {
    Ok(nft.rules(table, chain)?.iter().any(|rule| !matches!(rule.effect, Effect::Accept | Effect::Log)))
}

/// The jumps to the administrator's chains, as lines of the file.
#[derive(Default)]
struct Jumps {
    all: Vec<String>,
    to_restrictions: Vec<String>,
}

impl Jumps {
    fn list(nft: &mut Nft) -> Result<Self, KernelError> {
        let mut jumps = Self::default();
        for (family, table, entry) in list_entries() {
            let Reply::Table { handle, .. } = nft.ask(&[Request::Table(table)])?.replies[0] else { continue };
            for rule in nft.rules(table, entry)? {
                let Effect::Jump(chain) = &rule.effect else { continue };
                if table == INET && chain != forward_filter::ADMIN {
                    continue;
                }
                let line = format!("{family} {chain} {handle} {}", rule.handle);
                if has_restrictions(nft, table, chain)? {
                    jumps.to_restrictions.push(line.clone());
                }
                jumps.all.push(line);
            }
        }
        Ok(jumps)
    }
}

fn read_record() -> Result<Vec<String>, KernelError> {
    match fs::read_to_string(ADMIN_RULES_FILE) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(KernelError::io(format!("read {ADMIN_RULES_FILE}"), &error)),
    }
}

/// Returns the chain of a recorded line if it has lost its rules together with its jump.
fn find_lost(nft: &mut Nft, line: &str, jumps: &Jumps) -> Result<Option<String>, KernelError> {
    let [family, chain, ..] = Vec::from_iter(line.split(' '))[..] else { return Ok(None) };
    let Some((_, table, _)) = list_entries().into_iter().find(|(name, ..)| *name == family) else { return Ok(None) };
    let is_lost = !jumps.all.iter().any(|jump| jump == line) && !has_restrictions(nft, table, chain)?;
    Ok(is_lost.then(|| format!("chain {chain} of {table}")))
}

/// Describes the chains whose rules a flush has deleted, and which are still empty.
pub fn list_lost() -> Result<Vec<String>, KernelError> {
    let record = read_record()?;
    if record.is_empty() {
        return Ok(Vec::new());
    }
    let (mut nft, _) = Nft::open(&[])?;
    let jumps = Jumps::list(&mut nft)?;
    record.iter().filter_map(|line| find_lost(&mut nft, line, &jumps).transpose()).collect()
}

/// Accepts that the lost rules stay away.
pub fn forget() -> Result<(), KernelError> {
    file::remove(Path::new(ADMIN_RULES_FILE))
        .map_err(|error| KernelError::io(format!("delete {ADMIN_RULES_FILE}"), &error))
}

/// Keeps the file up to date.
#[derive(Debug, Default)]
pub struct AdminRulesRecorder {
    nft: Option<Nft>,
    /// The generation of the ruleset at the last update.
    generation: Option<u32>,
    has_lost_rules: bool,
}

impl AdminRulesRecorder {
    /// Records the chains that have rules, and keeps those that have lost them. Returns whether lost rules are back.
    pub fn update(&mut self) -> Result<bool, KernelError> {
        let nft = match &mut self.nft {
            Some(nft) => nft,
            unopened => unopened.insert(Nft::open(&[])?.0),
        };
        let generation = nft.generation()?;
        if self.generation == Some(generation) {
            return Ok(false);
        }

        let record = read_record()?;
        let jumps = Jumps::list(nft)?;
        let mut lines = jumps.to_restrictions.clone();
        let mut has_lost_rules = false;
        for line in &record {
            let is_lost = find_lost(nft, line, &jumps)?.is_some();
            // A loaded ruleset may have the chain without the jump, which only the next repair adds.
            let awaits_jump = !jumps.all.iter().any(|jump| names_same_chain(jump, line));
            if is_lost || awaits_jump {
                lines.push(line.clone());
            }
            has_lost_rules |= is_lost;
        }
        // The next notification brings another update.
        if nft.generation()? != generation {
            return Ok(false);
        }

        if lines != record {
            write_record(&lines)?;
        }
        self.generation = Some(generation);
        Ok(std::mem::replace(&mut self.has_lost_rules, has_lost_rules) && !has_lost_rules)
    }
}

fn names_same_chain(first: &str, second: &str) -> bool {
    first.split(' ').take(2).eq(second.split(' ').take(2))
}

fn write_record(lines: &[String]) -> Result<(), KernelError> {
    if lines.is_empty() {
        return forget();
    }
    let path = Path::new(ADMIN_RULES_FILE);
    let text = lines.join("\n") + "\n";
    file::replace(path, &path.with_extension("new"), text.as_bytes(), Access::Public, Durability::Volatile)
        .map_err(|error| KernelError::io(format!("write {ADMIN_RULES_FILE}"), &error))
}
