//! The overlays of 1d1cf5d, in which one chain looks up the hosts of all of them.
//!
//! The `overlay-agent` of that release goes on writing hosts to these sets until it is restarted. So they are replaced
//! when a later one starts, or by any plugin if no overlay needs the agent.

use model::{ControlPlane, KernelError, OwnerTag};

use crate::nftables::definition::{INET, set};
use crate::nftables::required::Required;
use crate::nftables::ruleset::{delete_elements, is_of, look_up};
use crate::nftables::vxlan::{self, Overlay, Senders};
use crate::wire::{Answer, DataType, Element, Key, Nft, Question, Set, Step};

const CHAIN: &str = "vxlan";

/// The overlays. In these sets, the VXLAN network identifier is in the first three bytes of the mark.
static NETWORKS: Set = set("vxlan_networks", &[DataType::Port, DataType::Mark]);
static HOSTS4: Set = set("vxlan_hosts4", &[DataType::Port, DataType::Mark, DataType::Ipv4]);
static HOSTS6: Set = set("vxlan_hosts6", &[DataType::Port, DataType::Mark, DataType::Ipv6]);
static DEVICES: Set = set("vxlan_devices", &[DataType::Ifname, DataType::Port, DataType::Mark]);
static UNDERLAYS6: Set = set("vxlan_underlays6", &[DataType::Ifname, DataType::Port, DataType::Mark]);

/// In the order of [`Senders::sets`].
const SENDERS: [&Set; 4] = [&HOSTS4, &HOSTS6, &DEVICES, &UNDERLAYS6];

/// Whether a network has an overlay of 1d1cf5d.
pub(crate) fn has(nft: &mut Nft, network: &str) -> Result<bool, KernelError> {
    Ok(nft.elements(&[&NETWORKS])?.iter().any(|overlay| is_of(overlay, &|tag| *tag == OwnerTag::shared(network))))
}

/// Deletes the overlays of a network. They come first, because `overlay-agent` adds hosts as long as they exist.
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

/// Replaces the overlays of 1d1cf5d. Only `overlay-agent` replaces those whose hosts it finds.
pub(crate) fn upgrade(nft: &mut Nft, caller: Caller) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let required = Required { bases: vec![&vxlan::BASE], ..Required::default() };
        let seen = look_up(nft, &required, &[Question::Chain(INET, CHAIN)])?;
        let overlays = nft.elements(&[&NETWORKS])?;
        let agent = OwnerTag::short_hash(vxlan::mark_of(ControlPlane::OverlayAgent));
        let needs_agent = overlays.iter().any(|overlay| OwnerTag::read_hash(&overlay.comment) == Some(&agent));
        let exists = seen.answers.iter().any(Answer::exists) || !overlays.is_empty();
        if !exists || (needs_agent && caller != Caller::OverlayAgent) {
            return Ok((None, Vec::new()));
        }

        let senders = nft.elements(&SENDERS)?;
        let mut steps = seen.create_chains(nft)?;
        for Element { key: place, comment, .. } in overlays {
            let [a, b, _, _, c, d, e, _] = place[..] else { continue };
            let overlay = Overlay { port: u16::from_be_bytes([a, b]), vni: u32::from_be_bytes([0, c, d, e]) };
            steps.extend(overlay.create(nft)?);
            for (old_set, new_set) in SENDERS.into_iter().zip(Senders::of(overlay).sets()) {
                for Element { key, .. } in senders.iter().filter(|sender| sender.set.name == old_set.name) {
                    // The place of the overlay is before a host, and behind an interface.
                    if let Some(sender) = key.strip_prefix(&place[..]).or_else(|| key.strip_suffix(&place[..])) {
                        steps.push(Step::AddElement(Element::new(new_set, Key::default().bytes(sender))));
                    }
                }
            }
            steps.push(Step::AddElement(overlay.registration(comment)));
        }

        steps.push(Step::EnsureChain(INET, CHAIN.into()));
        steps.push(Step::FlushChain(INET, CHAIN.into()));
        steps.push(Step::DeleteChain(INET, CHAIN.into()));
        steps.extend(SENDERS.into_iter().chain([&NETWORKS]).map(|set| Step::DeleteSet(INET, set.name.into())));
        Ok((Some(seen.generation), steps))
    })
}
