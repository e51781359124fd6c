//! Selects how much of a container's networking CHECK compares and REPAIR restores.

use cni_protocol::{RECORDS_INTACT, Request};
use model::{Intent, Netns, Resource};

/// The part of a container's networking that CHECK examines, or that `cnm repair` restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The host and the sandbox.
    All,
    /// Only the objects on the host, and cnm's nftables tables in the container's network namespace.
    ///
    /// `cnm repair --watch` uses this scope so that it does not undo what a container has changed on purpose, such as
    /// the interfaces and routes for a VPN.
    Host,
    /// Only the link, its addresses and the published ports.
    ///
    /// This scope is for Nomad, which passes the current configuration even if it has changed since ADD. A full CHECK
    /// would then fail, and Nomad would kill the container.
    Essentials,
}

impl Scope {
    /// Removes the items that are outside of this scope from the list `resources`.
    pub(crate) fn retain_covered(self, resources: &mut Vec<Resource>) {
        resources.retain(|resource| match self {
            Self::All => true,
            Self::Host => !is_in_sandbox(resource),
            // Keep only the published ports. This scope also covers the link and its addresses, but CHECK verifies
            // those separately, against `prevResult`.
            Self::Essentials => matches!(resource, Resource::Firewall(Intent::Publish(_))),
        });
    }
}

/// The firewall rules that CHECK expects a container to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedRules {
    /// Only the rules that the reference plugins create, too. A runtime may replace a container whose CHECK fails, so
    /// the containers of those plugins must pass.
    OfReference,
    /// All rules that ADD creates. `cnm repair` asks for them, and so gives such containers the rules that they lack.
    All,
    /// Like `All`, but the caller has found the rules of the container's records.
    Unrecorded,
}

impl ExpectedRules {
    /// Returns the rules that the caller of CHECK asks for.
    #[must_use]
    pub fn of_request(request: &Request) -> Self {
        if !request.asks_for_all_problems() {
            Self::OfReference
        } else if request.conf().flag(RECORDS_INTACT) == Ok(true) {
            Self::Unrecorded
        } else {
            Self::All
        }
    }
}

/// Whether a resource counts as part of the container's network namespace, and so is skipped by [`Scope::Host`].
fn is_in_sandbox(resource: &Resource) -> bool {
    match resource {
        Resource::Address { netns, .. } | Resource::Up { netns, .. } | Resource::Route { netns, .. } => {
            *netns == Netns::Sandbox
        }
        Resource::Sysctl(sysctl) => sysctl.netns == Netns::Sandbox,
        Resource::ArpNotify { .. }
        | Resource::Ipv6 { .. }
        | Resource::Unreachable(_)
        | Resource::Tuning(_)
        | Resource::SourceRouting(_)
        | Resource::PolicyRule(_)
        | Resource::VrfPort(_)
        | Resource::OnlyLoopbackLink
        | Resource::OnlyLoopbackAddresses => true,
        Resource::IsolatedPort { .. }
        | Resource::Port { .. }
        | Resource::Vlans { .. }
        | Resource::BridgeEntries(_)
        | Resource::Firewall(_)
        | Resource::Shaping(_) => false,
        // These nftables tables are in the sandbox, but `Scope::Host` must restore them nevertheless. A container
        // deletes these tables only by accident, with `nft flush ruleset`.
        Resource::Dns(_) | Resource::IngressTarget(_) => false,
    }
}
