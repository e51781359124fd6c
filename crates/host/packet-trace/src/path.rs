//! The path of one packet through the traced network namespaces, as a list of hops.
//!
//! The tracer adds a chain at the beginning and at the end of each netfilter hook. These chains are the *checkpoints*,
//! and the kernel reports when the packet reaches one.

use crate::namespace::Namespace;
use crate::tracer::{Action, Checkpoint, HookPoint, Layer, MatchedRule, Position};

/// One step of a packet's path. It starts at a checkpoint, and includes the firewall rules that the packet has matched
/// on its way to the next checkpoint.
#[derive(Debug, Clone)]
pub(crate) struct Hop<'a> {
    pub(crate) namespace: &'a Namespace,
    pub(crate) checkpoint: Checkpoint,
    /// Whether the packet is encapsulated in VXLAN at this hop. If so, `checkpoint` has the outer packet's headers.
    pub(crate) is_tunnelled: bool,
    pub(crate) rules: Vec<MatchedRule>,
}

impl Hop<'_> {
    pub(crate) fn is_at(&self, layer: Layer, hook: HookPoint, position: Position) -> bool {
        self.checkpoint.layer == layer && self.checkpoint.hook == hook && self.checkpoint.position == position
    }

    /// Whether the packet has passed the input hook, so that a socket can get it.
    pub(crate) fn is_delivered(&self) -> bool {
        !self.is_tunnelled && self.is_at(Layer::Ip, HookPoint::Input, Position::Last)
    }

    /// Whether the packet has passed the postrouting hook, so that the output link gets it.
    pub(crate) fn is_leaving(&self) -> bool {
        self.checkpoint.hook == HookPoint::Postrouting && self.checkpoint.position == Position::Last
    }

    /// Returns the rule or policy that has dropped the packet after this checkpoint.
    pub(crate) fn dropping_rule(&self) -> Option<&MatchedRule> {
        self.rules.last().filter(|rule| rule.action == Action::Drop)
    }

    /// Whether the packet was dropped at this hop, by a firewall's rule or policy, or by the tracer itself. The tracer
    /// drops a test packet to keep it from reaching its destination.
    pub(crate) fn is_dropped(&self) -> bool {
        self.checkpoint.is_stopped || self.dropping_rule().is_some()
    }
}

/// Returns the hops at which the packet was routed rather than bridged.
///
/// A hop in an IP hook normally means that the packet is routed. But `br_netfilter` also passes bridged frames through
/// the IP hooks, and such hops must be left out. So the packet counts as bridged once it reaches the bridge's forward
/// hook. It counts as routed again when it enters the IP prerouting or output hook.
pub(crate) fn routed_hops<'a, 'n>(path: &'a [Hop<'n>]) -> Vec<&'a Hop<'n>> {
    let mut routed = Vec::new();
    let mut is_bridged = false;
    for hop in path {
        match (hop.checkpoint.layer, hop.checkpoint.hook) {
            (Layer::Bridge, HookPoint::Forward) => is_bridged = true,
            (Layer::Ip, HookPoint::Prerouting | HookPoint::Output) => is_bridged = false,
            _ => {}
        }
        if hop.checkpoint.layer == Layer::Ip && !is_bridged {
            routed.push(hop);
        }
    }
    routed
}
