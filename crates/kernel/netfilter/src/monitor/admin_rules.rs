//! Notices that a flush of the firewall has deleted the administrator's rules in `admin` or `CNI-ADMIN`.
//!
//! These rules may restrict published ports, so a table of its own keeps the ports closed until the rules are back.
//!
//! A file records the chains that have rules, each with the handles of the jump that leads to it. If a chain is empty
//! and that jump is still there, the administrator has deleted the rules on purpose.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use model::{Family, KernelError, Problem};
use nf_tables::definition::{Chain, INET};
use nf_tables::private_table::{self, PrivateTable, Rewrite};
use nf_tables::wire::{Effect, Hook, HookPoint, ListedRule, Nft, Reply, Request, Rule, Selector, Table, Verdict};
use system::file::{self, Access, Durability};

use crate::errors::NO_NFTABLES_ERRORS;
use crate::foreign::forward_accept::CNI_FORWARD;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::FILTER;
use crate::nftables::features::forward_filter::{self, match_cnm_link};
use crate::nftables::port_maps::TO_HOST_LABEL;

/// The file that records the administrator's chains. Each line is `FAMILY CHAIN TABLE_HANDLE RULE_HANDLE`.
pub const ADMIN_RULES_FILE: &str = "/run/cnm-admin-rules";

const CLOSING_TABLE: Table = Table { name: "cnm-closed-ports", ..INET };

/// Describes the table that drops the new connections which a port of the host forwards to a container.
fn describe_closing_table() -> PrivateTable {
    let label = Rule::default().daddr_local().set_label(TO_HOST_LABEL).comment("label connections to the host");
    let to_port = match_cnm_link(Selector::OIFGROUP).new_connection().redirected().has_label(TO_HOST_LABEL);
    let drop = to_port.verdict(Verdict::Drop).comment("a flush has deleted your rules for the ports; see cnm status");
    let chain = |name, hook, rule| Chain { table: CLOSING_TABLE, ..Chain::with_hook(name, hook, vec![rule]) };
    PrivateTable {
        table: CLOSING_TABLE,
        comment: "closes published ports while the administrator's rules are missing; made by cnm",
        sets: Vec::new(),
        elements: None,
        chains: vec![
            chain("prerouting", Hook::nat(HookPoint::Prerouting, -199), label),
            chain("forward", Hook::filter(HookPoint::Forward, -2), drop),
        ],
        is_whole: true,
    }
}

fn close_ports(nft: &mut Nft) -> Result<(), KernelError> {
    // The generation keeps two concurrent calls from adding the rules twice.
    let table = describe_closing_table();
    nft.transact(|nft| Ok((Some(nft.generation()?), table.plan(nft, Rewrite::Damaged)?.begin(nft)?)))
}

fn open_ports(nft: &mut Nft) -> Result<(), KernelError> {
    if nft.ask(&[Request::Table(CLOSING_TABLE)])?.replies[0].exists() {
        private_table::delete(nft, CLOSING_TABLE)?;
    }
    Ok(())
}

/// Returns the chains of cnm that jump to the administrator's chains, with the names of their tables' families.
fn list_entries() -> [(&'static str, Table, &'static str); 3] {
    [
        ("inet", INET, forward_filter::CHAIN),
        ("ip", nft_table(Family::V4, FILTER), CNI_FORWARD),
        ("ip6", nft_table(Family::V6, FILTER), CNI_FORWARD),
    ]
}

fn has_restrictions(nft: &mut Nft, table: Table, chain: &str) -> Result<bool, KernelError> {
    let is_harmless = |rule: &ListedRule| {
        matches!(rule.effect, Effect::Accept | Effect::Log) || rule.verdict == Some(Verdict::Return)
    };
    Ok(!nft.rules(table, chain)?.iter().all(is_harmless))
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

/// Returns the problem that the `lost` chains cause.
#[must_use]
pub fn describe_loss(lost: &[String]) -> Problem {
    Problem::error(
        format!("published ports are closed, because a flush has deleted your rules in {}", lost.join(" and ")),
        "add the rules again; or run `cnm repair`, which opens the ports without them",
    )
}

/// Closes the published ports if rules are lost. Call it before restoring anything that a flush has deleted.
pub fn close_ports_if_lost() -> Result<(), KernelError> {
    if list_lost()?.is_empty() { Ok(()) } else { close_ports(&mut Nft::open(&[])?.0) }
}

/// Accepts that the lost rules stay away, and opens the published ports.
pub fn give_up() -> Result<(), KernelError> {
    if !list_lost()?.is_empty() {
        write_record(&[])?;
    }
    match Nft::open(&[]) {
        Err(error) if NO_NFTABLES_ERRORS.contains(&error.errno) => Ok(()),
        opened => open_ports(&mut opened?.0),
    }
}

/// Keeps the file and the closing table up to date.
#[derive(Debug, Default)]
pub struct AdminRulesRecorder {
    nft: Option<Nft>,
    /// The generation of the ruleset at the last update.
    generation: Option<u32>,
}

impl AdminRulesRecorder {
    /// Records the chains that have rules, and keeps those that have lost them. Returns the latter, or `None` if the
    /// ruleset is as at the last call.
    pub fn update(&mut self) -> Result<Option<Vec<String>>, KernelError> {
        let nft = match &mut self.nft {
            Some(nft) => nft,
            unopened => unopened.insert(Nft::open(&[])?.0),
        };
        let generation = nft.generation()?;
        if self.generation == Some(generation) {
            return Ok(None);
        }

        let record = read_record()?;
        let jumps = Jumps::list(nft)?;
        let mut lines = jumps.to_restrictions.clone();
        let mut lost = Vec::new();
        for line in &record {
            let lost_chain = find_lost(nft, line, &jumps)?;
            // A loaded ruleset may have the chain without the jump, which only the next repair adds.
            let awaits_jump = !jumps.all.iter().any(|jump| names_same_chain(jump, line));
            if lost_chain.is_some() || awaits_jump {
                lines.push(line.clone());
            }
            lost.extend(lost_chain);
        }
        // The next notification brings another update.
        if nft.generation()? != generation {
            return Ok(None);
        }

        if lost.is_empty() { open_ports(nft) } else { close_ports(nft) }?;
        if lines != record {
            write_record(&lines)?;
        }
        self.generation = Some(generation);
        Ok(Some(lost))
    }
}

fn names_same_chain(first: &str, second: &str) -> bool {
    first.split(' ').take(2).eq(second.split(' ').take(2))
}

fn write_record(lines: &[String]) -> Result<(), KernelError> {
    let path = Path::new(ADMIN_RULES_FILE);
    if lines.is_empty() {
        return file::remove(path).map_err(|error| KernelError::io(format!("delete {ADMIN_RULES_FILE}"), &error));
    }
    let text = lines.join("\n") + "\n";
    file::replace(path, &path.with_extension("new"), text.as_bytes(), Access::Public, Durability::Volatile)
        .map_err(|error| KernelError::io(format!("write {ADMIN_RULES_FILE}"), &error))
}
