//! Decides whether a host gets the fast path.

use std::fmt;

use model::KernelError;
use netfilter::settings::{FAST_PATH, FILE, FirewallSettings};
use nf_tables::wire::Nft;

use crate::legacy::LegacyRules;
use crate::{firewalls, table};

/// The kind of host, which decides unless the setting `fastPath` does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostKind {
    /// A node has the fast path unless it has a firewall of its own.
    KubernetesNode,
    /// Any other host has no fast path.
    Other,
}

/// When the settings ask for the fast path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wish {
    Never,
    WithoutFirewall,
    Always,
}

impl Wish {
    pub(crate) fn read(host: HostKind) -> Result<Self, KernelError> {
        Ok(match (FirewallSettings::read()?.fast_path, host) {
            (Some(true), _) => Self::Always,
            (None, HostKind::KubernetesNode) => Self::WithoutFirewall,
            (Some(false), _) | (None, HostKind::Other) => Self::Never,
        })
    }
}

/// The reason why a host has no fast path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The settings do not ask for the fast path.
    NotWanted,
    /// The kernel is too old, or lacks a module.
    Kernel,
    /// The node has a firewall of its own. The string says where.
    Firewall(String),
    /// A rule matches an ipset. The string says where.
    Ipset(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotWanted => write!(f, "{FAST_PATH} is not true in {FILE}"),
            Self::Kernel => write!(f, "it needs Linux 5.18 with flowtables"),
            Self::Firewall(place) => write!(f, "it would hide packets from the node's firewall in {place}"),
            Self::Ipset(place) => write!(f, "{place} uses an ipset, whose changes the kernel does not report"),
        }
    }
}

/// Returns what other programs' rules have against the fast path. `wish` is not [`Wish::Never`].
pub(crate) fn find_obstacle(wish: Wish, nft: &mut Nft, legacy: &LegacyRules) -> Result<Option<Obstacle>, KernelError> {
    let mut chains = firewalls::list_in_nftables(nft)?;
    chains.extend(legacy.list_foreign_chains());
    if wish == Wish::WithoutFirewall {
        return Ok(chains.into_iter().next().map(|chain| Obstacle::Firewall(chain.place)));
    }
    Ok(chains.into_iter().find(|chain| chain.uses_ipset).map(|chain| Obstacle::Ipset(chain.place)))
}

/// Whether the host has the fast path at the moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The flowtable exists.
    On,
    /// Nothing speaks against the fast path. Either the firewall has just changed, or the daemon does not run.
    Waiting,
    /// The host does not get the fast path.
    Off(Obstacle),
}

/// Returns the state of the fast path in the calling thread's network namespace.
pub fn examine(host: HostKind) -> Result<State, KernelError> {
    let wish = Wish::read(host)?;
    if wish == Wish::Never {
        return Ok(State::Off(Obstacle::NotWanted));
    }
    let (mut nft, _) = Nft::open(&[])?;
    if table::exists(&mut nft)? {
        return Ok(State::On);
    }
    if !table::is_supported(&mut nft)? {
        return Ok(State::Off(Obstacle::Kernel));
    }
    Ok(find_obstacle(wish, &mut nft, &LegacyRules::read()?)?.map_or(State::Waiting, State::Off))
}
