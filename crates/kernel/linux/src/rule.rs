//! Adds, deletes and lists policy routing rules (`ip rule`) through rtnetlink. The constants are from
//! `linux/fib_rules.h`.
//!
//! There are three kinds of rules:
//!
//! - A `RoutingRule` is in the host's network namespace. It matches the input interface and the destination.
//! - A `SourceRule` is in the sandbox. It matches one source address, as in `ip rule add from 10.1.2.3 lookup 100`.
//! - A `PolicyRule` is any other rule that selects a table.

use ipnet::IpNet;
use model::{Family, KernelError, Netns, PolicyRule, RoutingRule, RuleAction, SourceRule};
use netlink::{Batch, Message, flags, read_ip, read_text, read_u32};
use nix::errno::Errno;
use nix::libc::{RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE, RTPROT_KERNEL};

use crate::rtnetlink::{AF_INET, AF_INET6, CommonFields, family, offset, read_table};
use crate::sockets::Sockets;

/// Length of `struct fib_rule_hdr`.
const HEADER: usize = 12;
const FRA_DST: u16 = 1;
const FRA_SRC: u16 = 2;
pub(crate) const FRA_IIFNAME: u16 = 3;
pub(crate) const FRA_PRIORITY: u16 = 6;
pub(crate) const FRA_FWMARK: u16 = 10;
const FRA_SUPPRESS_PREFIXLEN: u16 = 14;
const FRA_TABLE: u16 = 15;
pub(crate) const FRA_FWMASK: u16 = 16;
const FRA_OIFNAME: u16 = 17;
const FRA_PROTOCOL: u16 = 21;
const FRA_SPORT_RANGE: u16 = 23;
pub(crate) const FR_ACT_TO_TBL: u8 = 1;
const FR_ACT_PROHIBIT: u8 = 8;
/// The flag of a rule with `not`, which applies to the packets that its selectors do not match.
pub(crate) const FIB_RULE_INVERT: u32 = 2;

/// What a message does with a rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Adds the rule. The kernel refuses it with `EEXIST` if an identical rule exists.
    Add,
    Delete,
}

impl Operation {
    fn begin(self, batch: &mut Batch, header: &[u8]) {
        match self {
            Self::Add => batch.message(RTM_NEWRULE, flags::ACK | flags::CREATE | flags::EXCL, header),
            Self::Delete => batch.message(RTM_DELRULE, flags::ACK, header),
        };
    }
}

/// Lists the IPv4 and IPv6 rules that `parse` accepts.
fn dump<T: PartialEq>(
    sockets: &mut Sockets,
    netns: Netns,
    parse: fn(&Message<'_>) -> Option<T>,
) -> Result<Vec<T>, KernelError> {
    match sockets.dump(netns, "list routing rules", |batch| batch.list(RTM_GETRULE, &[0; HEADER]), parse) {
        // The kernel was built without policy routing.
        Err(error) if error.errno == Errno::EOPNOTSUPP as i32 => Ok(Vec::new()),
        other => other,
    }
}

pub(crate) fn write(batch: &mut Batch, operation: Operation, rule: &RoutingRule) {
    let mut header = [0; HEADER];
    header[offset::FAMILY] = family(rule.dst.addr());
    header[offset::DST_LEN] = rule.dst.prefix_len();
    header[offset::ACTION] = if matches!(rule.action, RuleAction::Prohibit) { FR_ACT_PROHIBIT } else { FR_ACT_TO_TBL };
    operation.begin(batch, &header);
    if rule.dst.prefix_len() > 0 {
        batch.ip(FRA_DST, rule.dst.addr());
    }
    if !rule.iif.is_empty() {
        batch.text(FRA_IIFNAME, &rule.iif);
    }
    batch.u32(FRA_PRIORITY, rule.priority);
    if let RuleAction::Lookup(table) = rule.action {
        batch.u32(FRA_TABLE, table);
    }
    // Label the rule as `proto kernel`. Otherwise systemd-networkd deletes it as a foreign rule whenever it configures
    // a link (`ManageForeignRoutingPolicyRules=`).
    batch.u8(FRA_PROTOCOL, RTPROT_KERNEL);
    // Use the fwmark field to store which network the rule belongs to. With the mask 0, the field has no effect on
    // which packets match.
    batch.u32(FRA_FWMARK, rule.network);
    batch.u32(FRA_FWMASK, 0);
}

/// Returns the host's IPv4 and IPv6 routing rules that are labelled `proto kernel`. These include the kernel's default
/// rules, and the rules that cnm's plugins have added.
pub(crate) fn list(sockets: &mut Sockets) -> Result<Vec<RoutingRule>, KernelError> {
    dump(sockets, Netns::Host, parse)
}

/// Parses an `RTM_NEWRULE` message that describes one of cnm's rules or one of the kernel's default rules.
///
/// A rule without the label `proto kernel` belongs to another program, and yields `None`.
pub(crate) fn parse(message: &Message<'_>) -> Option<RoutingRule> {
    let (header, attributes) = message.parts(RTM_NEWRULE, HEADER)?;
    let CommonFields { dst, table, .. } = CommonFields::parse(header, attributes)?;
    if attributes.find(FRA_PROTOCOL)? != [RTPROT_KERNEL] {
        return None;
    }
    let action = match header[offset::ACTION] {
        FR_ACT_TO_TBL => RuleAction::Lookup(table),
        FR_ACT_PROHIBIT => RuleAction::Prohibit,
        _ => return None,
    };
    Some(RoutingRule {
        priority: attributes.find(FRA_PRIORITY).map_or(0, read_u32),
        iif: attributes.find(FRA_IIFNAME).map(read_text).unwrap_or_default(),
        dst,
        action,
        network: attributes.find(FRA_FWMARK).map_or(0, read_u32),
    })
}

/// Adds or deletes a rule for packets from one address. The kernel chooses a priority that puts a new rule before the
/// rule for the table `main`.
pub(crate) fn write_for_source(batch: &mut Batch, operation: Operation, rule: &SourceRule) {
    let mut header = [0; HEADER];
    header[offset::FAMILY] = family(rule.source);
    header[offset::SRC_LEN] = IpNet::from(rule.source).prefix_len();
    header[offset::ACTION] = FR_ACT_TO_TBL;
    operation.begin(batch, &header);
    batch.ip(FRA_SRC, rule.source);
    if let Some((first, last)) = rule.ports {
        batch.attribute(FRA_SPORT_RANGE, [first.to_ne_bytes(), last.to_ne_bytes()].as_flattened());
    }
    batch.nonzero_u32(FRA_FWMASK, rule.skipped_marks);
    batch.u32(FRA_TABLE, rule.table);
    if operation == Operation::Add {
        // Label the rule as `proto kernel`. Otherwise a systemd-networkd in the container deletes it as a foreign rule.
        batch.u8(FRA_PROTOCOL, RTPROT_KERNEL);
    }
}

/// Lists the sandbox's IPv4 and IPv6 rules of the form `from ADDRESS lookup TABLE`, whichever program has added them.
/// Omits rules that match a whole source subnet, or only a certain mark.
pub(crate) fn list_for_sources(sockets: &mut Sockets) -> Result<Vec<SourceRule>, KernelError> {
    dump(sockets, Netns::Sandbox, parse_for_source)
}

fn parse_for_source(message: &Message<'_>) -> Option<SourceRule> {
    let (header, attributes) = message.parts(RTM_NEWRULE, HEADER)?;
    let source = attributes.find(FRA_SRC).and_then(read_ip)?;
    let table = read_table(header, attributes);
    let is_single =
        header[offset::SRC_LEN] == IpNet::from(source).prefix_len() && header[offset::ACTION] == FR_ACT_TO_TBL;
    let ports = attributes
        .find(FRA_SPORT_RANGE)
        .and_then(|range| Some((u16::from_ne_bytes(*range.first_chunk()?), u16::from_ne_bytes(*range.last_chunk()?))));
    // A mask without a mark matches the packets that have none of its bits.
    let skipped_marks = attributes.find(FRA_FWMASK).map_or(0, read_u32);
    (is_single && attributes.find(FRA_FWMARK).is_none()).then_some(SourceRule { source, ports, skipped_marks, table })
}

pub(crate) fn write_policy(batch: &mut Batch, operation: Operation, rule: &PolicyRule) {
    let mut header = [0; HEADER];
    header[offset::FAMILY] = if rule.family.is_v6() { AF_INET6 } else { AF_INET };
    header[offset::SRC_LEN] = rule.source.map_or(0, |source| source.prefix_len());
    header[offset::DST_LEN] = rule.destination.map_or(0, |destination| destination.prefix_len());
    header[offset::ACTION] = FR_ACT_TO_TBL;
    operation.begin(batch, &header);
    for (attribute, subnet) in [(FRA_SRC, rule.source), (FRA_DST, rule.destination)] {
        if let Some(subnet) = subnet {
            batch.ip(attribute, subnet.addr());
        }
    }
    if !rule.oif.is_empty() {
        batch.text(FRA_OIFNAME, &rule.oif);
    }
    batch.nonzero_u32(FRA_PRIORITY, rule.priority);
    batch.nonzero_u32(FRA_FWMARK, rule.mark);
    batch.u32(FRA_TABLE, rule.table);
    batch.u8(FRA_PROTOCOL, rule.protocol);
}

/// Lists the IPv4 and IPv6 rules that select a table, whichever program has added them.
pub(crate) fn list_policies(sockets: &mut Sockets, netns: Netns) -> Result<Vec<PolicyRule>, KernelError> {
    dump(sockets, netns, parse_policy)
}

fn parse_policy(message: &Message<'_>) -> Option<PolicyRule> {
    let (header, mut attributes) = message.parts(RTM_NEWRULE, HEADER)?;
    let family = match (header[offset::FAMILY], header[offset::ACTION]) {
        (AF_INET, FR_ACT_TO_TBL) => Family::V4,
        (AF_INET6, FR_ACT_TO_TBL) => Family::V6,
        _ => return None,
    };
    let subnet = |attribute, length| IpNet::new(attributes.find(attribute).and_then(read_ip)?, header[length]).ok();
    let mut rule = PolicyRule {
        family,
        priority: attributes.find(FRA_PRIORITY).map_or(0, read_u32),
        source: subnet(FRA_SRC, offset::SRC_LEN),
        destination: subnet(FRA_DST, offset::DST_LEN),
        oif: attributes.find(FRA_OIFNAME).map(read_text).unwrap_or_default(),
        mark: attributes.find(FRA_FWMARK).map_or(0, read_u32),
        has_other_selectors: header[offset::TOS] != 0 || read_u32(&header[offset::FLAGS..]) & FIB_RULE_INVERT != 0,
        table: read_table(header, attributes),
        protocol: attributes.find(FRA_PROTOCOL).and_then(<[u8]>::first).copied().unwrap_or(0),
    };
    rule.has_other_selectors |= attributes.any(|(attribute, value)| match attribute {
        FRA_SRC | FRA_DST | FRA_PRIORITY | FRA_OIFNAME | FRA_FWMARK | FRA_TABLE | FRA_PROTOCOL => false,
        // All bits are set if the mask covers the whole mark, and if no prefix is suppressed.
        FRA_FWMASK | FRA_SUPPRESS_PREFIXLEN => read_u32(value) != u32::MAX,
        _ => true,
    });
    Some(rule)
}
