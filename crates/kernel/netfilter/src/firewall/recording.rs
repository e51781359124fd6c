//! Saves the [records](crate::records), and keeps the ports that they own from being taken after a flush.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use model::errno::EADDRINUSE;
use model::{
    AllowLists, AttachmentId, Family, Intent, KernelError, KernelNames, PluginRules, Publication, PublishedPort,
    RecordOccasion, Recorder,
};
use nf_tables::definition::INET;
use nf_tables::wire::{Reply, Request};

use crate::firewall::host::HostFirewall;
use crate::firewall::publishing::has_iptables_ports;
use crate::iptables::host_ports::chains::HOSTPORT_DNAT;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::NAT;
use crate::nftables::{RequiredObjects, port_maps, ruleset};
use crate::records::{self, FILES, PLUGINS, Rank, Record};
use crate::redirection::Redirection;

/// The file with the handles of the last ruleset that has had the ports of all records. While the ruleset has these
/// handles, it was not flushed, so ADD need not read the records.
const COMPLETE_RULESET: &str = "complete-ruleset";

impl HostFirewall {
    /// Implements [`model::Firewall::save_record`].
    pub(super) fn try_save_record(
        &mut self,
        recorder: Recorder,
        attachment: &AttachmentId,
        intents: &[Intent],
        occasion: RecordOccasion,
    ) -> Result<(), KernelError> {
        let read_driver = || Record::read(attachment, PluginRules::Driver);
        let (plugin, veth, old) = match recorder {
            Recorder::Chained(_) if intents.is_empty() => return Ok(()),
            Recorder::Chained(plugin) => {
                let Some(driver) = read_driver()? else { return Ok(()) };
                (plugin, driver.veth, Record::read(attachment, plugin)?)
            }
            Recorder::Driver { veth } => {
                let old = if occasion == RecordOccasion::Add { None } else { read_driver()? };
                let old = old.filter(|old| old.veth == veth);
                // An earlier container with this id may have ended without cnm's DEL.
                if old.is_none() {
                    records::delete(&attachment.tag(), &PLUGINS)?;
                }
                (PluginRules::Driver, veth, old)
            }
        };

        let rank = Rank::at(SystemTime::now());
        let intents = to_recorded(intents);
        let omitted_in = self.omitted_in;
        let mut record = Record { attachment: attachment.clone(), plugin, veth, rank, intents, omitted_in };
        let is_changed_add = |old: &Record| occasion == RecordOccasion::Add && old.intents != record.intents;
        record.rank = match (&old, occasion) {
            (Some(old), _) if !self.has_shared_port || !is_changed_add(old) => old.rank,
            (_, RecordOccasion::Missing(since)) => Rank::at(since),
            _ if self.has_shared_port => choose_last_rank(&record)?,
            _ => rank,
        };
        if old.as_ref() != Some(&record) {
            record.write()?;
        }
        if let Some(handles) = self.complete_ruleset.take() {
            // Ignore the error: without the file, the next ADD reads the records again.
            let _ = FILES.write(COMPLETE_RULESET, handles.as_bytes());
        }
        Ok(())
    }

    /// Takes the ports out of `intents` that an earlier record owns, if a flush has deleted the owner's rules. The
    /// next repair adds these ports behind the owner's.
    ///
    /// # Errors
    /// If the owner is another container, and this one may not wait.
    pub(super) fn omit_reserved_ports(
        &mut self,
        attachment: &AttachmentId,
        intents: &mut Vec<Intent>,
    ) -> Result<(), KernelError> {
        if !intents.iter().any(|intent| intent.publication().is_some()) {
            return Ok(());
        }
        let handles = self.read_handles(intents)?;
        if is_complete(handles.as_deref()) {
            return Ok(());
        }

        let mut lost = self.select_lost(Record::read_all(PluginRules::Portmap)?)?;
        if lost.is_empty() {
            self.complete_ruleset = handles;
        }
        if let Some(own) = Record::read(attachment, PluginRules::Portmap)? {
            lost.retain(|record| record.rank < own.rank);
        }
        let mut has_omitted = false;
        for intent in intents.iter_mut() {
            if let Intent::Publish(publication) = intent {
                for owner in &lost {
                    has_omitted |= omit_ports_of(owner, attachment, publication)?;
                }
            }
        }
        if has_omitted {
            self.has_shared_port = true;
            // Ignore the error: the port then passes on only in a repair.
            self.omitted_in = self.ensure_table().unwrap_or_default();
        }
        intents.retain(|intent| intent.publication().is_none_or(|publication| !publication.ports.is_empty()));
        Ok(())
    }

    /// Implements [`model::Firewall::find_heirs`].
    pub(super) fn find_heirs_of(&mut self, attachment: &AttachmentId) -> Result<Vec<Record>, KernelError> {
        let Some(own) = Record::read(attachment, PluginRules::Portmap)? else { return Ok(Vec::new()) };
        if is_complete(self.read_handles(&own.intents)?.as_deref()) {
            return Ok(Vec::new());
        }
        // After another flush, a port must wait for the repair, which restores its restrictions first.
        let table @ Some(_) = self.read_table_handle()? else { return Ok(Vec::new()) };
        let mut heirs = Record::read_all(PluginRules::Portmap)?;
        heirs.retain(|other| other.omitted_in == table && other.rank > own.rank && other.shares_port_with(&own));
        heirs.sort_by_key(|heir| heir.rank);
        self.select_lost(heirs)
    }

    /// Creates cnm's table if it is missing, so that its handle shows the next flush. Returns the handle.
    fn ensure_table(&mut self) -> Result<Option<u64>, KernelError> {
        if self.read_table_handle()?.is_none() {
            ruleset::install(self.required_nft()?, &RequiredObjects::of_bases(&[&port_maps::BASE]))?;
        }
        self.read_table_handle()
    }

    /// Returns the handle of cnm's table. `None` if the table is missing.
    fn read_table_handle(&mut self) -> Result<Option<u64>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(None) };
        let Reply::Table { handle, .. } = nft.ask(&[Request::Table(INET)])?.replies[0] else { return Ok(None) };
        Ok(Some(handle))
    }

    /// Keeps the records of connected containers whose ports the kernel lacks.
    fn select_lost(&mut self, mut records: Vec<Record>) -> Result<Vec<Record>, KernelError> {
        if records.is_empty() {
            return Ok(records);
        }
        let published = HashSet::<Redirection>::from_iter(self.redirections()?);
        let is_lost = |port: Redirection| !port.target.ip().is_loopback() && !published.contains(&port);
        records.retain(|record| record.publications().flat_map(Redirection::of).any(is_lost));
        if !records.is_empty() {
            let links = (self.list_links)()?;
            records.retain(|record| links.iter().any(|link| record.is_connected_by(link)));
        }
        Ok(records)
    }

    /// Returns handles that change with a flush of the rules for the ports in `intents`. `None` if these rules are
    /// missing, or are in the legacy iptables.
    fn read_handles(&mut self, intents: &[Intent]) -> Result<Option<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(None) };
        let nat = nft_table(Family::V4, NAT);
        let replies = nft.ask(&[Request::Table(INET), Request::Table(nat)])?.replies;
        let Reply::Table { handle, .. } = replies[0] else { return Ok(None) };
        if !has_iptables_ports(intents) {
            return Ok(Some(format!("{handle};")));
        }

        let Reply::Table { handle: nat_handle, .. } = replies[1] else { return Ok(None) };
        let jump = nft.rules(nat, "PREROUTING")?.into_iter().find(|rule| rule.target() == Some(HOSTPORT_DNAT));
        Ok(jump.map(|jump| format!("{handle};{nat_handle};{};", jump.handle)))
    }
}

/// Whether the ruleset with these `handles` is known to have the ports of all records.
fn is_complete(handles: Option<&str>) -> bool {
    let noted = FILES.read(COMPLETE_RULESET).ok().flatten().unwrap_or_default();
    handles.is_some_and(|handles| noted.starts_with(handles.as_bytes()))
}

/// Returns the intents as a record has them.
fn to_recorded(intents: &[Intent]) -> Vec<Intent> {
    let mut intents = intents.to_vec();
    for intent in &mut intents {
        match intent {
            // A repair must restore the container's other ports, even if one port is taken.
            Intent::Publish(publication) => publication.may_wait = true,
            Intent::Restrict(restriction) => restriction.lists = AllowLists::default(),
            _ => {}
        }
    }
    intents
}

/// Implements [`model::Firewall::select_unrecorded`].
pub(super) fn select_unrecorded(attachment: &AttachmentId, intents: &[Intent]) -> Result<Vec<Intent>, KernelError> {
    let plugin = match intents.first() {
        None => return Ok(Vec::new()),
        Some(Intent::Publish(_)) => PluginRules::Portmap,
        Some(Intent::Forward(_) | Intent::Restrict(_)) => PluginRules::Firewall,
        Some(_) => PluginRules::Driver,
    };
    if Record::read(attachment, plugin)?.is_none_or(|record| record.intents != to_recorded(intents)) {
        return Ok(intents.to_vec());
    }
    // An overlay's hosts change without its records.
    Ok(intents.iter().filter(|intent| matches!(intent, Intent::Vxlan { .. })).cloned().collect())
}

/// Returns the rank after the container's other networks, if these have all ports for which `record` competes.
/// Otherwise, returns the rank after all other containers, even if the clock was set back.
fn choose_last_rank(record: &Record) -> Result<Rank, KernelError> {
    let mut rivals = Record::read_all(PluginRules::Portmap)?;
    rivals.retain(|other| other.shares_port_with(record));
    let (own, others): (Vec<_>, Vec<_>) =
        rivals.iter().partition(|other| other.attachment.container == record.attachment.container);
    let further = own.iter().filter(|other| other.attachment != record.attachment);
    let earlier_ports = HashSet::<_>::from_iter(further.flat_map(|other| other.host_ports()));
    let new_ports = HashSet::<_>::from_iter(record.host_ports().filter(|port| !earlier_ports.contains(port)));
    let waits = others.iter().flat_map(|other| other.host_ports()).any(|port| new_ports.contains(&port));
    if !waits && let Some(last) = own.iter().map(|other| other.rank).max() {
        return Ok(Rank { position: last.position.saturating_add(1), ..last });
    }
    let after_rivals = rivals.iter().map(|other| other.rank.since + Duration::from_nanos(1));
    Ok(Rank::at(after_rivals.fold(record.rank.since, SystemTime::max)))
}

/// Takes the ports that `owner` publishes out of `publication`, and returns whether there were any.
fn omit_ports_of(
    owner: &Record,
    attachment: &AttachmentId,
    publication: &mut Publication,
) -> Result<bool, KernelError> {
    let family = Family::of(publication.target.addr());
    let competes = |other: &&Publication| {
        Family::of(other.target.addr()) == family
            && other.conditions.is_empty()
            && publication.conditions.is_empty()
            && !(other.ingress && publication.ingress)
    };
    let owned = Vec::from_iter(owner.publications().filter(competes).flat_map(Redirection::of));
    let numbers = HashSet::<_>::from_iter(owned.iter().map(|port| (port.protocol, port.port)));
    let is_owned = |port: &mut PublishedPort| {
        let collides = |other: &Redirection| {
            (other.protocol, other.port) == (port.protocol, port.port)
                && other.host.zip(port.address()).is_none_or(|(one, other)| one == other)
        };
        port.is_of(family) && numbers.contains(&(port.protocol, port.port)) && owned.iter().any(collides)
    };
    let omitted = Vec::from_iter(publication.ports.extract_if(.., is_owned));
    let Some(port) = omitted.first() else { return Ok(false) };

    let AttachmentId { network, container, .. } = &owner.attachment;
    if !publication.may_wait && *container != attachment.container {
        let message = format!(
            "port {port} is published by another container (net: {network}, id: {container}), whose firewall rules \
             are missing; choose another hostPort or hostIP, and run `cnm repair`"
        );
        return Err(KernelError::new(format!("publish port {port} of the host"), EADDRINUSE, message));
    }
    Ok(true)
}
