//! Renders cnm's tables from the [records](crate::records), and restores them in one transaction.
//!
//! The transaction has all that restricts or masquerades a network. What opens something follows it, record by record:
//! the stamps that lift the tc filters, the accept rules in other programs' firewalls, and the published ports.

use std::collections::{BTreeMap, HashSet};

use model::errno::EMSGSIZE;
use model::{Backend, Firewall, Intent, KernelError, Restriction};
use nf_tables::private_table::commit_in_chunks;
use nf_tables::wire::{Nft, Step};

use crate::firewall::allow_lists::plan_lists;
use crate::firewall::has_vxlan;
use crate::firewall::host::{HostFirewall, NO_BRIDGE_FAMILY_ERRORS};
use crate::nftables::features::allow_lists::ListsId;
use crate::nftables::{RequiredObjects, ruleset, vxlan_senders};
use crate::records::Record;

/// What records need in cnm's tables before anything is opened.
#[derive(Debug, Default)]
struct Rendering<'a> {
    objects: RequiredObjects,
    /// The restrictions of each network's interfaces.
    lists: BTreeMap<ListsId, Vec<&'a Restriction>>,
}

/// Returns what the `records` need. It depends on nothing else.
fn render<'a>(records: &[&'a Record]) -> Rendering<'a> {
    let mut rendering = Rendering::default();
    for Record { attachment, intents, .. } in records {
        let mut objects = RequiredObjects::for_intents(attachment, intents);
        objects.remove_accepts();
        rendering.objects.merge(objects);

        for intent in intents {
            if let Intent::Restrict(restriction) = intent {
                let id = ListsId::of(&attachment.network, restriction);
                rendering.objects.merge(RequiredObjects::for_allow_lists(attachment, restriction, &id));
                rendering.lists.entry(id).or_default().push(restriction);
            }
        }
    }
    rendering.objects.lists_rules = true;
    rendering
}

impl Rendering<'_> {
    /// Returns the steps that add what the kernel lacks. The lists precede the elements that lead to other chains, in
    /// case the steps need several transactions.
    fn plan(&self, nft: &mut Nft) -> Result<(u32, Vec<Step>), KernelError> {
        let ruleset::Missing { generation, chains: mut steps, elements } = ruleset::plan_missing(nft, &self.objects)?;
        for (id, restrictions) in &self.lists {
            steps.extend(plan_lists(nft, id, restrictions)?);
        }
        steps.extend(elements);
        // Two networks on one bridge may need the same element.
        let mut keys = HashSet::new();
        steps.retain(|step| match step {
            Step::AddElement(element) => keys.insert((element.set.name, element.key.clone())),
            _ => true,
        });
        Ok((generation, steps))
    }

    fn restore(&self, nft: &mut Nft) -> Result<(), KernelError> {
        match nft.transact(|nft| self.plan(nft).map(|(generation, steps)| (Some(generation), steps))) {
            // Without root, the socket's buffer limits a transaction.
            Err(error) if error.errno == EMSGSIZE => {
                let (_, steps) = self.plan(nft)?;
                commit_in_chunks(nft, &steps)
            }
            result => result,
        }
    }
}

impl HostFirewall {
    /// Restores the chains, sets and elements with which the `records` restrict and masquerade their networks. The
    /// caller holds the host lock exclusively, and installs each record afterwards.
    pub fn restore_tables(&mut self, records: &[&Record]) -> Result<(), KernelError> {
        self.replace_unknown_layout(&[])?;
        if self.preferred() == Backend::Iptables {
            return Ok(());
        }
        let nft = self.required_nft()?;
        ruleset::restore_base_objects(nft)?;

        let mut rendering = render(records);
        match rendering.restore(nft) {
            Err(error)
                if NO_BRIDGE_FAMILY_ERRORS.contains(&error.errno)
                    && rendering.objects.remove_router_advertisements() =>
            {
                rendering.restore(nft)
            }
            result => result,
        }
    }

    /// Applies `allowFrom` to the ports of a record, before they are published in any of the container's networks.
    pub fn guard_ports(&mut self, record: &Record) -> Result<(), KernelError> {
        self.has_differences = true;
        self.restrict_ports(&record.attachment, &record.intents)
    }

    /// Takes the VXLAN filter out of a record, if the kernel has one for the overlay. Its hosts may have changed since
    /// the record was written.
    pub fn omit_existing_vxlan_filter(&mut self, record: &mut Record) -> Result<(), KernelError> {
        if has_vxlan(&record.intents) && vxlan_senders::is_registered(self.required_nft()?, &record.intents)? {
            record.intents.retain(|intent| !matches!(intent, Intent::Vxlan { .. }));
        }
        Ok(())
    }
}
