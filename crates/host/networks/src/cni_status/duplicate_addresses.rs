//! Finds the IPv4 addresses of a macvlan network's containers that another machine has, too.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use linux::Linux;
use model::{ALL_LINKS, Kernel, Link, Netns};

use crate::properties::driver;
use crate::store::attachments::Attachments;

/// Returns an error for each such address. The host asks on the containers' parent interface, where its own macvlans do
/// not hear it.
///
/// # Errors
/// If the question cannot be sent.
pub fn find(network: &NetworkConfig, attachments: &Attachments) -> Result<Vec<Error>, Error> {
    if driver(network) != "macvlan" {
        return Ok(Vec::new());
    }

    let mut by_parent = BTreeMap::<_, BTreeMap<_, _>>::new();
    for saved in attachments.of(&network.name).filter(|saved| !attachments.is_deleted(saved)) {
        let netns = attachments.locator().path(saved);
        let links = Linux::read_netns(&netns, |kernel| kernel.links(Netns::Sandbox, ALL_LINKS))?.unwrap_or_default();
        let is_macvlan = |link: &&Link| link.name == saved.id.ifname && link.parent_netns.is_some();
        let Some(link) = links.iter().find(is_macvlan) else { continue };
        let macs = Vec::from_iter(links.iter().filter_map(|link| link.mac));
        for address in saved.ips() {
            if let IpAddr::V4(address) = address {
                by_parent.entry(link.parent).or_default().insert(address, (saved, macs.clone()));
            }
        }
    }

    let mut duplicates = Vec::new();
    for (parent, containers) in by_parent {
        for (address, mac) in Linux::open(None)?.ask_who_has(parent, containers.keys().copied())? {
            // The container itself can answer: through a second interface, or if the switch reflects frames.
            if let Some((saved, _)) = containers.get(&address).filter(|(_, own)| !own.contains(&mac)) {
                let name = container::display_name(saved);
                let error = Error::config(format!("another machine ({mac}) also has the address {address} of {name}"));
                duplicates.push(error.with_details(
                    "give each host an address range of its own, outside of the DHCP server's, or use DHCP",
                ));
            }
        }
    }
    Ok(duplicates)
}
