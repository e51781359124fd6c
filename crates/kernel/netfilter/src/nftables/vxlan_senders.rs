//! Creates and deletes the nftables rules that accept an overlay's VXLAN packets only from allowed senders
//! ([`Intent::Vxlan`]).
//!
//! Each overlay has a chain that checks packets against the overlay's sets of *senders*. A sender is either a host's
//! address or an interface on which the packets may arrive.
//!
//! Each overlay also has one element in the set [`OVERLAYS`], called its *registration*. The comment of that element
//! holds the network's name and a hash of the senders. An overlay may have too many senders for ADD to look up each
//! one. So ADD hashes the configured senders, and assumes that the sets are complete if the comment has the same hash.
//!
//! The hosts may instead be discovered at run time by a control plane ([`VxlanSenders::Dynamic`]). ADD then creates the
//! chain, and `overlay-agent` adds the hosts later ([`set_hosts`]).

use std::collections::HashSet;
use std::net::IpAddr;

use itertools::Itertools;
use model::{ControlPlane, Intent, KernelError, OwnerTag, VxlanSenders};
use nf_tables::definition::{Chain, INET};
use nf_tables::wire::{Element, Key, MAX_STEPS, Nft, Reply, Request, Step, View};

use crate::nftables::elements::transact_in_parts;
use crate::nftables::required::RequiredObjects;
use crate::nftables::ruleset::{self, has_selected_owner, look_up};
use crate::nftables::vxlan::{BASE, DISPATCH_CHAIN, OVERLAYS, Overlay, Senders, control_plane_label};

/// The nftables set elements that one overlay needs in order to filter its VXLAN packets by sender.
struct RequiredOverlay {
    overlay: Overlay,
    /// The registration that the overlay should have.
    registration: Element,
    /// The set elements for the hosts and interfaces from which the overlay's VXLAN packets are accepted.
    senders: Vec<Element>,
}

impl RequiredOverlay {
    fn new(network: &str, overlay: Overlay, from: &VxlanSenders) -> Self {
        let Senders { devices, underlays6, .. } = Senders::of(overlay);
        let interface = |set, name: &String| Element::new(set, Key::default().ifname(name));
        let mut senders = match from {
            VxlanSenders::Device(device) => vec![interface(devices, device)],
            VxlanSenders::Hosts { hosts, device } => {
                let mut senders = Vec::new();
                if let Some(device) = device
                    && hosts.iter().any(IpAddr::is_ipv6)
                {
                    senders.push(interface(underlays6, device));
                }
                senders.extend(overlay.host_elements(hosts));
                senders
            }
            VxlanSenders::Dynamic { control_plane, devices: names } => {
                // The overlay's hosts are not known yet, so accept any VXLAN packet that arrives on one of the
                // interfaces in `names`. Once the hosts are known, `set_hosts` restricts the overlay to them.
                let senders = names.iter().flat_map(|name| [devices, underlays6].map(|set| interface(set, name)));
                let registration = overlay.registration(dynamic_comment(network, *control_plane));
                return Self { overlay, registration, senders: senders.collect() };
            }
        };

        // Sort the senders, so that their hash does not depend on their order in the configuration.
        senders.sort_by(|one, two| one.key.cmp(&two.key));
        senders.dedup();
        let comment = OwnerTag::shared_comment_with_hash(network, &senders.iter().join("\n"));
        Self { overlay, registration: overlay.registration(comment), senders }
    }

    fn of(network: &str, intents: &[Intent]) -> impl Iterator<Item = Self> {
        intents.iter().filter_map(move |intent| match intent {
            Intent::Vxlan { port, vni, from } => Some(Self::new(network, Overlay { port: *port, vni: *vni }, from)),
            _ => None,
        })
    }

    /// Returns the ruleset's generation, and the steps that create the overlay's missing chains, sets and elements.
    ///
    /// The last step adds the overlay's element to the set `vxlan_overlays`. So if a later call finds that element, it
    /// knows that all other steps were done.
    fn plan(&self, nft: &mut Nft) -> Result<(u32, Vec<Step>), KernelError> {
        let Self { overlay, registration, senders } = self;
        let chain = overlay.chain();
        let required = self.required();
        let mut snapshot = look_up(nft, &required, &[Request::Chain(INET, &chain.name)])?;
        let mut steps = snapshot.create_chains(nft)?;
        // The registration is the only element that was looked up, so `pop` returns it.
        let existing = snapshot.elements.pop().and_then(|(_, existing)| existing);
        // Detect missing rules without listing them. The chain's use count should include one jump.
        let use_count = snapshot.replies.first().and_then(Reply::chain).map_or(0, |chain| chain.use_count as usize);
        let has_all_rules = use_count > chain.rules.len();

        match &existing {
            Some(existing) if existing.comment == registration.comment && has_all_rules => {
                return Ok((snapshot.generation, steps));
            }
            Some(existing) if OwnerTag::read(&existing.comment) != OwnerTag::read(&registration.comment) => {
                return Err(overlay.conflict(existing));
            }
            Some(_) | None => {}
        }

        if !has_all_rules {
            steps.extend(overlay.create(nft)?);
        }
        steps.extend(replace_senders(&nft.elements(&Senders::of(*overlay).sets())?, senders));
        steps.extend(existing.map(Step::DeleteElement));
        steps.push(Step::AddElement(registration.clone()));
        Ok((snapshot.generation, steps))
    }

    fn required(&self) -> RequiredObjects {
        RequiredObjects { bases: vec![&BASE], elements: vec![self.registration.clone()], ..RequiredObjects::default() }
    }
}

/// Returns the nftables comment for an overlay's element in the set `vxlan_overlays`. Use it only for an overlay with a
/// control plane, such as `overlay-agent`.
///
/// Normally, the comment contains a hash of the overlay's hosts. But a control plane discovers the hosts at run time,
/// so ADD does not know them. The comment contains a hash of the control plane's name instead.
fn dynamic_comment(network: &str, control_plane: ControlPlane) -> String {
    OwnerTag::shared_comment_with_hash(network, control_plane_label(control_plane))
}

/// Returns the VNIs of the overlays whose hosts are discovered by an EVPN daemon instead of `overlay-agent`.
pub(crate) fn of_other_control_planes(nft: &mut Nft) -> Result<Vec<u32>, KernelError> {
    let evpn_hash = OwnerTag::short_hash(control_plane_label(ControlPlane::Evpn));
    let overlays = nft.elements(&[&OVERLAYS])?;
    let evpn_overlays = overlays.iter().filter(|overlay| OwnerTag::read_hash(&overlay.comment) == Some(&evpn_hash));
    Ok(evpn_overlays.filter_map(Overlay::from_registration).map(|overlay| overlay.vni).collect())
}

/// Creates the missing chains, sets and rules that filter the VXLAN packets of the overlays in `intents`. Also updates
/// each overlay's sets of allowed senders if the configured senders have changed.
pub(crate) fn install(nft: &mut Nft, network: &str, intents: &[Intent]) -> Result<(), KernelError> {
    // An overlay with many hosts needs several transactions.
    RequiredOverlay::of(network, intents).try_for_each(|wanted| transact_in_parts(nft, |nft| wanted.plan(nft)))
}

/// Whether the kernel has the registrations of the overlays in `intents`, with whichever senders.
pub(crate) fn is_registered(nft: &mut Nft, intents: &[Intent]) -> Result<bool, KernelError> {
    let registrations = Vec::from_iter(RequiredOverlay::of("", intents).map(|wanted| wanted.registration));
    Ok(nft.ask(&Vec::from_iter(registrations.iter().map(Request::Element)))?.replies.iter().all(Reply::exists))
}

/// Whether [`install`] would have to create or change any rule for the overlays in `intents`.
pub(crate) fn needs_install(nft: &mut Nft, network: &str, intents: &[Intent]) -> Result<bool, KernelError> {
    for wanted in RequiredOverlay::of(network, intents) {
        let (_, steps) = wanted.plan(nft)?;
        if !steps.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the steps that update an overlay's sets of allowed VXLAN senders from the elements `existing` to the
/// elements `senders`. The steps first add the missing elements, and then delete the stale ones.
fn replace_senders(existing: &[Element], senders: &[Element]) -> Vec<Step> {
    fn identity(element: &Element) -> (&str, &[u8]) {
        (element.set.name, &element.key)
    }
    let existing_keys: HashSet<_> = existing.iter().map(identity).collect();
    let wanted_keys: HashSet<_> = senders.iter().map(identity).collect();
    let missing = senders.iter().filter(|sender| !existing_keys.contains(&identity(sender)));
    let stale = existing.iter().filter(|sender| !wanted_keys.contains(&identity(sender)));
    missing.cloned().map(Step::AddElement).chain(stale.cloned().map(Step::DeleteElement)).collect()
}

/// Updates an overlay's sets, so that its VXLAN packets are accepted only from `hosts`. Does nothing unless the overlay
/// exists and a control plane discovers its hosts.
///
/// The caller needs no lock against a concurrent DEL. If DEL removes the overlay in the meantime, the kernel refuses
/// the update.
pub(crate) fn set_hosts(nft: &mut Nft, network: &str, overlay: Overlay, hosts: &[IpAddr]) -> Result<(), KernelError> {
    let dynamic_comments =
        [ControlPlane::OverlayAgent, ControlPlane::Evpn].map(|control_plane| dynamic_comment(network, control_plane));
    // A lookup uses only the key, so the element's comment can be empty.
    let lookup_key = overlay.registration(String::new());
    let Senders { hosts4, hosts6, devices, .. } = Senders::of(overlay);
    let senders = overlay.host_elements(hosts);

    let mut is_complete = false;
    while !is_complete {
        nft.transact(|nft| {
            let View { generation, replies } = nft.ask(&[Request::Element(&lookup_key)])?;
            let existing = replies.into_iter().find_map(Reply::element);
            let registration = existing.filter(|existing| dynamic_comments.contains(&existing.comment));
            let mut steps = Vec::new();
            if registration.is_some() {
                // ADD did not know the hosts yet, so it allowed any sender on the interfaces in the set `devices`. From
                // here on, only `hosts` may send. `senders` has no element for `devices`, so this call also empties
                // that set.
                steps = replace_senders(&nft.elements(&[hosts4, hosts6, devices])?, &senders);
            }

            is_complete = steps.len() <= MAX_STEPS;
            steps.truncate(MAX_STEPS);
            if let Some(registration) = registration
                && !steps.is_empty()
            {
                // Delete and re-add the overlay's element in `vxlan_overlays`. This changes nothing, but makes the
                // whole transaction fail if DEL has removed the overlay meanwhile.
                steps.extend([Step::DeleteElement(registration.clone()), Step::AddElement(registration)]);
            }
            Ok((Some(generation), steps))
        })?;
    }
    Ok(())
}

/// Compares the VXLAN filter rules that a network requires with the kernel's rules, and returns a message for each
/// difference.
pub(crate) fn compare(nft: &mut Nft, network: &str, intents: &[Intent]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for wanted in RequiredOverlay::of(network, intents) {
        let mut required = wanted.required();
        let is_dynamic =
            intents.iter().any(|intent| matches!(intent, Intent::Vxlan { from: VxlanSenders::Dynamic { .. }, .. }));
        // If a control plane discovers the hosts, the expected senders are unknown here and cannot be compared.
        if !is_dynamic {
            required.elements.extend(wanted.senders);
        }
        let Chain { table, name, rules, .. } = wanted.overlay.chain();
        differences.extend(ruleset::compare(nft, &required)?);
        differences.extend(ruleset::compare_rules(nft, table, &name, &rules)?);
        differences.extend(ruleset::compare_rules(nft, table, DISPATCH_CHAIN, &[wanted.overlay.jump()])?);
    }
    Ok(differences)
}

/// Deletes the chains and sets that filter a network's VXLAN packets.
pub(crate) fn delete(nft: &mut Nft, network: &str) -> Result<(), KernelError> {
    let is_network_tag = |tag: &OwnerTag| *tag == OwnerTag::shared(network);
    nft.transact(|nft| {
        let generation = nft.generation()?;
        let mut registrations = nft.elements(&[&OVERLAYS])?;
        registrations.retain(|registration| has_selected_owner(registration, &is_network_tag));
        let mut steps = Vec::new();
        for overlay in registrations.iter().filter_map(Overlay::from_registration) {
            let name = overlay.chain().name;
            let jumps = nft.rules(INET, DISPATCH_CHAIN)?.into_iter().filter(|rule| rule.target() == Some(&name));
            steps.extend(jumps.map(|rule| Step::DeleteRule(INET, rule.chain, rule.handle)));
            steps.push(Step::DeleteChain(INET, name));
            steps.extend(Senders::of(overlay).sets().map(|set| Step::DeleteSet(INET, set.name.into())));
        }
        steps.extend(registrations.into_iter().map(Step::DeleteElement));
        Ok((Some(generation), steps))
    })
}
