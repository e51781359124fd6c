//! The chains and sets that accept an overlay's VXLAN packets only from the overlay's hosts.
//!
//! VXLAN has no authentication, so without these rules anyone who reaches the UDP port could send frames into the
//! overlay. This module defines the rules, and `vxlan_senders` writes them to the kernel.
//!
//! In the prerouting hook, UDP packets pass through the chain `vxlan-overlays`. That chain has one rule for each
//! overlay, which matches the overlay's port and VNI and jumps to a chain like `vxlan-4789-42`. There, the packet's
//! sender is looked up in the overlay's sets.
//!
//! `vxlan-overlays` uses a rule per overlay instead of a single verdict map, because the map's key would have to
//! contain the VNI. nft(8) has no data type for that packet field, and nft versions before 1.0.6 crash on a look-up
//! with such a key.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use model::errno::EEXIST;
use model::{ControlPlane, Family, KernelError, Protocol};
use nf_tables::definition::{Chain, INET, set};
use nf_tables::wire::{DataType, Element, Hook, Key, Nft, Rule, Selector, Set, Step, Verdict};

use crate::nftables::definition::Base;

/// The list of this host's overlays, keyed by UDP port and VNI. Each element's comment names the overlay's network.
///
/// No rule uses this set. It is bookkeeping, from which cnm learns which network owns a port and VNI. nftables has no
/// data type for a VNI, so the key uses the type `Mark` as a plain 32-bit number.
pub(super) static OVERLAYS: Set = set("vxlan_overlays", &[DataType::Port, DataType::Mark]);

/// The chain that dispatches VXLAN packets by UDP port and VNI to per-overlay chains, such as `vxlan-4789-42`.
pub(crate) const DISPATCH_CHAIN: &str = "vxlan-overlays";

/// The objects that all overlays share: the set of overlays, the dispatch chain, and the base chain that sends UDP
/// packets to the dispatch chain.
pub(super) static BASE: Base = Base {
    table: INET,
    sets: &[&OVERLAYS],
    // This chain is created empty. `Overlay::create` adds its rules.
    empty_chains: &[DISPATCH_CHAIN],
    chains: || {
        let rule = Rule::default().l4proto(Protocol::Udp.number()).verdict(Verdict::Jump(DISPATCH_CHAIN.into()));
        vec![Chain::with_hook(
            "vxlan-prerouting",
            Hook::RAW,
            vec![rule.comment("check the sender of UDP packets that belong to an overlay (VXLAN)")],
        )]
    },
};

/// The fields of a VXLAN packet that identify its overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Overlay {
    /// UDP port.
    pub(crate) port: u16,
    /// VXLAN network identifier.
    pub(crate) vni: u32,
}

/// The sets with the allowed senders of one overlay.
#[derive(Debug)]
pub(super) struct Senders {
    /// The IPv4 addresses of the overlay's hosts.
    pub(super) hosts4: Set,
    /// The IPv6 addresses of the overlay's hosts.
    pub(super) hosts6: Set,
    /// The interfaces on which VXLAN packets are accepted from any source address. This is needed if the overlay's
    /// hosts are unknown: with multicast, or until the control plane has found them.
    pub(super) devices: Set,
    /// A set with the name of the underlay interface. If an IPv6 packet from an address in `hosts6` arrives on this
    /// interface, it is accepted without the costly reverse path check.
    pub(super) underlays6: Set,
}

impl Senders {
    /// Returns the definitions of an overlay's sets.
    ///
    /// The definitions must be `'static`, because the type [`Element`] holds a `&'static Set`. So the first call for an
    /// overlay allocates and leaks them, and later calls return the same definitions.
    pub(super) fn of(overlay: Overlay) -> &'static Self {
        static ALL: Mutex<BTreeMap<Overlay, &'static Senders>> = Mutex::new(BTreeMap::new());
        let new = || {
            let Overlay { port, vni } = overlay;
            let sender_set = |name, key| set(format!("vxlan_{port}_{vni}_{name}").leak(), key);
            &*Box::leak(Box::new(Self {
                hosts4: sender_set("hosts4", &[DataType::Ipv4]),
                hosts6: sender_set("hosts6", &[DataType::Ipv6]),
                devices: sender_set("devices", &[DataType::Ifname]),
                underlays6: sender_set("underlays6", &[DataType::Ifname]),
            }))
        };
        ALL.lock().unwrap_or_else(PoisonError::into_inner).entry(overlay).or_insert_with(new)
    }

    pub(super) const fn sets(&'static self) -> [&'static Set; 4] {
        [&self.hosts4, &self.hosts6, &self.devices, &self.underlays6]
    }
}

impl Overlay {
    pub(crate) fn parse(chain: &str) -> Option<Self> {
        let (port, vni) = chain.strip_prefix("vxlan-")?.split_once('-')?;
        Some(Self { port: port.parse().ok()?, vni: vni.parse().ok()? })
    }

    /// Returns the chain that checks the senders of this overlay's VXLAN packets.
    pub(super) fn chain(self) -> Chain {
        let Senders { hosts4, hosts6, devices, underlays6 } = Senders::of(self);
        let from_host = |family, set| Rule::default().family(family).lookup(&[Selector::saddr(family)], set);
        let accepted = [
            // Guard against forged source addresses with a reverse path check: the route back to the sender must use
            // the interface on which the packet has arrived.
            (
                from_host(Family::V4, hosts4).by_reverse_path(),
                "allow a known host of the overlay, if the route to it uses this interface",
            ),
            // Skip the reverse path check for IPv6 packets that arrive on the underlay interface. The kernel allocates
            // memory for each IPv6 route look-up, so the check would cost a tenth of the throughput.
            (
                from_host(Family::V6, hosts6).lookup(&[Selector::IIFNAME], underlays6),
                "allow a known host of the overlay on the underlay interface",
            ),
            (
                from_host(Family::V6, hosts6).by_reverse_path(),
                "allow a known host of the overlay, if the route to it uses this interface",
            ),
            (
                Rule::default().lookup(&[Selector::IIFNAME], devices),
                "allow any sender on an interface that the overlay trusts",
            ),
        ];

        let mut rules = accepted.map(|(rule, reason)| rule.verdict(Verdict::Return).comment(reason)).to_vec();
        // The remaining packets are not from an allowed sender. Drop them if they are addressed to this host, because
        // they would inject frames into the overlay.
        let to_this_host = Rule::default().daddr_local().verdict(Verdict::Drop);
        rules.push(
            to_this_host.comment("drop VXLAN packets of unknown senders, which would inject frames into the overlay"),
        );
        // Drop the VXLAN packets that this host would forward to the overlay's other hosts, for example from a
        // container. Masquerading would give them this host's address, which the other hosts trust.
        for (family, set) in [(Family::V4, hosts4), (Family::V6, hosts6)] {
            let to_host = Rule::default().family(family).lookup(&[Selector::daddr(family)], set);
            rules.push(
                to_host
                    .verdict(Verdict::Drop)
                    .comment("do not forward VXLAN packets to known hosts: masquerading would make them trusted"),
            );
        }
        Chain { table: INET, name: format!("vxlan-{}-{}", self.port, self.vni), hook: None, rules }
    }

    /// Returns the rule that matches this overlay's UDP port and VNI, and jumps to the overlay's chain.
    ///
    /// The packets of other overlays pass this rule, so it begins with the VNI, which the kernel compares inline.
    pub(crate) fn jump(self) -> Rule {
        // The match covers four bytes: the 24-bit VNI, and the reserved byte after it, which must be 0. A packet with a
        // non-zero reserved byte evades this rule, but that is harmless: the kernel's VXLAN driver drops it.
        let vni = Rule::default().is(Selector::VNI, (self.vni << 8).to_be_bytes());
        let rule = vni.port(Protocol::Udp, Selector::DPORT, self.port);
        rule.verdict(Verdict::Goto(self.chain().name)).comment(&format!("vni {}", self.vni))
    }

    /// Returns the steps that create this overlay's sets, its chain, and the jump to that chain. If the chain exists,
    /// its rules are replaced.
    pub(super) fn create(self, nft: &mut Nft) -> Result<Vec<Step>, KernelError> {
        let chain = self.chain();
        let mut steps: Vec<Step> = Senders::of(self).sets().map(Step::AddSet).into();
        steps.push(Step::EnsureChain(INET, chain.name.clone()));
        steps.extend(chain.replace_rules());
        if !nft.rules(INET, DISPATCH_CHAIN)?.iter().any(|rule| rule.target() == Some(&chain.name)) {
            steps.push(Step::AddRule(INET, DISPATCH_CHAIN.into(), self.jump()));
        }
        Ok(steps)
    }

    /// Returns the element that registers the overlay in [`OVERLAYS`].
    pub(super) fn registration(self, comment: String) -> Element {
        let key = Key::default().bytes(&self.port.to_be_bytes()).bytes(&self.vni.to_ne_bytes());
        Element { comment, ..Element::new(&OVERLAYS, key) }
    }

    /// Parses the UDP port and VNI from the key of an element of the set [`OVERLAYS`].
    pub(super) fn from_registration(registration: &Element) -> Option<Self> {
        // nftables pads the port's two bytes to four.
        let [port_high, port_low, _, _, vni @ ..] = &registration.key[..] else { return None };
        Some(Self { port: u16::from_be_bytes([*port_high, *port_low]), vni: u32::from_ne_bytes(vni.try_into().ok()?) })
    }

    /// Returns the elements that list `hosts` as allowed senders in this overlay's sets `hosts4` and `hosts6`.
    pub(super) fn host_elements(self, hosts: &[IpAddr]) -> Vec<Element> {
        let Senders { hosts4, hosts6, .. } = Senders::of(self);
        let element =
            |host: &IpAddr| Element::new(if host.is_ipv6() { hosts6 } else { hosts4 }, Key::default().address(*host));
        hosts.iter().map(element).collect()
    }

    /// Returns the error for a VNI and port that another network already uses.
    pub(super) fn conflict(self, existing: &Element) -> KernelError {
        let Self { port, vni } = self;
        let message = format!(
            "vni {vni} on this UDP port already belongs to {}; choose another vni on all hosts",
            existing.comment
        );
        KernelError::new(format!("accept VXLAN packets with vni {vni} at UDP port {port}"), EEXIST, message)
    }
}

/// Returns the string that identifies a control plane.
///
/// cnm stores a hash of this string in the nftables comment of the overlay's element in [`OVERLAYS`]. Other cnm
/// processes read the hash to find out whether `overlay-agent` manages the overlay.
pub(super) const fn control_plane_label(control_plane: ControlPlane) -> &'static str {
    match control_plane {
        ControlPlane::OverlayAgent => "overlay-agent",
        ControlPlane::Evpn => "other",
    }
}
