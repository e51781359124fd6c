//! Upgrades the rules that accept an overlay's VXLAN packets only from its hosts.
//!
//! In cnm 0.1.0-beta, all overlays share one chain and the same sets of hosts. The upgrade gives each overlay its own
//! chain and sets.
//!
//! That release's `overlay-agent` writes to the shared sets until it is restarted. So a newer agent replaces them when
//! it starts. A plugin replaces them only if no overlay uses the agent.

use model::{ControlPlane, KernelError, OwnerTag};

use crate::nftables::definition::{INET, set};
use crate::nftables::required::Required;
use crate::nftables::ruleset::{delete_elements, is_of, look_up};
use crate::nftables::vxlan::{self, Overlay, Senders};
use crate::wire::{DataType, Element, Key, Nft, Reply, Request, Set, Step};

const CHAIN: &str = "vxlan";

/// The set in which 0.1.0-beta lists its overlays by UDP port and VNI. In this set and the following sets, the VNI
/// fills the first three bytes of the field with the type `mark`.
static NETWORKS: Set = set("vxlan_networks", &[DataType::Port, DataType::Mark]);
static HOSTS4: Set = set("vxlan_hosts4", &[DataType::Port, DataType::Mark, DataType::Ipv4]);
static HOSTS6: Set = set("vxlan_hosts6", &[DataType::Port, DataType::Mark, DataType::Ipv6]);
static DEVICES: Set = set("vxlan_devices", &[DataType::Ifname, DataType::Port, DataType::Mark]);
static UNDERLAYS6: Set = set("vxlan_underlays6", &[DataType::Ifname, DataType::Port, DataType::Mark]);

/// The old sets of senders, in the order of [`Senders::sets`].
const SENDERS: [&Set; 4] = [&HOSTS4, &HOSTS6, &DEVICES, &UNDERLAYS6];

/// Whether a network's VXLAN packets are still filtered by the rules of cnm 0.1.0-beta.
pub(crate) fn has(nft: &mut Nft, network: &str) -> Result<bool, KernelError> {
    Ok(nft.elements(&[&NETWORKS])?.iter().any(|overlay| is_of(overlay, &|tag| *tag == OwnerTag::shared(network))))
}

/// Deletes a network's elements from the VXLAN sets of 0.1.0-beta.
///
/// The overlays are deleted before their allowed senders, because `overlay-agent` could add senders again as long as
/// the overlay is listed.
pub(crate) fn delete(nft: &mut Nft, network: &str) -> Result<(), KernelError> {
    let shared = OwnerTag::shared(network);
    delete_elements(nft, &[&NETWORKS], &|tag| *tag == shared)?;
    delete_elements(nft, &SENDERS, &|tag| *tag == shared)
}

/// The process that upgrades the overlays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A starting `overlay-agent`, which proves that the old agent has stopped.
    OverlayAgent,
    /// Any other caller. The old agent may still be running.
    Other,
}

/// Replaces the VXLAN rules of 0.1.0-beta. If an overlay gets its hosts from `overlay-agent`, only the agent may do so.
pub(crate) fn upgrade(nft: &mut Nft, caller: Caller) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let required = Required { bases: vec![&vxlan::BASE], ..Required::default() };
        let snapshot = look_up(nft, &required, &[Request::Chain(INET, CHAIN)])?;
        let overlays = nft.elements(&[&NETWORKS])?;
        // The comment of an overlay's element contains a hash of its control plane's name.
        let agent = OwnerTag::short_hash(vxlan::mark_of(ControlPlane::OverlayAgent));
        let needs_agent = overlays.iter().any(|overlay| OwnerTag::read_hash(&overlay.comment) == Some(&agent));
        let exists = snapshot.replies.iter().any(Reply::exists) || !overlays.is_empty();
        if !exists || (needs_agent && caller != Caller::OverlayAgent) {
            return Ok((None, Vec::new()));
        }

        let senders = nft.elements(&SENDERS)?;
        let mut steps = snapshot.create_chains(nft)?;
        for Element { key: place, comment, .. } in overlays {
            let [a, b, _, _, c, d, e, _] = place[..] else { continue };
            let overlay = Overlay { port: u16::from_be_bytes([a, b]), vni: u32::from_be_bytes([0, c, d, e]) };
            steps.extend(overlay.create(nft)?);
            for (old_set, new_set) in SENDERS.into_iter().zip(Senders::of(overlay).sets()) {
                for Element { key, .. } in senders.iter().filter(|sender| sender.set.name == old_set.name) {
                    // In the old keys, port and VNI come before a host's address, but after an interface name.
                    if let Some(sender) = key.strip_prefix(&place[..]).or_else(|| key.strip_suffix(&place[..])) {
                        steps.push(Step::AddElement(Element::new(new_set, Key::default().bytes(sender))));
                    }
                }
            }
            steps.push(Step::AddElement(overlay.registration(comment)));
        }

        // Create the old chain if it is missing, so that its deletion cannot fail.
        steps.push(Step::EnsureChain(INET, CHAIN.into()));
        steps.push(Step::FlushChain(INET, CHAIN.into()));
        steps.push(Step::DeleteChain(INET, CHAIN.into()));
        steps.extend(SENDERS.into_iter().chain([&NETWORKS]).map(|set| Step::DeleteSet(INET, set.name.into())));
        Ok((Some(snapshot.generation), steps))
    })
}
