//! Creates, finds and deletes the ifb devices of the plugin `bandwidth`.
//!
//! As in the reference plugin, the device's name is derived from the network and the container id. If a container has
//! two interfaces in one network, the names would collide, so the second device gets a different name.
//!
//! cnm derives the device's MAC address from the attachment, and recognises the device by that address.

use std::collections::HashSet;

use cni_protocol::Error;
use model::errno::EEXIST;
use model::{
    ALL_LINKS, AttachmentId, Kernel, KernelNames, Link, LinkKind, LinkName, LinkSpec, Mac, Netns, leaving_group,
    network_group,
};

use crate::deletion::delete_links_of_network;

/// Whether the reference plugin has created the ifb device `link`; it is then unknown for which of the container's
/// interfaces. cnm always sets a link group, whereas the reference plugin sets neither a group nor an alias.
fn is_from_reference_plugin(link: &Link) -> bool {
    link.kind == LinkKind::Ifb && link.group == 0 && link.alias.is_empty()
}

/// Whether cnm has created `link` as the ifb device of `attachment`.
///
/// cnm looks up an attachment's ifb device by name, but a matching name does not prove that the link belongs to the
/// attachment. For example, the name is the same for all of a container's interfaces in one network.
fn is_ifb_of(link: &Link, attachment: &AttachmentId) -> bool {
    link.kind == LinkKind::Ifb && !is_from_reference_plugin(link) && link.mac == Some(attachment.ifb_mac())
}

/// Creates an attachment's ifb device, or returns the existing device if an earlier ADD has created it.
///
/// A new device is left down. The caller should add the qdisc before it brings the device up, because changing the
/// qdisc of a device that is up takes some milliseconds. Of a new device, only the name and index are returned.
pub(super) fn create(kernel: &mut dyn Kernel, attachment: &AttachmentId, mtu: u32) -> Result<Link, Error> {
    let spec = |name: String| LinkSpec {
        mtu: Some(mtu),
        mac: Some(attachment.ifb_mac()),
        group: network_group(&attachment.network),
        ..LinkSpec::new(name, LinkKind::Ifb)
    };
    // If another link already has the usual name, such as the ifb device of the container's other interface, try the
    // second name.
    let mut refusal = None;
    for name in [attachment.ifb_name(), attachment.second_ifb_name()] {
        match kernel.create(&spec(name.clone())) {
            Ok(created) => return Ok(Link { name, index: created.index, ..Link::default() }),
            Err(error) if error.errno == EEXIST => {
                let link = kernel.link(Netns::Host, &LinkName::Name(name))?;
                if let Some(link) = link.filter(|link| is_ifb_of(link, attachment)) {
                    return Ok(link);
                }
                refusal = Some(error);
            }
            Err(error) => return Err(Error::from(error)),
        }
    }
    Err(refusal.map_or_else(
        || Error::internal("no name for an ifb device; this is a bug in cnm, please report it"),
        Error::from,
    ))
}

/// Finds an attachment's ifb device. Prefers cnm's device to a device that the reference plugin has created.
pub(super) fn find(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<Option<Link>, Error> {
    let mut reference = None;
    for name in [attachment.ifb_name(), attachment.second_ifb_name()] {
        let Some(link) = kernel.link(Netns::Host, &LinkName::Name(name))? else { continue };
        if is_ifb_of(&link, attachment) {
            return Ok(Some(link));
        }
        if is_from_reference_plugin(&link) {
            reference = Some(link);
        }
    }
    Ok(reference)
}

/// Deletes the ifb devices of `network` during GC, except the devices of the attachments in `valid`.
///
/// Devices that the reference plugin has created are kept, because they do not show which network they belong to.
pub(crate) fn remove_invalid(kernel: &mut dyn Kernel, network: &str, valid: &[AttachmentId]) -> Result<(), Error> {
    let valid_macs: HashSet<Mac> = valid.iter().map(AttachmentId::ifb_mac).collect();
    // The devices are normally in the network's link group. Before GC deletes them, it moves them to a second link
    // group, `leaving_group`. Search both groups, because an earlier GC may have been killed after the move.
    let groups = [network_group(network), leaving_group(network)];
    // The names of all ifb devices of the plugin `bandwidth` begin with `bwp`.
    let is_garbage = |link: &Link| {
        link.kind == LinkKind::Ifb
            && groups.contains(&link.group)
            && link.name.starts_with("bwp")
            && link.mac.is_none_or(|mac| !valid_macs.contains(&mac))
    };
    let links = kernel.links(Netns::Host, ALL_LINKS)?;
    delete_links_of_network(kernel, network, &links.iter().filter(|link| is_garbage(link)).collect::<Vec<_>>())
}
