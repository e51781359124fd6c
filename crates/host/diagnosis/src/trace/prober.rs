//! Sends the probes of a connection, and records the facts about a lost one.

use std::net::SocketAddr;

use cni_protocol::Error;
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::Runtime;
use model::{Family, ingress_addresses};
use networks::default_drop::advise_allowing_table;
use networks::repair::{Outcome, repair_attachments};
use packet_trace::{DroppingRule, Namespace, Protocol, Report, Request, Source, Translator};

use super::causes::{self, Difference, Failure, LossFacts};
use super::connection::{Connection, TraceOptions};
use super::inventory::KnownContainer;
use super::inventory::host::HostRoute;
use super::remedy::Correctable;

/// A [`Connection`] with access to the kernel and the plugins.
#[derive(derive_more::Deref)]
pub(super) struct Prober<'a> {
    #[deref]
    pub(super) connection: Connection<'a>,
    pub(super) runtime: &'a Runtime,
    pub(super) host: &'a Namespace,
}

impl Prober<'_> {
    pub(super) fn probe(&self, source: &Source, destination: SocketAddr) -> Result<Report, Error> {
        self.probe_with(source, destination, self.options.to.protocol, Translator::Host)
    }

    /// Like [`Self::probe`], for any protocol, and a destination that `translator` may redirect.
    pub(super) fn probe_with(
        &self,
        source: &Source,
        destination: SocketAddr,
        protocol: Protocol,
        translator: Translator,
    ) -> Result<Report, Error> {
        let mut containers = Vec::new();
        for owner in self.inventory.netns_owners() {
            // If several containers share the namespace, use the name that the user has typed.
            let is_meant = |container: &&KnownContainer| {
                container.inode == owner.inode
                    && (container.is_called(&self.options.to.name) || container.is_called(&self.options.from))
            };
            containers.push(self.inventory.containers.iter().find(is_meant).unwrap_or(owner).to_traced());
        }
        let TraceOptions { forwarder, lists_rules, size, .. } = *self.options;
        let containers = &containers;
        let source = source.clone();
        let size = size.unwrap_or_default();
        let request = Request { source, forwarder, destination, translator, protocol, size, lists_rules, containers };
        packet_trace::trace(self.host, &request)
    }

    /// Records the facts about a lost probe to `destination`, and replaces the report's cause if they explain it.
    pub(super) fn restate(&self, destination: SocketAddr, report: &mut Report) -> Result<(), Error> {
        let Some(cause) = &report.cause else { return Ok(()) };
        let failure = Failure { connection: self, destination, report, cause, facts: &LossFacts::default() };
        let ends = [self.isolated_client(), failure.server()];
        let allow_table =
            |rule: &DroppingRule| advise_allowing_table(&rule.refusal, rule.host_packet?.source.ip()).ok()?;
        let facts = LossFacts {
            route_to_machine: HostRoute::read(self.host, failure.machine())?,
            ingress_target: report.redirection.and_then(|target| self.find_ingress_target(target)),
            differences: ends.into_iter().flatten().filter_map(|end| self.find_difference(end)).collect(),
            // If the settings are invalid, the trace advises a rule for this one connection.
            table_remedy: cause.rule.as_deref().and_then(allow_table),
        };
        if let Some(cause) = causes::explain(&Failure { facts: &facts, ..failure }) {
            report.cause = Some(cause);
        }
        Ok(())
    }

    /// Returns the container to which this host's route leads if `destination` is an ingress address.
    pub(super) fn find_ingress_target(&self, destination: SocketAddr) -> Option<SocketAddr> {
        if !ingress_addresses(Family::of(destination.ip())).contains(&destination.ip()) {
            return None;
        }
        Some((self.host.route_to(destination.ip()).ok()??.gateway?, destination.port()).into())
    }

    /// Finds the first difference that `cnm repair` would correct for a container.
    pub(super) fn find_difference(&self, container: &KnownContainer) -> Option<Difference> {
        let saved_results = &container.saved_results;
        let outcomes =
            repair_attachments(self.runtime, saved_results, &self.inventory.saved_results, RepairMode::DryRun);
        saved_results.iter().zip(outcomes).find_map(|(saved, outcome)| {
            // In a dry run, `Repaired` holds the differences that a repair would correct.
            let Outcome::Repaired(errors) = outcome else { return None };
            Some(Difference {
                inode: container.inode,
                text: errors.first()?.msg.clone(),
                remedy: Correctable::ChangedSetup(&saved.id.network).into(),
            })
        })
    }
}
