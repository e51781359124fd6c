//! Restores the firewall from the [records](netfilter::records), before any plugin is called.
//!
//! One transaction restores what restricts and masquerades the networks. The accept rules follow, and then the
//! published ports, by their ranks. So nothing opens before its restrictions are back, and each port keeps its owner.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;

use cni_protocol::{AttachmentId, Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::Locator;
use cni_runtime::repair::{RecordState, RepairMode, RepairReport, save_records};
use cni_runtime::runtime::Runtime;
use itertools::Itertools;
use lifecycle::ExpectedRules;
use linux::Linux;
use model::{Firewall, Intent, LockMode, PluginRules};
use netfilter::records::Record;
use system::lock::{lock_endpoint, lock_host};

use super::current_records::{CurrentRecords, RecordReader, is_restriction};

/// Selects the containers that have records, but no saved result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsaved<'a> {
    /// Selects none.
    Skip,
    /// Selects all.
    All,
    /// Selects the containers of one network.
    OfNetwork(&'a str),
}

impl<'a> Unsaved<'a> {
    /// Selects the containers of `network`, or of all networks if it is `None`.
    #[must_use]
    pub fn of(network: Option<&'a str>) -> Self {
        network.map_or(Self::All, Self::OfNetwork)
    }
}

type Reports = BTreeMap<AttachmentId, RepairReport>;

/// The outcome of [`restore`].
#[derive(Debug, Default)]
pub(super) struct Restored {
    /// What was found and restored, for each attachment with a difference or an error.
    pub(super) reports: Reports,
    /// The attachments for which the kernel has the rules of all records now.
    intact: HashSet<AttachmentId>,
    /// Whether a container lacks allow-lists that only the plugin can restore.
    lacks_lists: bool,
}

impl Restored {
    pub(super) fn state_of(&self, id: &AttachmentId) -> RecordState {
        if self.intact.contains(id) { RecordState::Intact } else { RecordState::Unknown }
    }

    /// Repairs the `unsaved` containers again, after the plugins may have applied their networks' lists.
    pub(super) fn follow_plugins(&mut self, runtime: &Runtime, unsaved: Unsaved<'_>, mode: RepairMode) {
        if self.lacks_lists
            && mode != RepairMode::DryRun
            && let Ok(again) = restore(runtime, &[], unsaved, mode)
        {
            for (id, RepairReport { differences, errors, .. }) in again.reports {
                let report = self.reports.entry(id).or_default();
                report.differences.extend(differences);
                report.errors = errors;
            }
        }
    }
}

/// A record whose rules are not all in the kernel.
struct Damaged {
    record: Record,
    difference: Error,
}

/// Restores the rules of `saved_results` and of the `unsaved` containers. A dry run only compares them.
pub(super) fn restore(
    runtime: &Runtime,
    saved_results: &[SavedResult],
    unsaved: Unsaved<'_>,
    mode: RepairMode,
) -> Result<Restored, Error> {
    if saved_results.is_empty() && unsaved == Unsaved::Skip {
        return Ok(Restored::default());
    }
    let mut search = Search::open(runtime, mode)?;
    for saved in saved_results {
        search.examine(&saved.id, Some(saved));
    }
    search.examine_unsaved(unsaved)?;
    if mode != RepairMode::DryRun {
        search.examine_rivals()?;
    }

    let Search { mut damaged, mut reports, mut complete, mut kernel, without_lists, .. } = search;
    let lacks_lists = !without_lists.is_empty();
    if mode == RepairMode::DryRun {
        for Damaged { record, difference } in &damaged {
            reports.entry(record.attachment.clone()).or_default().differences.push(difference.clone());
        }
    } else if !damaged.is_empty() {
        restore_damaged(&damaged, without_lists, &mut reports)?;
        damaged.retain(|Damaged { record, .. }| compare(&mut kernel, record) != Ok(None));
    }

    // One record stands for all of its network that have the same rules.
    let doubtful = HashSet::<_>::from_iter(damaged.iter().map(|damaged| &damaged.record.attachment.network));
    complete.retain(|id| !doubtful.contains(&id.network));
    Ok(Restored { reports, intact: complete, lacks_lists })
}

/// Returns the first difference between a record and the kernel.
fn compare(kernel: &mut Linux, record: &Record) -> Result<Option<Error>, Error> {
    match lifecycle::check_rules(kernel, &record.attachment, &record.intents, ExpectedRules::All) {
        Err(difference) if difference.code == Code::DRIFT => Ok(Some(difference)),
        checked => checked.map(|()| None),
    }
}

/// Finds the damaged records.
struct Search<'a> {
    runtime: &'a Runtime,
    mode: RepairMode,
    reader: RecordReader<'a>,
    locator: Locator,
    kernel: Linux,
    examined: HashSet<AttachmentId>,
    /// The attachments whose records were all compared.
    complete: HashSet<AttachmentId>,
    /// The [shared intents](Intent::to_shared) that were compared, by network.
    compared: HashMap<String, Vec<Vec<Intent>>>,
    damaged: Vec<Damaged>,
    /// The containers whose allow-lists only the plugin can restore.
    without_lists: HashSet<String>,
    reports: Reports,
}

impl<'a> Search<'a> {
    fn open(runtime: &'a Runtime, mode: RepairMode) -> Result<Self, Error> {
        Ok(Self {
            runtime,
            mode,
            reader: RecordReader::open(runtime, mode)?,
            locator: Locator::default(),
            kernel: Linux::open(None)?,
            examined: HashSet::new(),
            complete: HashSet::new(),
            compared: HashMap::new(),
            damaged: Vec::new(),
            without_lists: HashSet::new(),
            reports: Reports::new(),
        })
    }

    fn examine(&mut self, id: &AttachmentId, saved: Option<&SavedResult>) {
        if self.examined.insert(id.clone())
            && let Err(error) = self.compare_records(id, saved)
        {
            self.reports.entry(id.clone()).or_default().errors.push(error);
        }
    }

    fn compare_records(&mut self, id: &AttachmentId, saved: Option<&SavedResult>) -> Result<(), Error> {
        let mut current = self.reader.read(id, saved)?;
        if current.is_none()
            && self.mode != RepairMode::DryRun
            && let Some(saved) = saved
        {
            save_records(self.runtime, &self.locator, saved)?;
            current = self.reader.read(id, Some(saved))?;
        }

        let Some(CurrentRecords { records, is_complete, lacks_lists }) = current else { return Ok(()) };
        if lacks_lists {
            self.without_lists.insert(id.container.clone());
        }
        let has_ports = records.iter().any(|record| record.plugin == PluginRules::Portmap);
        for mut record in records {
            let intents = self.kernel.host_firewall().resolve_auto_backends(&record.intents);
            let shared = Vec::from_iter(intents.iter().map(Intent::to_shared));
            let compared = self.compared.entry(id.network.clone()).or_default();
            // The lists have further rules for each published port.
            let guards_ports = has_ports && shared.iter().any(is_restriction);
            if !guards_ports && compared.contains(&shared) {
                continue;
            }
            self.kernel.host_firewall().omit_existing_vxlan_filter(&mut record)?;
            if let Some(difference) = compare(&mut self.kernel, &record)? {
                // A DEL may have deleted the rules since the record was read.
                if record.is_deleted()? {
                    return Ok(());
                }
                self.damaged.push(Damaged { record, difference });
            }
            if is_complete {
                compared.push(shared);
            }
        }
        if is_complete {
            self.complete.insert(id.clone());
        }
        Ok(())
    }

    fn examine_unsaved(&mut self, unsaved: Unsaved<'_>) -> Result<(), Error> {
        let network = match unsaved {
            Unsaved::Skip => return Ok(()),
            Unsaved::All => None,
            Unsaved::OfNetwork(name) => Some(name),
        };
        for Record { attachment, .. } in Record::read_all(PluginRules::Driver)? {
            if network.is_none_or(|name| name == attachment.network)
                && !self.examined.contains(&attachment)
                && self.read_saved(&attachment)?.is_none()
            {
                self.examine(&attachment, None);
            }
        }
        Ok(())
    }

    /// Examines the further attachments that publish a damaged port, because one of them may own the port.
    fn examine_rivals(&mut self) -> Result<(), Error> {
        let ports = HashSet::<_>::from_iter(self.damaged.iter().flat_map(|damaged| damaged.record.host_ports()));
        if ports.is_empty() {
            return Ok(());
        }
        for rival in Record::read_all(PluginRules::Portmap)? {
            if !self.examined.contains(&rival.attachment) && rival.host_ports().any(|port| ports.contains(&port)) {
                let saved = self.read_saved(&rival.attachment)?;
                self.examine(&rival.attachment, saved.as_ref());
            }
        }
        Ok(())
    }

    fn read_saved(&self, id: &AttachmentId) -> Result<Option<SavedResult>, Error> {
        self.runtime.cache.try_read_again(&SavedResult { id: id.clone(), ..SavedResult::default() })
    }
}

/// Restores the `damaged` records, except for the ports of the `unguarded` containers.
fn restore_damaged(damaged: &[Damaged], mut unguarded: HashSet<String>, reports: &mut Reports) -> Result<(), Error> {
    netfilter::admin_rules::close_ports_if_lost(linux::list_host_links)?;
    let (mut ports, networks): (Vec<_>, Vec<_>) =
        damaged.iter().partition(|damaged| damaged.record.plugin == PluginRules::Portmap);
    if !networks.is_empty() {
        restore_tables(&networks)?;
    }

    let mut failed_networks = HashSet::new();
    for damaged in networks {
        if !finish(damaged, reports) {
            failed_networks.insert(&damaged.record.attachment.network);
        }
    }

    // The missing rules might close a port, also in the container's other networks.
    let failed = ports.iter().map(|damaged| &damaged.record.attachment);
    unguarded.extend(failed.filter(|id| failed_networks.contains(&id.network)).map(|id| id.container.clone()));
    ports.sort_by_key(|damaged| damaged.record.rank);
    restore_ports(&ports, &unguarded, reports)
}

/// Restores `ports` in their order. A port that is not restored must not go to the next rank either.
fn restore_ports(ports: &[&Damaged], unguarded: &HashSet<String>, reports: &mut Reports) -> Result<(), Error> {
    let is_guarded = |damaged: &&Damaged| !unguarded.contains(&damaged.record.attachment.container);
    guard_shared_ports(ports.iter().copied().filter(is_guarded))?;

    let mut missing = HashSet::new();
    for damaged in ports {
        let record = &damaged.record;
        if !is_guarded(damaged) || record.host_ports().any(|port| missing.contains(&port)) {
            let error = Error::config("published ports are not restored while rules that precede them are missing");
            reports.entry(record.attachment.clone()).or_default().errors.push(error);
        } else if finish(damaged, reports) {
            continue;
        }
        missing.extend(record.host_ports());
    }
    Ok(())
}

fn lock(mode: LockMode) -> Result<File, Error> {
    lock_host(mode).map_err(|error| Error::new(Code::TryAgain, error.to_string()))
}

fn restore_tables(damaged: &[&Damaged]) -> Result<(), Error> {
    // The DEL of a network's last container deletes its records and then takes this lock, to delete the shared rules.
    let _lock = lock(LockMode::Exclusive)?;
    let mut records = Vec::new();
    for Damaged { record, .. } in damaged {
        if !record.is_deleted()? {
            records.push(record);
        }
    }
    Ok(linux::host_firewall().restore_tables(&records)?)
}

/// Lets each `allowFrom` guard its ports in a container's other networks, before any of these networks opens them.
fn guard_shared_ports<'a>(ports: impl Iterator<Item = &'a Damaged>) -> Result<(), Error> {
    let by_container = ports.map(|Damaged { record, .. }| (&record.attachment.container, record)).into_group_map();
    for record in by_container.into_values().filter(|records| records.len() > 1).flatten() {
        let _lock = lock(LockMode::Shared)?;
        linux::host_firewall().guard_ports(record)?;
    }
    Ok(())
}

/// Installs the rest of a record's rules, and reports the outcome. Returns whether that has succeeded.
fn finish(Damaged { record, difference }: &Damaged, reports: &mut Reports) -> bool {
    let installed = install(record);
    let report = reports.entry(record.attachment.clone()).or_default();
    match &installed {
        Ok(()) => report.differences.push(difference.clone()),
        Err(error) => report.errors.push(error.clone()),
    }
    installed.is_ok()
}

fn install(record: &Record) -> Result<(), Error> {
    let Record { attachment, plugin, intents, .. } = record;
    // The main plugin's DEL holds this lock.
    let _lock = lock_endpoint(attachment)?;
    let mut kernel = Linux::open(None)?;
    if Record::read(attachment, *plugin)?.is_none_or(|current| current.rank != record.rank) {
        return Ok(());
    }
    lifecycle::repair_rules(&mut kernel, attachment, intents)?;
    // A DEL deletes its record before its rules. So either it finds the restored rules, or its record is gone now.
    if record.is_deleted()? {
        kernel.host_firewall().remove(*plugin, attachment, None)?;
    }
    Ok(())
}
