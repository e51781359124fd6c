//! Upgrades the rules that accept an overlay's VXLAN packets only from its hosts.
//!
//! In cnm 0.1.0-beta, all overlays share one chain and the same sets of hosts. The upgrade gives each overlay its own
//! chain and sets.
//!
//! If no overlay uses `overlay-agent`, a plugin can do the upgrade. Otherwise the new agent does it at startup,
//! because the old agent writes to the shared sets as long as it runs.

use model::{ControlPlane, KernelError, OwnerTag};
use nf_tables::definition::{INET, set};
use nf_tables::wire::{DataType, Element, Key, Nft, Reply, Request, Set, Step};

use crate::nftables::required::RequiredObjects;
use crate::nftables::ruleset::{delete_elements, has_selected_owner, look_up};
use crate::nftables::vxlan::{self, Overlay, Senders};

/// The chain in which cnm 0.1.0-beta filters the VXLAN packets of all overlays.
const OLD_CHAIN: &str = "vxlan";

/// The nftables set in which cnm 0.1.0-beta lists its overlays. The key is `port . vni`.
///
/// The VNI field is declared as `DataType::Mark` here and in that release's other sets, but it is not a packet mark.
/// The first three of its four bytes hold the VNI.
static NETWORKS: Set = set("vxlan_networks", &[DataType::Port, DataType::Mark]);
static HOSTS4: Set = set("vxlan_hosts4", &[DataType::Port, DataType::Mark, DataType::Ipv4]);
static HOSTS6: Set = set("vxlan_hosts6", &[DataType::Port, DataType::Mark, DataType::Ipv6]);
static DEVICES: Set = set("vxlan_devices", &[DataType::Ifname, DataType::Port, DataType::Mark]);
static UNDERLAYS6: Set = set("vxlan_underlays6", &[DataType::Ifname, DataType::Port, DataType::Mark]);

/// The sets in which cnm 0.1.0-beta lists the hosts and interfaces from which VXLAN packets are accepted. The order
/// matches their replacements in [`Senders::sets`].
const SENDERS: [&Set; 4] = [&HOSTS4, &HOSTS6, &DEVICES, &UNDERLAYS6];

/// Whether a network's VXLAN packets are still filtered by the rules of cnm 0.1.0-beta.
pub(crate) fn uses_old_rules(nft: &mut Nft, network: &str) -> Result<bool, KernelError> {
    Ok(nft
        .elements(&[&NETWORKS])?
        .iter()
        .any(|overlay| has_selected_owner(overlay, &|tag| *tag == OwnerTag::shared(network))))
}

/// Deletes a network's elements from the VXLAN sets of cnm 0.1.0-beta.
///
/// The order matters. As long as the network is listed in `NETWORKS`, a running `overlay-agent` may add the network's
/// hosts to the `SENDERS` sets again. So the network is deleted from `NETWORKS` first.
pub(crate) fn delete(nft: &mut Nft, network: &str) -> Result<(), KernelError> {
    let shared = OwnerTag::shared(network);
    delete_elements(nft, &[&NETWORKS], &|tag| *tag == shared)?;
    delete_elements(nft, &SENDERS, &|tag| *tag == shared)
}

/// Which program calls [`upgrade`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// The new `overlay-agent`, at startup.
    OverlayAgent,
    /// Another program, such as a plugin.
    Other,
}

/// Gives each overlay its own chain and sets for filtering VXLAN packets. Deletes the chain and sets that all overlays
/// share in cnm 0.1.0-beta.
///
/// If any overlay uses `overlay-agent`, a call from another program changes nothing.
pub(crate) fn upgrade(nft: &mut Nft, caller: Caller) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let required = RequiredObjects { bases: vec![&vxlan::BASE], ..RequiredObjects::default() };
        let snapshot = look_up(nft, &required, &[Request::Chain(INET, OLD_CHAIN)])?;
        let overlays = nft.elements(&[&NETWORKS])?;
        // The set element of an overlay that uses `overlay-agent` has a hash of the string "overlay-agent" in its
        // comment.
        let agent_hash = OwnerTag::short_hash(vxlan::control_plane_label(ControlPlane::OverlayAgent));
        let needs_agent = overlays.iter().any(|overlay| OwnerTag::read_hash(&overlay.comment) == Some(&agent_hash));
        let has_old_rules = snapshot.replies.iter().any(Reply::exists) || !overlays.is_empty();
        if !has_old_rules || (needs_agent && caller != Caller::OverlayAgent) {
            return Ok((None, Vec::new()));
        }

        let senders = nft.elements(&SENDERS)?;
        let mut steps = snapshot.create_chains(nft)?;
        for Element { key: port_vni, comment, .. } in overlays {
            // The key has two bytes of port and three bytes of VNI, each padded to four bytes.
            let [port_high, port_low, _, _, vni_high, vni_middle, vni_low, _] = port_vni[..] else { continue };
            let overlay = Overlay {
                port: u16::from_be_bytes([port_high, port_low]),
                vni: u32::from_be_bytes([0, vni_high, vni_middle, vni_low]),
            };
            steps.extend(overlay.create(nft)?);
            for (old_set, new_set) in SENDERS.into_iter().zip(Senders::of(overlay).sets()) {
                for Element { key, .. } in senders.iter().filter(|sender| sender.set.name == old_set.name) {
                    // The new key is the old key without port and VNI. An old key is either
                    // `port . vni . address` or `interface . port . vni`.
                    if let Some(sender) = key.strip_prefix(&port_vni[..]).or_else(|| key.strip_suffix(&port_vni[..])) {
                        steps.push(Step::AddElement(Element::new(new_set, Key::default().bytes(sender))));
                    }
                }
            }
            // Copy the old element's comment, which identifies the overlay's network, and its control plane if it has
            // one.
            steps.push(Step::AddElement(overlay.registration(comment)));
        }

        // Create the old chain if it is missing, so that its deletion cannot fail.
        steps.push(Step::EnsureChain(INET, OLD_CHAIN.into()));
        steps.push(Step::FlushChain(INET, OLD_CHAIN.into()));
        steps.push(Step::DeleteChain(INET, OLD_CHAIN.into()));
        steps.extend(SENDERS.into_iter().chain([&NETWORKS]).map(|set| Step::DeleteSet(INET, set.name.into())));
        Ok((Some(snapshot.generation), steps))
    })
}
