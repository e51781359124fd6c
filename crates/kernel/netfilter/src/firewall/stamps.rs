//! Installs and compares what closes a network with allow-lists while its rules are missing: the
//! [filters](crate::stamp_filter) on its interface, and the rules that stamp its packets.

use model::{KernelError, Link, Restriction, shared_group};
use nf_tables::definition::has_foreign_flowtable;
use system::user_namespace::run_path;

use crate::firewall::host::HostFirewall;
use crate::nftables::features::allow_lists::presence::has_interface;
use crate::nftables::features::allow_lists::state_files::{self, ALLOW_LISTS_DIRECTORY};
use crate::nftables::features::allow_lists::{ListsId, stamps};
use crate::nftables::{RequiredObjects, ruleset};
use crate::stamp_filter::{Direction, StampFilters};

impl HostFirewall {
    /// Installs the stamps and then the filters. Call it when the lists are in force, because the stamps open the
    /// interface.
    pub(super) fn install_stamps(&mut self, network: &str, restriction: &Restriction) -> Result<(), KernelError> {
        let Some(filters) = StampFilters::read(&restriction.device)? else { return Ok(()) };
        // The ADD of a further container saves the time to list the host's links.
        let wanted = if self.has_differences || filters.installed.is_empty() {
            self.choose_filters(network, restriction, &filters)?
        } else {
            filters.installed.clone()
        };
        if !wanted.is_empty() {
            let required =
                RequiredObjects { lists_rules: self.has_differences, ..describe(network, restriction, &wanted) };
            ruleset::install(self.required_nft()?, &required)?;
        }
        filters.replace(&wanted)
    }

    /// Returns a message for each missing stamp without which the installed filters drop packets.
    pub(super) fn compare_stamps(
        &mut self,
        network: &str,
        restriction: &Restriction,
    ) -> Result<Vec<String>, KernelError> {
        match StampFilters::read(&restriction.device)? {
            Some(filters) if !filters.installed.is_empty() => {
                ruleset::compare(self.required_nft()?, &describe(network, restriction, &filters.installed))
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Returns a message if the interface lacks a filter, or has one that drops allowed packets.
    pub(super) fn compare_stamp_filters(
        &mut self,
        network: &str,
        restriction: &Restriction,
    ) -> Result<Option<String>, KernelError> {
        let device = &restriction.device;
        let Some(filters) = StampFilters::read(device)? else { return Ok(None) };
        let wanted = self.choose_filters(network, restriction, &filters)?;
        Ok(if wanted.iter().any(|direction| !filters.installed.contains(direction)) {
            Some(format!("{device} lacks a tc filter that keeps it closed during a flush of the firewall"))
        } else if wanted != filters.installed {
            Some(format!(
                "a tc filter of {device} drops the packets of a flowtable, or of a port outside of the network"
            ))
        } else {
            None
        })
    }

    /// Returns the filters of an interface to which no lists apply.
    pub(super) fn find_unused_filters(&mut self, device: &str) -> Result<Option<StampFilters>, KernelError> {
        match StampFilters::read(device)? {
            Some(filters) if !filters.installed.is_empty() && !has_interface(self.required_nft()?, device)? => {
                Ok(Some(filters))
            }
            _ => Ok(None),
        }
    }

    /// Deletes the filters of an empty network's bridge. After a flush, no marker leads to them.
    pub(super) fn delete_filters_of(&mut self, network: &str) -> Result<(), KernelError> {
        for link in (self.list_links)()?.iter().filter(|link| link.group == shared_group(network)) {
            if let Some(filters) = self.find_unused_filters(&link.name)? {
                filters.replace(&[])?;
            }
        }
        Ok(())
    }

    /// Lets the containers of a network without lists reach the host through a bridge that has another network's lists.
    pub(super) fn admit_to_bridge(&mut self, network: &str, bridge: &str) -> Result<(), KernelError> {
        // This saves the look-up on a host that has never had lists.
        if !run_path(ALLOW_LISTS_DIRECTORY).exists() {
            return Ok(());
        }
        let Some(filters) = StampFilters::read(bridge)? else { return Ok(()) };
        let mut wanted = filters.installed.clone();
        wanted.retain(|direction| *direction != Direction::FromContainers);
        if wanted == filters.installed {
            return Ok(());
        }
        // The lists may be the network's own, from another entry of the plugin or a newer copy of its file.
        let has_own_lists = state_files::read_lists(&ListsId::new(network, Some(bridge)))?.is_some();
        if has_own_lists { Ok(()) } else { filters.replace(&wanted) }
    }

    /// Returns the directions in which all allowed packets get the stamp.
    fn choose_filters(
        &mut self,
        network: &str,
        restriction: &Restriction,
        filters: &StampFilters,
    ) -> Result<Vec<Direction>, KernelError> {
        let mut wanted = Vec::new();
        if restriction.is_foreign || filters.is_place_taken() {
            return Ok(wanted);
        }
        // On a veth, tc sees an incoming packet before nftables does.
        if restriction.is_bridge && has_only_own_ports(&(self.list_links)()?, &restriction.device, network) {
            wanted.push(Direction::FromContainers);
        }
        // The packets that another program's flowtable forwards skip all chains.
        if !has_foreign_flowtable(self.required_nft()?)? {
            wanted.push(Direction::ToContainers);
        }
        Ok(wanted)
    }
}

fn has_only_own_ports(links: &[Link], bridge: &str, network: &str) -> bool {
    let Some(bridge) = links.iter().find(|link| link.name == bridge) else { return false };
    let groups = stamps::groups(network);
    links.iter().filter(|link| link.master == bridge.index).all(|port| groups.contains(&port.group))
}

/// Returns the objects that stamp the packets for the filters in `directions`.
fn describe(network: &str, restriction: &Restriction, directions: &[Direction]) -> RequiredObjects {
    let mut required = RequiredObjects::of_bases(&[&stamps::INET_BASE]);
    required.elements.push(stamps::output_element(&restriction.device));
    if directions.contains(&Direction::FromContainers) {
        required.bases.push(&stamps::BRIDGE_BASE);
        required.elements.extend(stamps::elements(network));
    }
    required
}
