//! Classifies the rules of other programs.

use model::Family;

/// What a rule does to packets, in just enough detail to find its chain's catch-all drop rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// The rule accepts packets. It makes no difference whether cnm's accept rules come before or after such a rule.
    Accept,
    /// The rule drops or rejects every packet.
    RefuseAll,
    /// The rule rejects every IPv4 packet: `reject with icmp type …` in an `inet` table.
    RejectIpv4,
    /// The rule rejects every packet of one protocol: `reject with icmpv6 type …`, `reject with tcp reset`.
    RejectSome,
    /// The rule only logs or counts, and has no condition except a rate limit.
    Log,
    /// The rule passes every packet to the named chain.
    Jump(String),
    /// Any other rule, for example one that drops only certain packets, or one that changes packets.
    Other,
}

impl Effect {
    /// Whether the rule drops or rejects every packet of this family.
    pub fn refuses_all(&self, family: Family) -> bool {
        *self == Self::RefuseAll || (*self == Self::RejectIpv4 && family == Family::V4)
    }

    /// Whether the rule only logs, or rejects all packets of one protocol.
    pub const fn may_be_default(&self) -> bool {
        matches!(self, Self::RejectIpv4 | Self::RejectSome | Self::Log)
    }
}
