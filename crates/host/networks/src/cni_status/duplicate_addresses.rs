//! Finds the IPv4 addresses of a macvlan network's containers that another machine has, too.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use linux::Linux;
use model::{Kernel, LinkName, Netns};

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
        let name = LinkName::Name(saved.id.ifname.clone());
        let link = Linux::read_netns(&attachments.locator().path(saved), |kernel| kernel.link(Netns::Sandbox, &name))?;
        let Some(link) = link.flatten().filter(|link| link.parent_netns.is_some()) else { continue };
        for address in saved.ips() {
            if let IpAddr::V4(address) = address {
                by_parent.entry(link.parent).or_default().insert(address, (saved, link.mac));
            }
        }
    }

    let mut duplicates = Vec::new();
    for (parent, containers) in by_parent {
        for (address, mac) in Linux::open(None)?.ask_who_has(parent, containers.keys().copied())? {
            // Some switches send the question back to this host.
            if let Some((saved, _)) = containers.get(&address).filter(|(_, own)| *own != Some(mac)) {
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
