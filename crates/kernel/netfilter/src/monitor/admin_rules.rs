//! Notices that a flush of the firewall has deleted the administrator's rules in `admin` or `CNI-ADMIN`.
//!
//! These rules may restrict published ports, so a table of its own keeps the ports closed until the rules are back.
//!
//! A file records the chains that have rules, each with the handles of the jump that leads to it. If a chain is empty
//! and that jump is still there, the administrator has deleted the rules on purpose.

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use model::{Family, KernelError, Link, Problem, is_endpoint_group, is_shared_group};
use nf_tables::definition::{Chain, INET, set};
use nf_tables::private_table::{self, PrivateTable, Rewrite};
use nf_tables::wire::{
    DataType, Effect, Element, Hook, HookPoint, Key, ListedRule, Nft, Reply, Request, Rule, Selector, Set, Table,
    Verdict,
};
use system::file::{self, Access, Durability};
use system::user_namespace::{netns_inode, run_path};

use crate::errors::open_nftables;
use crate::foreign::forward_accept::CNI_FORWARD;
use crate::iptables::interfaces::ListLinks;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::FILTER;
use crate::nftables::features::forward_filter::{self, match_cnm_link};
use crate::nftables::port_maps::TO_HOST_LABEL;

/// The directory with a record for each network namespace, because namespaces may share `/run`. A record's lines are
/// `FAMILY CHAIN TABLE_HANDLE RULE_HANDLE`.
pub const ADMIN_RULES_DIRECTORY: &str = "/run/cnm-admin-rules";

const CLOSING_TABLE: Table = Table { name: "cnm-closed-ports", ..INET };
/// The bridges of other programs that have containers of cnm.
static BRIDGES: Set = Set { table: CLOSING_TABLE, ..set("bridges", &[DataType::Ifname]) };

/// Describes the table that drops the new connections which a port of the host forwards to a container.
fn describe_closing_table(links: &[Link]) -> PrivateTable {
    let masters =
        HashSet::<u32>::from_iter(links.iter().filter(|link| is_endpoint_group(link.group)).map(|link| link.master));
    let bridges = links.iter().filter(|link| masters.contains(&link.index) && !is_shared_group(link.group));
    let elements = bridges.map(|bridge| Element::new(&BRIDGES, Key::default().ifname(&bridge.name)));

    let label = Rule::default().daddr_local().set_label(TO_HOST_LABEL).comment("label connections to the host");
    let drop = |to_container: Rule| {
        let to_port = to_container.new_connection().redirected().has_label(TO_HOST_LABEL);
        to_port.verdict(Verdict::Drop).comment("a flush has deleted your rules for the ports; see cnm status")
    };
    let to_containers = [match_cnm_link(Selector::OIFGROUP), Rule::default().lookup(&[Selector::OIFNAME], &BRIDGES)];
    let chain = |name, hook, rules| Chain { table: CLOSING_TABLE, ..Chain::with_hook(name, hook, rules) };
    PrivateTable {
        table: CLOSING_TABLE,
        comment: "closes published ports while the administrator's rules are missing; made by cnm",
        sets: vec![&BRIDGES],
        elements: Some(elements.collect()),
        chains: vec![
            chain("prerouting", Hook::nat(HookPoint::Prerouting, -199), vec![label]),
            chain("forward", Hook::filter(HookPoint::Forward, -2), to_containers.map(drop).into()),
        ],
        is_whole: true,
    }
}

fn close_ports(nft: &mut Nft, list_links: ListLinks) -> Result<(), KernelError> {
    let table = describe_closing_table(&list_links()?);
    // The generation keeps two concurrent calls from adding the rules twice.
    nft.transact(|nft| Ok((Some(nft.generation()?), table.plan(nft, Rewrite::Damaged)?.begin(nft)?)))
}

fn are_ports_closed() -> Result<bool, KernelError> {
    Ok(open_nftables(Request::Table(CLOSING_TABLE))?.is_some_and(|(_, table)| table.exists()))
}

fn open_ports() -> Result<(), KernelError> {
    if are_ports_closed()? {
        private_table::delete(&mut Nft::open(&[])?.0, CLOSING_TABLE)?;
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

fn record_path() -> Result<PathBuf, KernelError> {
    Ok(run_path(ADMIN_RULES_DIRECTORY).join(netns_inode()?.to_string()))
}

fn read_record() -> Result<Vec<String>, KernelError> {
    let path = record_path()?;
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(KernelError::io(format!("read {}", path.display()), &error)),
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
pub fn close_ports_if_lost(list_links: ListLinks) -> Result<(), KernelError> {
    if list_lost()?.is_empty() { Ok(()) } else { close_ports(&mut Nft::open(&[])?.0, list_links) }
}

/// Returns the problem if rules are lost, or if the ports are still closed although they are back.
pub fn find_problem() -> Result<Option<Problem>, KernelError> {
    let lost = list_lost()?;
    if !lost.is_empty() {
        return Ok(Some(describe_loss(&lost)));
    }
    let leftover = || Problem::error(format!("{CLOSING_TABLE} closes the published ports"), "run `cnm repair`");
    Ok(are_ports_closed()?.then(leftover))
}

/// Accepts that the lost rules stay away, and opens the published ports.
pub fn give_up() -> Result<(), KernelError> {
    if !list_lost()?.is_empty() {
        write_record(&[])?;
    }
    open_ports()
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
    pub fn update(&mut self, list_links: ListLinks) -> Result<Option<Vec<String>>, KernelError> {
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

        if lost.is_empty() { open_ports() } else { close_ports(nft, list_links) }?;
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
    let path = &record_path()?;
    if lines.is_empty() {
        return file::remove(path).map_err(|error| KernelError::io(format!("delete {}", path.display()), &error));
    }
    let text = lines.join("\n") + "\n";
    file::replace(path, &path.with_extension("new"), text.as_bytes(), Access::Public, Durability::Volatile)
        .map_err(|error| KernelError::io(format!("write {}", path.display()), &error))
}
