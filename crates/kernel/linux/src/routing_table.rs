//! Looks up where the kernel routes a packet, and describes the deciding route or rule in iproute2's syntax.
//!
//! `cnm status` and the packet trace use the descriptions to name the cause when packets are diverted or dropped, for
//! example by a VPN's route.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{Family, KernelError, Netns, Route};
use netlink::{Batch, Message, Refusal, read_text, read_u32};
use nix::libc::{
    EINVAL, EXDEV, RT_TABLE_LOCAL, RT_TABLE_MAIN, RTA_DST, RTA_IIF, RTA_MARK, RTA_PRIORITY, RTA_SRC, RTM_GETROUTE,
    RTM_GETRULE, RTM_NEWROUTE, RTM_NEWRULE, RTN_BLACKHOLE, RTN_PROHIBIT, RTN_UNREACHABLE,
};

use crate::route::{HEADER, NextHop, RTM_F_FIB_MATCH, next_hops};
use crate::rtnetlink::{CommonFields, family, offset};
use crate::rule::{FIB_RULE_INVERT, FR_ACT_TO_TBL, FRA_FWMARK, FRA_FWMASK, FRA_IIFNAME, FRA_PRIORITY};
use crate::sockets::Sockets;
use crate::sysctl;

/// Makes an IPv4 route lookup report the table of the route. Without this flag, the reply always says `main`.
const RTM_F_LOOKUP_TABLE: u32 = 0x1000;
/// Marks an entry of the kernel's route cache, as opposed to a configured route.
const RTM_F_CLONED: u32 = 0x200;
/// The selectors of a rule that are not parsed: `FRA_TUN_ID`, `FRA_OIFNAME`, `FRA_L3MDEV`, `FRA_UID_RANGE`,
/// `FRA_IP_PROTO`, `FRA_SPORT_RANGE`, `FRA_DPORT_RANGE`, `FRA_DSCP` and `FRA_FLOWLABEL`.
const OTHER_SELECTORS: [u16; 9] = [12, 17, 19, 20, 22, 23, 24, 25, 26];

/// A packet that the host sends or forwards.
#[derive(Debug, Clone, Copy)]
pub struct Packet<'a> {
    /// The packet's destination address.
    pub to: IpAddr,
    /// Where the packet comes from. `None` means that the host itself sends the packet and lets the kernel choose the
    /// source address.
    pub from: Option<Source<'a>>,
    /// The packet's firewall mark, or 0.
    pub mark: u32,
}

/// The source address of a packet, and the link on which the packet has arrived.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    /// The packet's source address.
    pub address: IpAddr,
    /// The index of the input link. `None` if the host itself sends the packet.
    link_index: Option<u32>,
    /// The name of the input link, as routing rules match it with `iif`.
    pub link_name: &'a str,
}

impl<'a> Source<'a> {
    /// Describes a packet that the host itself sends. Routing rules match such a packet as `iif lo`.
    #[must_use]
    pub const fn local(address: IpAddr) -> Self {
        Self { address, link_index: None, link_name: "lo" }
    }

    /// Describes a packet that has arrived on a link.
    #[must_use]
    pub const fn on_link(address: IpAddr, link_index: u32, link_name: &'a str) -> Self {
        Self { address, link_index: Some(link_index), link_name }
    }
}

impl Packet<'_> {
    /// Returns a packet that the host sends to the address `to`. The kernel chooses the source address.
    #[must_use]
    pub const fn to(to: IpAddr) -> Self {
        Self { to, from: None, mark: 0 }
    }
}

/// The route that the kernel chooses for a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChosenRoute {
    /// The link index of each of the route's next hops. Never empty.
    pub links: Vec<u32>,
    /// The route's destination.
    pub dst: IpNet,
    /// The gateway of the first next hop.
    pub gateway: Option<IpAddr>,
    table: u32,
    /// The route's type (`RTN_*`), such as `RTN_BLACKHOLE`.
    kind: u8,
}

impl ChosenRoute {
    /// Whether the route is in another table than `main` and `local`, which a policy routing rule has selected.
    #[must_use]
    pub fn is_by_rule(&self) -> bool {
        ![RT_TABLE_MAIN, RT_TABLE_LOCAL].map(u32::from).contains(&self.table)
    }
}

/// A policy routing rule, as `ip rule` lists it. Only some of the rule's selectors are parsed; ports, for example, are
/// not.
#[derive(Debug, PartialEq)]
struct Rule {
    priority: u32,
    src: IpNet,
    dst: IpNet,
    iif: Option<String>,
    mark: u32,
    mark_mask: u32,
    /// Whether the rule has a selector that is not parsed.
    has_other_selectors: bool,
    is_inverted: bool,
    /// What the rule does (`FR_ACT_*`): for example, look up `table`, or reject the packet.
    action: u8,
    table: u32,
}

/// Why the kernel routes a packet nowhere. It is formatted as the subject of a sentence.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[expect(missing_docs, reason = "the fields name a sysctl or a link")]
pub enum RoutingDrop {
    /// No table has a route.
    #[display("a missing route")]
    MissingRoute,
    /// The described route or policy rule rejects the packet.
    Rejection(String),
    /// The sysctl `rp_filter`.
    #[display("the sysctl {key}={value}")]
    ReversePath { key: String, value: String },
    /// The packet has an address that must not arrive at the link.
    #[display("the kernel's check for invalid (martian) addresses on {link}")]
    Martian { link: String },
    /// The sysctl `forwarding` is 0.
    #[display("the sysctl {key}=0")]
    Forwarding { key: String },
}

/// The routes and rules of the host.
#[derive(Debug)]
pub struct RoutingTable(Sockets);

impl RoutingTable {
    /// Opens a socket to read the routes and rules of the calling thread's network namespace.
    pub fn open() -> Result<Self, KernelError> {
        Sockets::open(None).map(Self)
    }

    /// Looks up the route for a packet, like `ip route get fibmatch`. `None` if the kernel drops the packet.
    pub fn route(&mut self, packet: Packet<'_>) -> Result<Option<ChosenRoute>, KernelError> {
        Ok(self.look_up(packet)?.ok().flatten())
    }

    /// Looks up the route for a packet. The inner error is the kernel's reason for dropping the packet.
    fn look_up(&mut self, packet: Packet<'_>) -> Result<Result<Option<ChosenRoute>, Refusal>, KernelError> {
        let Packet { to, from, mark } = packet;
        let length = IpNet::from(to).prefix_len();
        let mut header = [0; HEADER];
        header[offset::FAMILY] = family(to);
        header[offset::DST_LEN] = length;
        if from.is_some() {
            header[offset::SRC_LEN] = length;
        }
        let flags = if to.is_ipv4() { RTM_F_FIB_MATCH | RTM_F_LOOKUP_TABLE } else { RTM_F_FIB_MATCH };
        header[offset::FLAGS..].copy_from_slice(&flags.to_ne_bytes());

        let socket = self.0.socket(Netns::Host)?;
        let mut batch = socket.batch();
        batch.message(RTM_GETROUTE, 0, &header);
        batch.ip(RTA_DST, to);
        batch.nonzero_u32(RTA_MARK, mark);
        if let Some(source) = from {
            batch.ip(RTA_SRC, source.address);
            if let Some(link_index) = source.link_index {
                batch.u32(RTA_IIF, link_index);
            }
        }
        let reply = socket.ask(&batch, parse_route);
        reply.map_err(|error| KernelError::io(format!("look up the route to {to}"), &error))
    }

    /// Returns the routes of the main table, once for each next hop. `unreachable`, `prohibit` and `blackhole` routes
    /// have the link index 0.
    pub fn main_routes(&mut self) -> Result<Vec<Route>, KernelError> {
        let mut header = [0; HEADER];
        header[offset::TABLE] = RT_TABLE_MAIN;
        self.0.dump(Netns::Host, "list routes", |batch| batch.list(RTM_GETROUTE, &header), parse_main_route)
    }

    /// Formats a packet's route in the syntax of `ip route`, for an error or a warning. If the route is not in the
    /// table `main` or `local`, also names the policy rule that selects its table. `link` is the name of the output
    /// link.
    pub fn describe(&mut self, packet: Packet<'_>, route: &ChosenRoute, link: &str) -> Result<String, KernelError> {
        let via = route.gateway.map(|gateway| format!(" via {gateway}")).unwrap_or_default();
        let text = format!("{}{via} dev {link}", format_destination(route.dst));
        Ok(describe_route(&text, route.table, &self.rules_for(packet)?))
    }

    /// Finds out why the kernel drops a packet, after [`RoutingTable::route`] has returned `None` for it.
    pub fn explain_drop(&mut self, packet: Packet<'_>) -> Result<RoutingDrop, KernelError> {
        if let Some(refusal) = self.find_refusal(packet)? {
            return Ok(RoutingDrop::Rejection(refusal));
        }

        // No rule or route rejects the packet, so the cause may be one of the sysctls `rp_filter` and `forwarding`. The
        // code below reads their IPv4 versions, which affect only IPv4 packets that have arrived on a link.
        let link = match packet.from {
            Some(source) if source.address.is_ipv4() && source.link_index.is_some() => source.link_name,
            _ => return Ok(RoutingDrop::MissingRoute),
        };
        // The kernel returns `EXDEV` if rp_filter rejects the source address, and `EINVAL` for a martian address.
        let is_source_invalid = self.look_up(packet)?.is_err_and(|refusal| matches!(refusal.errno, EINVAL | EXDEV));
        if is_source_invalid {
            for link in [link, "all"] {
                let key = format!("net/ipv4/conf/{link}/rp_filter");
                if let Some(value) = sysctl::read(&mut self.0, Netns::Host, &key)?.filter(|value| value != "0") {
                    return Ok(RoutingDrop::ReversePath { key, value });
                }
            }
            return Ok(RoutingDrop::Martian { link: link.to_owned() });
        }
        let key = format!("net/ipv4/conf/{link}/forwarding");
        if sysctl::read(&mut self.0, Netns::Host, &key)?.is_some_and(|value| value == "0") {
            return Ok(RoutingDrop::Forwarding { key });
        }
        Ok(RoutingDrop::MissingRoute)
    }

    /// Describes the route or rule that rejects a packet.
    fn find_refusal(&mut self, packet: Packet<'_>) -> Result<Option<String>, KernelError> {
        let list = |batch: &mut Batch| batch.list(RTM_GETROUTE, &[0; HEADER]);
        let covering = |message: &Message<'_>| parse_route(message).filter(|route| route.dst.contains(&packet.to));
        let routes = self.0.dump(Netns::Host, "list routes", list, covering)?;

        let rules = self.rules_for(packet)?;
        for rule in &rules {
            // The rejecting rule actions (`FR_ACT_*`) have the same numbers as the route types (`RTN_*`).
            if let Some(action) = reject_type_name(rule.action) {
                return Ok(Some(format!("the rule {} ({action}) in the output of `ip rule`", rule.priority)));
            }
            let of_table = routes.iter().filter(|route| rule.action == FR_ACT_TO_TBL && route.table == rule.table);
            let Some(route) = of_table.max_by_key(|route| route.dst.prefix_len()) else { continue };
            if let Some(action) = reject_type_name(route.kind) {
                let text = format!("{action} {}", format_destination(route.dst));
                return Ok(Some(describe_route(&text, route.table, &rules)));
            }
        }
        Ok(None)
    }

    /// Returns the policy routing rules that may apply to a packet, in their order.
    fn rules_for(&mut self, packet: Packet<'_>) -> Result<Vec<Rule>, KernelError> {
        let list = |batch: &mut Batch| batch.list(RTM_GETRULE, &[0; HEADER]);
        let mut rules = self.0.dump(Netns::Host, "list routing rules", list, parse_rule)?;
        rules.retain(|rule| rule.may_apply_to(packet));
        Ok(rules)
    }
}

impl Rule {
    /// Whether the rule may apply to a packet. A selector that is not parsed may or may not match.
    fn may_apply_to(&self, Packet { to, from, mark }: Packet<'_>) -> bool {
        if Family::of(self.dst.addr()) != Family::of(to) {
            return false;
        }
        let link = from.map_or("lo", |source| source.link_name);
        let matches = self.dst.contains(&to)
            && from.map_or(self.src.prefix_len() == 0, |source| self.src.contains(&source.address))
            && (self.mark ^ mark) & self.mark_mask == 0
            && self.iif.as_ref().is_none_or(|iif| iif == link);
        if self.is_inverted { !matches || self.has_other_selectors } else { matches }
    }
}

/// Names a route in an error or a warning. Unless `table` is `main` or `local`, the result also names the table, and
/// the first of the `rules` that looks it up.
fn describe_route(text: &str, table: u32, rules: &[Rule]) -> String {
    if [RT_TABLE_MAIN, RT_TABLE_LOCAL].map(u32::from).contains(&table) {
        return format!("the route `{text}`");
    }
    let rule = rules.iter().find(|rule| rule.action == FR_ACT_TO_TBL && rule.table == table);
    let rule = rule.map(|rule| format!(" (rule {} of `ip rule`)", rule.priority)).unwrap_or_default();
    format!("the route `{text} table {table}`{rule}")
}

fn format_destination(net: IpNet) -> String {
    if net.prefix_len() == 0 { "default".into() } else { net.to_string() }
}

/// Returns iproute2's name for a route type that rejects packets; `None` for other types.
const fn reject_type_name(kind: u8) -> Option<&'static str> {
    match kind {
        RTN_BLACKHOLE => Some("blackhole"),
        RTN_UNREACHABLE => Some("unreachable"),
        RTN_PROHIBIT => Some("prohibit"),
        _ => None,
    }
}

fn parse_route(message: &Message<'_>) -> Option<ChosenRoute> {
    let (header, attributes) = message.parts(RTM_NEWROUTE, HEADER)?;
    let CommonFields { dst, table, .. } = CommonFields::parse(header, attributes)?;
    let hops = next_hops(header, attributes);
    let gateway = hops.first()?.gateway;
    let links = hops.iter().map(|hop| hop.link).collect();
    Some(ChosenRoute { links, dst, gateway, table, kind: header[offset::TYPE] })
}

fn parse_main_route(message: &Message<'_>) -> Vec<Route> {
    let Some((header, attributes)) = message.parts(RTM_NEWROUTE, HEADER) else { return Vec::new() };
    let Some(CommonFields { dst, table, .. }) = CommonFields::parse(header, attributes) else { return Vec::new() };
    // Skip cloned routes: they are entries of the kernel's cache of path MTUs, not configured routes.
    let is_cloned = read_u32(&header[offset::FLAGS..]) & RTM_F_CLONED != 0;
    if is_cloned || table != u32::from(RT_TABLE_MAIN) {
        return Vec::new();
    }

    let priority = attributes.find(RTA_PRIORITY).map_or(0, read_u32);
    let route = |hop: NextHop| {
        let link = if reject_type_name(header[offset::TYPE]).is_some() { 0 } else { hop.link };
        Route { link, priority, ..Route::new(dst, hop.gateway) }
    };
    next_hops(header, attributes).into_iter().map(route).collect()
}

fn parse_rule(message: &Message<'_>) -> Option<Rule> {
    let (header, attributes) = message.parts(RTM_NEWRULE, HEADER)?;
    let CommonFields { src, dst, table } = CommonFields::parse(header, attributes)?;
    Some(Rule {
        priority: attributes.find(FRA_PRIORITY).map_or(0, read_u32),
        src,
        dst,
        iif: attributes.find(FRA_IIFNAME).map(read_text),
        mark: attributes.find(FRA_FWMARK).map_or(0, read_u32),
        mark_mask: attributes.find(FRA_FWMASK).map_or(0, read_u32),
        has_other_selectors: header[offset::TOS] != 0
            || OTHER_SELECTORS.into_iter().any(|kind| attributes.find(kind).is_some()),
        is_inverted: read_u32(&header[offset::FLAGS..]) & FIB_RULE_INVERT != 0,
        action: header[offset::ACTION],
        table,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inverted_rule_does_not_apply_to_a_packet_that_its_selectors_match() {
        let rule = Rule {
            priority: 100,
            src: IpNet::default(),
            dst: IpNet::default(),
            iif: None,
            mark: 7,
            mark_mask: u32::MAX,
            has_other_selectors: false,
            is_inverted: true,
            action: RTN_PROHIBIT,
            table: 0,
        };
        let unmarked = Packet::to(IpAddr::from([192, 0, 2, 1]));
        let marked = Packet { mark: 7, ..unmarked };

        assert!(rule.may_apply_to(unmarked));
        assert!(!rule.may_apply_to(marked));
        assert!(Rule { has_other_selectors: true, ..rule }.may_apply_to(marked));
    }
}
