//! An iptables rule, as cnm reads it from the output of `iptables-save`, or from the kernel by netlink.
//!
//! Only the options that cnm and the reference plugins use are parsed. The other options are kept as text.

mod text;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use model::{Family, Protocol};
use nf_tables::wire::Effect;

pub(crate) use text::{comment, comment_with_ellipsis, quote};

/// A rule, without the chain that it is in.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct Rule {
    /// The source address or subnet (`-s`).
    pub(crate) source: Option<Condition<IpNet>>,
    /// The destination address or subnet (`-d`).
    pub(crate) destination: Option<Condition<IpNet>>,
    /// The input interface (`-i`).
    pub(crate) in_interface: Option<Condition<String>>,
    /// The output interface (`-o`).
    pub(crate) out_interface: Option<Condition<String>>,
    /// The IP protocol number (`-p`), such as 6 for TCP.
    pub(crate) protocol: Option<u8>,
    /// The match extensions (`-m`), in the order in which the rule lists them.
    pub(crate) matches: Vec<Match>,
    /// What the rule does with a matching packet (`-j` or `-g`).
    pub(crate) target: Option<Target>,
}

/// A value that packets must have or, with `!`, must not have.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Condition<T> {
    pub(crate) is_negated: bool,
    pub(crate) value: T,
}

/// A match extension (`-m`).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Match {
    /// `-m comment --comment TEXT`
    Comment(String),
    /// `--dport` of the match `tcp`, `udp` or `sctp`, depending on the rule's protocol.
    DestinationPort(u16),
    /// `-m multiport --dports PORT,…`, with at most 15 ports
    DestinationPorts(Vec<u16>),
    /// `-m mark --mark VALUE/MASK`
    Mark(u32, u32),
    /// `-m mark ! --mark VALUE`
    OtherMark(u32),
    /// `-m ttl ! --ttl-eq 255` or `-m hl ! --hl-eq 255`
    NotMaxTtl(Family),
    /// `-m addrtype --dst-type LOCAL`
    LocalDestination,
    /// `-m iprange --dst-range FIRST-LAST`
    DestinationRange(Ipv4Addr, Ipv4Addr),
    /// `-m conntrack --ctstate RELATED,ESTABLISHED`
    Established,
    /// `-m conntrack --ctstate DNAT`
    Redirected,
    /// An option that cnm does not parse. Holds the text that `iptables-save` prints, like `-m limit --limit 3/min`. If
    /// the rule was read by netlink, holds only the name, like `limit`.
    Other(String),
}

/// The target of an iptables rule (`-j` or `-g`).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    Accept,
    Drop,
    Return,
    /// `-j CHAIN`
    Jump(String),
    /// `-g CHAIN`
    Goto(String),
    Masquerade,
    /// `-j SNAT --to-source ADDRESS`
    Snat(IpAddr),
    /// `-j DNAT --to-destination ADDRESS:PORT`
    Dnat(SocketAddr),
    /// `-j MARK --set-xmark VALUE/MASK`
    SetMark(u32, u32),
    /// A target that cnm does not parse, like `REJECT`. Holds the text that `iptables-save` prints, with the target's
    /// options. If the rule was read by netlink, holds only the target's name.
    Other(String),
}

/// The protocols that have ports, in the order in which the reference plugin `portmap` writes their rules.
pub(super) const PROTOCOLS: [Protocol; 3] = [Protocol::Sctp, Protocol::Tcp, Protocol::Udp];

impl Rule {
    pub(crate) fn jump(&self) -> Option<&str> {
        match &self.target {
            Some(Target::Jump(chain) | Target::Goto(chain)) => Some(chain),
            _ => None,
        }
    }

    /// Returns the text of the first comment.
    pub(crate) fn comment(&self) -> Option<&str> {
        self.matches
            .iter()
            .find_map(|rule_match| if let Match::Comment(text) = rule_match { Some(text.as_str()) } else { None })
    }

    /// Classifies the rule by what it does to packets. cnm uses the result to find a chain's catch-all drop rule.
    pub(crate) fn effect(&self) -> Effect {
        // Returns the name of an unparsed match or target. For example, the name is `limit` both for the text
        // `-m limit --limit 3/min` (from `iptables-save`) and for the text `limit` (from netlink).
        fn name(text: &str) -> &str {
            text.split(' ').find(|word| !word.starts_with('-')).unwrap_or_default()
        }
        let mut conditions = Self { target: None, ..self.without_comments() };
        let is_unconditional = conditions == Self::default();
        // Logging rules often have a rate limit (`-m limit`). Ignore that limit when deciding whether a rule logs all
        // packets.
        conditions.matches.retain(|rule_match| !matches!(rule_match, Match::Other(text) if name(text) == "limit"));
        let has_at_most_limit = conditions == Self::default();

        match &self.target {
            Some(Target::Accept) => Effect::Accept,
            // A rule without a target only counts packets, which is as harmless as logging them.
            None if has_at_most_limit => Effect::Log,
            Some(Target::Other(text)) if has_at_most_limit && matches!(name(text), "LOG" | "NFLOG") => Effect::Log,
            _ if !is_unconditional => Effect::Other,
            Some(Target::Drop) => Effect::RefuseAll,
            Some(Target::Other(text)) if name(text) == "REJECT" => Effect::RefuseAll,
            Some(Target::Jump(chain) | Target::Goto(chain)) => Effect::Jump(chain.clone()),
            _ => Effect::Other,
        }
    }

    pub(crate) fn without_comments(&self) -> Self {
        let matches = self.matches.iter().filter(|rule_match| !matches!(rule_match, Match::Comment(_)));
        Self { matches: matches.cloned().collect(), ..self.clone() }
    }
}

#[cfg(test)]
pub(crate) mod tests;
