//! Recognises the nf_tables notifications which show that a container has published or released a host port.
//!
//! `overlay-agent` waits for these notifications, so that all hosts of an overlay can publish the port, too.

use model::Family;
use netlink::messages;
use nf_tables::definition::INET;
use nf_tables::wire::{Event, Notification};

use crate::nftables::port_maps::maps;

/// The multicast group of `NETLINK_NETFILTER` in which the kernel reports changes of nf_tables (`NFNLGRP_NFTABLES`).
pub const NFTABLES_GROUP: u32 = 7;

/// Whether the published ports may have changed, according to a netlink `datagram` from the multicast group
/// [`NFTABLES_GROUP`].
///
/// That is the case if an element of cnm's map `published4` or `published6` was added or deleted. It is also assumed if
/// the table `inet cnm` or any of its sets was deleted.
#[must_use]
pub fn concerns_published_ports(datagram: &[u8]) -> bool {
    let notifications = messages(datagram).filter_map(|message| Notification::read(&message));
    notifications.filter(|notification| notification.table == INET.name).any(|notification| match notification.event {
        Event::TableDeleted | Event::SetDeleted => true,
        Event::ElementsAdded { set } | Event::ElementsDeleted { set } => {
            Family::BOTH.iter().any(|family| maps(*family).published.name == set)
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use netlink::Netlink;

    use super::*;
    use crate::nftables::port_maps::BASE;
    use crate::testing::run_in_new_netns;
    use nf_tables::wire::{Element, Key, Nft, Step};

    #[test]
    #[ignore = "needs namespaces: make test"]
    fn as_root_only_changes_of_the_published_ports_are_of_concern() {
        run_in_new_netns(|| {
            let (mut nft, _) = Nft::open(&[]).unwrap();
            let mut events = Netlink::open(netlink::NETFILTER).unwrap();
            events.join(NFTABLES_GROUP).unwrap();
            let mut is_of_concern = |steps: &[Step]| {
                nft.commit(steps).unwrap();
                let mut buffer = vec![0; 1 << 16];
                let mut count = 0;
                while let Ok(length) = events.socket().recv(&mut buffer, nix::libc::MSG_DONTWAIT) {
                    count += usize::from(concerns_published_ports(&buffer[..length]));
                }
                count > 0
            };

            assert!(!is_of_concern(&Vec::from_iter(BASE.create_objects())));
            let sets = maps(Family::V4);
            let port = Element { data: vec![0; 8], ..Element::new(&sets.ports, Key::default().bytes(&[0; 8])) };
            assert!(!is_of_concern(&[Step::AddElement(port)]));
            let publisher =
                Element { data: vec![0; 32], ..Element::new(&sets.published, Key::default().bytes(&[0; 12])) };
            assert!(is_of_concern(&[Step::AddElement(publisher.clone())]));
            assert!(is_of_concern(&[Step::DeleteElement(publisher)]));
            assert!(is_of_concern(&[Step::DeleteSet(INET, sets.published.name.into())]));
        });
    }
}
