//! Adds, deletes and lists policy routing rules (`ip rule`) through rtnetlink. The constants are from
//! `linux/fib_rules.h`.
//!
//! There are two kinds of rules:
//!
//! - A `RoutingRule` is in the host's network namespace. It matches the input interface and the destination.
//! - A `SourceRule` is in the sandbox. It matches one source address, as in `ip rule add from 10.1.2.3 lookup 100`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use model::{KernelError, Netns, RoutingRule, RuleAction, SourceRule};
use netlink::{Batch, Message, flags, read_ip, read_text, read_u32};
use nix::errno::Errno;
use nix::libc::{RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE, RTPROT_KERNEL};

use crate::rtnetlink::{AF_INET, AF_INET6, family, offset};
use crate::sockets::Sockets;

/// Length of `struct fib_rule_hdr`.
const HEADER: usize = 12;
const FRA_DST: u16 = 1;
const FRA_SRC: u16 = 2;
pub(crate) const FRA_IIFNAME: u16 = 3;
pub(crate) const FRA_PRIORITY: u16 = 6;
pub(crate) const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
pub(crate) const FRA_FWMASK: u16 = 16;
const FRA_PROTOCOL: u16 = 21;
const FRA_SPORT_RANGE: u16 = 23;
pub(crate) const FR_ACT_TO_TBL: u8 = 1;
const FR_ACT_PROHIBIT: u8 = 8;

/// Adds a rule. The kernel refuses it with `EEXIST` if an identical rule exists.
pub(crate) fn add(batch: &mut Batch, rule: &RoutingRule) {
    rule_message(batch, RTM_NEWRULE, flags::CREATE | flags::EXCL, rule);
}

pub(crate) fn delete(batch: &mut Batch, rule: &RoutingRule) {
    rule_message(batch, RTM_DELRULE, 0, rule);
}

fn rule_message(batch: &mut Batch, kind: u16, flags: u16, rule: &RoutingRule) {
    let mut header = [0; HEADER];
    header[offset::FAMILY] = family(rule.dst.addr());
    header[offset::DST_LEN] = rule.dst.prefix_len();
    header[offset::ACTION] = if matches!(rule.action, RuleAction::Prohibit) { FR_ACT_PROHIBIT } else { FR_ACT_TO_TBL };
    batch.message(kind, flags::ACK | flags, &header);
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
    match sockets.dump(Netns::Host, "list routing rules", |batch| batch.list(RTM_GETRULE, &[0; HEADER]), parse) {
        // The kernel was built without policy routing.
        Err(error) if error.errno == Errno::EOPNOTSUPP as i32 => Ok(Vec::new()),
        other => other,
    }
}

/// Parses an `RTM_NEWRULE` message that describes one of cnm's rules or one of the kernel's default rules.
///
/// A rule without the label `proto kernel` belongs to another program, and yields `None`.
pub(crate) fn parse(message: &Message<'_>) -> Option<RoutingRule> {
    let (header, attributes) = message.parts(RTM_NEWRULE, HEADER)?;
    let unspecified = match header[offset::FAMILY] {
        AF_INET => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        AF_INET6 => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        _ => return None,
    };
    if attributes.find(FRA_PROTOCOL)? != [RTPROT_KERNEL] {
        return None;
    }
    let action = match header[offset::ACTION] {
        FR_ACT_TO_TBL => {
            RuleAction::Lookup(attributes.find(FRA_TABLE).map_or(u32::from(header[offset::TABLE]), read_u32))
        }
        FR_ACT_PROHIBIT => RuleAction::Prohibit,
        _ => return None,
    };
    Some(RoutingRule {
        priority: attributes.find(FRA_PRIORITY).map_or(0, read_u32),
        iif: attributes.find(FRA_IIFNAME).map(read_text).unwrap_or_default(),
        dst: IpNet::new(attributes.find(FRA_DST).and_then(read_ip).unwrap_or(unspecified), header[offset::DST_LEN])
            .ok()?,
        action,
        network: attributes.find(FRA_FWMARK).map_or(0, read_u32),
    })
}

/// Adds a rule for packets from one address. The kernel chooses a priority that puts it before the rule for the table
/// `main`.
pub(crate) fn add_for_source(batch: &mut Batch, rule: &SourceRule) {
    source_message(batch, RTM_NEWRULE, flags::CREATE | flags::EXCL, rule);
    // Label the rule as `proto kernel`. Otherwise a systemd-networkd in the container deletes it as a foreign rule.
    batch.u8(FRA_PROTOCOL, RTPROT_KERNEL);
}

pub(crate) fn delete_for_source(batch: &mut Batch, rule: &SourceRule) {
    source_message(batch, RTM_DELRULE, 0, rule);
}

fn source_message(batch: &mut Batch, kind: u16, flags: u16, rule: &SourceRule) {
    let mut header = [0; HEADER];
    header[offset::FAMILY] = family(rule.source);
    header[offset::SRC_LEN] = IpNet::from(rule.source).prefix_len();
    header[offset::ACTION] = FR_ACT_TO_TBL;
    batch.message(kind, flags::ACK | flags, &header);
    batch.ip(FRA_SRC, rule.source);
    if let Some((first, last)) = rule.ports {
        batch.attribute(FRA_SPORT_RANGE, [first.to_ne_bytes(), last.to_ne_bytes()].as_flattened());
    }
    if rule.skipped_marks != 0 {
        batch.u32(FRA_FWMASK, rule.skipped_marks);
    }
    batch.u32(FRA_TABLE, rule.table);
}

/// Lists the sandbox's IPv4 and IPv6 rules of the form `from ADDRESS lookup TABLE`, whichever program has added them.
/// Omits rules that match a whole source subnet.
pub(crate) fn list_for_sources(sockets: &mut Sockets) -> Result<Vec<SourceRule>, KernelError> {
    let request = |batch: &mut Batch| batch.list(RTM_GETRULE, &[0; HEADER]);
    match sockets.dump(Netns::Sandbox, "list routing rules", request, parse_for_source) {
        // The kernel was built without policy routing.
        Err(error) if error.errno == Errno::EOPNOTSUPP as i32 => Ok(Vec::new()),
        other => other,
    }
}

fn parse_for_source(message: &Message<'_>) -> Option<SourceRule> {
    let (header, attributes) = message.parts(RTM_NEWRULE, HEADER)?;
    let source = attributes.find(FRA_SRC).and_then(read_ip)?;
    let table = attributes.find(FRA_TABLE).map_or(u32::from(header[offset::TABLE]), read_u32);
    let is_single =
        header[offset::SRC_LEN] == IpNet::from(source).prefix_len() && header[offset::ACTION] == FR_ACT_TO_TBL;
    let ports = attributes
        .find(FRA_SPORT_RANGE)
        .and_then(|range| Some((u16::from_ne_bytes(*range.first_chunk()?), u16::from_ne_bytes(*range.last_chunk()?))));
    // A mask without a mark matches the packets that have none of its bits.
    let mask = if attributes.find(FRA_FWMARK).is_none() { attributes.find(FRA_FWMASK) } else { None };
    is_single.then_some(SourceRule { source, ports, skipped_marks: mask.map_or(0, read_u32), table })
}
