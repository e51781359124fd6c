//! Saves the [records](crate::records), and keeps the ports that they own from being taken after a flush.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use model::KernelNames;
use model::errno::EADDRINUSE;
use model::{AttachmentId, Family, Intent, KernelError, PluginRules, Publication, PublishedPort, RecordOccasion};
use nf_tables::definition::INET;
use nf_tables::wire::{Reply, Request};

use crate::firewall::host::HostFirewall;
use crate::firewall::publishing::has_iptables_ports;
use crate::records::{self, FILES, PLUGINS, Rank, Record};
use crate::redirection::Redirection;

/// The file with the handle of the last `table inet cnm` that has had the ports of all records. While the table has
/// this handle, it was not flushed, so ADD need not read the records.
const COMPLETE_TABLE: &str = "complete-table";

impl HostFirewall {
    /// Implements [`model::Firewall::save_record`].
    pub(super) fn try_save_record(
        &mut self,
        plugin: PluginRules,
        attachment: &AttachmentId,
        intents: &[Intent],
        occasion: RecordOccasion,
    ) -> Result<(), KernelError> {
        if plugin != PluginRules::Driver {
            if intents.is_empty() || Record::read(attachment, PluginRules::Driver)?.is_none() {
                return Ok(());
            }
        } else if occasion == RecordOccasion::Add {
            // An earlier container with this id may have ended without DEL.
            records::delete(&attachment.tag(), &PLUGINS)?;
        }

        let rank = Rank { since: SystemTime::now(), position: 0 };
        let mut record = Record { attachment: attachment.clone(), plugin, rank, intents: intents.to_vec() };
        for intent in &mut record.intents {
            if let Intent::Publish(publication) = intent {
                // A repair must restore the container's other ports, even if one port is taken.
                publication.may_wait = true;
            }
        }
        let old = Record::read(attachment, plugin)?;
        let is_changed_add = |old: &Record| occasion == RecordOccasion::Add && old.intents != record.intents;
        record.rank = match (&old, occasion) {
            (Some(old), _) if !self.has_shared_port || !is_changed_add(old) => old.rank,
            (_, RecordOccasion::Missing(since)) => Rank { since, position: 0 },
            _ if self.has_shared_port => choose_last_rank(&record)?,
            _ => rank,
        };
        record.write()?;
        if let Some(handle) = self.complete_table.take() {
            // Ignore the error: without the file, the next ADD reads the records again.
            let _ = FILES.write(COMPLETE_TABLE, handle.to_string().as_bytes());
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
        let handle = self.read_table_handle()?;
        let noted = FILES.read(COMPLETE_TABLE).ok().flatten();
        // iptables has no handle that would show a flush.
        if handle.is_some_and(|handle| noted == Some(handle.to_string().into())) && !has_iptables_ports(intents) {
            return Ok(());
        }

        let mut lost = self.find_lost_ports()?;
        if lost.is_empty() {
            self.complete_table = handle;
        }
        if let Some(own) = Record::read(attachment, PluginRules::Portmap)? {
            lost.retain(|record| record.rank < own.rank);
        }
        for intent in intents.iter_mut() {
            if let Intent::Publish(publication) = intent {
                for owner in &lost {
                    self.has_shared_port |= omit_ports_of(owner, attachment, publication)?;
                }
            }
        }
        intents.retain(|intent| intent.publication().is_none_or(|publication| !publication.ports.is_empty()));
        Ok(())
    }

    /// Returns the records of connected containers whose ports the kernel lacks.
    fn find_lost_ports(&mut self) -> Result<Vec<Record>, KernelError> {
        let mut records = Record::read_all(PluginRules::Portmap)?;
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

    fn read_table_handle(&mut self) -> Result<Option<u64>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(None) };
        Ok(match nft.ask(&[Request::Table(INET)])?.replies[0] {
            Reply::Table { handle, .. } => Some(handle),
            _ => None,
        })
    }
}

/// Returns the rank after the container's other networks that share a port with `record`. If there are none, returns
/// the rank after all other containers, even if the clock was set back.
fn choose_last_rank(record: &Record) -> Result<Rank, KernelError> {
    let mut rivals = Record::read_all(PluginRules::Portmap)?;
    rivals.retain(|other| other.shares_port_with(record));
    let of_container = rivals.iter().filter(|other| other.attachment.container == record.attachment.container);
    if let Some(last) = of_container.map(|other| other.rank).max() {
        return Ok(Rank { position: last.position.saturating_add(1), ..last });
    }
    let after_rivals = rivals.iter().map(|other| other.rank.since + Duration::from_nanos(1));
    Ok(Rank { since: after_rivals.fold(record.rank.since, SystemTime::max), position: 0 })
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
