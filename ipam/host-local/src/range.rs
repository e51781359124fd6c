//! Validates the address ranges in `host-local`'s configuration, and defines the order in which their addresses are
//! assigned.

use std::net::IpAddr;

use ipnet::IpNet;
use itertools::Itertools;

use crate::address::Address;

/// A range as it is written in the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RangeConf {
    pub(crate) subnet: IpNet,
    pub(crate) start: Option<IpAddr>,
    pub(crate) end: Option<IpAddr>,
    pub(crate) gateway: Option<IpAddr>,
}

/// A validated range: the part of a subnet from `rangeStart` to `rangeEnd`, with defaults filled in.
///
/// In the subnet 10.1.0.0/24, for example, `start` and `gateway` default to 10.1.0.1, and `end` to 10.1.0.254.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{start}-{end}")]
pub(crate) struct Range {
    pub(crate) subnet: IpNet,
    /// The first address of the range.
    pub(crate) start: Address,
    /// The last address of the range, inclusive.
    pub(crate) end: Address,
    /// The gateway's address, which is never assigned to a container.
    pub(crate) gateway: Address,
}

impl Range {
    /// Checks a range. The errors have the reference plugin's texts.
    pub(crate) fn new(conf: &RangeConf) -> Result<Self, String> {
        let subnet = conf.subnet;
        if subnet.prefix_len() > subnet.max_prefix_len() - 2 {
            return Err(format!("Network {subnet} too small to allocate from"));
        }
        let network = Address::from(subnet.network());
        if subnet.addr() != subnet.network() {
            return Err(format!(
                "Network has host bits set. For a subnet mask of length {} the network address is {network}",
                subnet.prefix_len()
            ));
        }

        // By default, a range covers the subnet except for its network address and, in IPv4, its broadcast address.
        let last = Address::from(subnet.broadcast());
        let first = Address(network.0 + 1);
        let last = if subnet.addr().is_ipv4() { Address(last.0 - 1) } else { last };
        let start = conf.start.map(Address::from);
        let end = conf.end.map(Address::from);
        let is_inside = |address: Address| subnet.contains(&IpAddr::from(address));
        // If `rangeStart` is greater than the range's end, the reference plugin reports "not in network". Keep that
        // misleading text, and append the real cause.
        let after_end = |start: Address, end: Address| {
            format!("RangeStart {start} not in network {subnet}: the range starts after its end, {end}")
        };
        if let Some(start) = start {
            if !is_inside(start) {
                return Err(format!("RangeStart {start} not in network {subnet}"));
            }
            if let Some(end) = end.filter(|end| start > *end) {
                return Err(after_end(start, end));
            }
        }
        let start = start.unwrap_or(first);
        if let Some(end) = end
            && (!is_inside(end) || end < start)
        {
            return Err(format!("RangeEnd {end} not in network {subnet}"));
        }

        let gateway = conf.gateway.map_or(first, Address::from);
        if gateway.is_v4() != start.is_v4() {
            return Err(format!("gateway {gateway} and subnet {subnet} must both be IPv4, or both IPv6"));
        }
        let end = end.unwrap_or(last);
        if start > end {
            return Err(after_end(start, end));
        }

        // Refuse an IPv6 range that contains IPv4-mapped addresses (RFC 4291, section 2.5.5.2). The reference plugin
        // accepts such a range, and wrongly returns IPv4 addresses with the IPv6 subnet's prefix length.
        if matches!(subnet, IpNet::V6(_)) && Address::any_v4(start, end) {
            return Err(format!(
                "the addresses of {subnet} from {start} to {end} overlap ::ffff:0:0/96, which is reserved for \
                 IPv4-mapped addresses; exclude that block with rangeStart and rangeEnd, or use another subnet"
            ));
        }
        Ok(Self { subnet, start, end, gateway })
    }

    pub(crate) fn contains(&self, address: Address) -> bool {
        (self.start..=self.end).contains(&address)
    }

    /// Returns the special purpose that keeps `address` from being assigned: "gateway", "network address" or "broadcast
    /// address". Returns `None` for an ordinary address.
    ///
    /// The network and broadcast addresses count as ordinary if the configured range includes them.
    pub(crate) fn purpose(&self, address: Address) -> Option<&'static str> {
        match IpAddr::from(address) {
            _ if address == self.gateway => Some("gateway"),
            _ if self.contains(address) => None,
            ip if ip == self.subnet.network() => Some("network address"),
            ip if ip.is_ipv4() && ip == self.subnet.broadcast() => Some("broadcast address"),
            _ => None,
        }
    }
}

/// A *range set*: one entry of `ipam.ranges`, with ranges of one address family. Each attachment gets one address from
/// the set. There is at least one range.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{}", _0.iter().format(","))]
pub(crate) struct RangeSet(Vec<Range>);

impl RangeSet {
    /// Checks the ranges of a set. The errors have the reference plugin's texts.
    pub(crate) fn new(confs: &[RangeConf]) -> Result<Self, String> {
        let mut ranges: Vec<Range> = Vec::with_capacity(confs.len());
        for conf in confs {
            let range = Range::new(conf)?;
            if ranges.first().is_some_and(|first| first.start.is_v4() != range.start.is_v4()) {
                return Err("mixed address families".into());
            }
            ranges.push(range);
        }
        if ranges.is_empty() {
            return Err("empty range set".into());
        }
        if let Some((one, other)) = overlap(ranges.iter().enumerate()) {
            return Err(format!("subnets {} and {} overlap", ranges[one], ranges[other]));
        }
        Ok(Self(ranges))
    }

    /// Returns the set without `address`, by splitting the range that contains it. Returns `None` if no address is
    /// left.
    pub(crate) fn without(&self, address: Address) -> Option<Self> {
        let mut ranges = Vec::with_capacity(self.0.len() + 1);
        for range in &self.0 {
            if range.contains(address) {
                if range.start < address {
                    ranges.push(Range { end: Address(address.0 - 1), ..*range });
                }
                if address < range.end {
                    ranges.push(Range { start: Address(address.0 + 1), ..*range });
                }
            } else {
                ranges.push(*range);
            }
        }
        (!ranges.is_empty()).then_some(Self(ranges))
    }

    /// Returns the subnets of the set's ranges as a comma-separated string.
    pub(crate) fn subnets(&self) -> String {
        self.0.iter().map(|range| range.subnet).dedup().join(", ")
    }

    /// Returns the range that contains `address`. Returns `None` if there is no such range, or if `address` is the
    /// range's gateway.
    pub(crate) fn assignable_range(&self, address: Address) -> Option<Range> {
        self.0.iter().find(|range| range.contains(address) && range.gateway != address).copied()
    }

    pub(crate) fn is_v4(&self) -> bool {
        self.0.first().is_some_and(|range| range.start.is_v4())
    }

    /// Returns the intervals to search for a free address, in the reference plugin's round-robin order. `last` is the
    /// most recently reserved address.
    ///
    /// The search begins after `last`, continues through the other ranges, wraps around, and ends at `last`. For
    /// example, if the only range is .2 to .9 and `last` is .5, the intervals are .6 to .9, and then .2 to .5. If no
    /// range contains `last`, the search begins with the first range.
    pub(crate) fn search_order(&self, last: Option<Address>) -> Vec<RangePart> {
        let place = last.and_then(|last| self.0.iter().position(|range| range.contains(last)).map(|at| (at, last)));
        let whole = |range: &Range| RangePart { range: *range, from: range.start, to: range.end };
        let Some((at, last)) = place else { return self.0.iter().map(whole).collect() };
        let range = self.0[at];
        let mut parts = Vec::with_capacity(self.0.len() + 1);
        if last < range.end {
            parts.push(RangePart { range, from: Address(last.0 + 1), to: range.end });
        }
        parts.extend(self.0[at + 1..].iter().chain(&self.0[..at]).map(whole));
        parts.push(RangePart { range, from: range.start, to: last });
        parts
    }
}

/// Returns the range that contains `address`, and the index of its set. Falls back to a range whose subnet contains the
/// address: as in Docker, a requested address may be outside of `rangeStart` to `rangeEnd`.
pub(crate) fn find(sets: &[RangeSet], address: Address) -> Option<(usize, &Range)> {
    let ranges = || sets.iter().enumerate().flat_map(|(index, set)| set.0.iter().map(move |range| (index, range)));
    let is_in_subnet = |range: &Range| range.subnet.contains(&IpAddr::from(address));
    ranges().find(|(_, range)| range.contains(address)).or_else(|| ranges().find(|(_, range)| is_in_subnet(range)))
}

/// Returns the indexes of two range sets that overlap, if there are any.
pub(crate) fn overlapping(sets: &[RangeSet]) -> Option<(usize, usize)> {
    overlap(sets.iter().enumerate().flat_map(|(index, set)| set.0.iter().map(move |range| (index, range))))
}

/// Returns the indexes of two ranges that overlap, the smaller index first. Sorting keeps this fast for thousands of
/// ranges.
fn overlap<'a>(ranges: impl Iterator<Item = (usize, &'a Range)>) -> Option<(usize, usize)> {
    let mut neighbours = ranges.sorted_by_key(|(_, range)| range.start).tuple_windows();
    let ((one, _), (other, _)) = neighbours.find(|((_, lower), (_, upper))| upper.start <= lower.end)?;
    Some((one.min(other), one.max(other)))
}

/// A part of a range to search for a free address. Both bounds, `from` and `to`, are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RangePart {
    pub(crate) range: Range,
    pub(crate) from: Address,
    pub(crate) to: Address,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn conf(subnet: &str, start: &str, end: &str, gateway: &str) -> RangeConf {
        let ip = |text: &str| (!text.is_empty()).then(|| text.parse().expect("works"));
        RangeConf { subnet: subnet.parse().expect("works"), start: ip(start), end: ip(end), gateway: ip(gateway) }
    }

    #[test]
    fn defaults_match_the_reference_plugin() {
        for (subnet, text, gateway) in [
            ("10.1.2.0/24", "10.1.2.1-10.1.2.254", "10.1.2.1"),
            ("10.1.2.0/30", "10.1.2.1-10.1.2.2", "10.1.2.1"),
            ("10.0.0.0/8", "10.0.0.1-10.255.255.254", "10.0.0.1"),
            ("0.0.0.0/0", "0.0.0.1-255.255.255.254", "0.0.0.1"),
            ("fd00::/64", "fd00::1-fd00::ffff:ffff:ffff:ffff", "fd00::1"),
            ("1100:200::/24", "1100:200::1-1100:2ff:ffff:ffff:ffff:ffff:ffff:ffff", "1100:200::1"),
            ("8000::/1", "8000::1-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff", "8000::1"),
            ("::/81", "::1-::7fff:ffff:ffff", "::1"),
            ("fd00::/126", "fd00::1-fd00::3", "fd00::1"),
        ] {
            let range = Range::new(&conf(subnet, "", "", "")).expect("works");
            assert_eq!(range.to_string(), text);
            assert_eq!(range.gateway.to_string(), gateway);
        }
    }

    #[test]
    fn errors_have_the_texts_of_the_reference_plugin() {
        for (range, text) in [
            (conf("10.1.2.0/31", "", "", ""), "Network 10.1.2.0/31 too small to allocate from"),
            (conf("fd00::/127", "", "", ""), "Network fd00::/127 too small to allocate from"),
            (
                conf("10.1.2.5/24", "", "", ""),
                "Network has host bits set. For a subnet mask of length 24 the network address is 10.1.2.0",
            ),
            (conf("10.1.2.0/24", "10.1.3.1", "", ""), "RangeStart 10.1.3.1 not in network 10.1.2.0/24"),
            (conf("10.1.2.0/24", "", "10.1.3.1", ""), "RangeEnd 10.1.3.1 not in network 10.1.2.0/24"),
            (
                conf("10.1.2.0/24", "10.1.2.9", "10.1.2.8", ""),
                "RangeStart 10.1.2.9 not in network 10.1.2.0/24: the range starts after its end, 10.1.2.8",
            ),
            (
                conf("10.1.2.0/24", "10.1.2.255", "", ""),
                "RangeStart 10.1.2.255 not in network 10.1.2.0/24: the range starts after its end, 10.1.2.254",
            ),
            (conf("10.1.2.0/24", "fd00::1", "", ""), "RangeStart fd00::1 not in network 10.1.2.0/24"),
            (
                conf("10.1.2.0/24", "", "", "fd00::1"),
                "gateway fd00::1 and subnet 10.1.2.0/24 must both be IPv4, or both IPv6",
            ),
        ] {
            assert_eq!(Range::new(&range).expect_err("refused"), text);
        }
    }

    #[test]
    fn sets_are_checked_as_by_the_reference_plugin() {
        let one = conf("10.1.2.0/24", "", "", "");
        let six = conf("fd00::/64", "", "", "");
        assert_eq!(RangeSet::new(&[]).expect_err("refused"), "empty range set");
        assert_eq!(RangeSet::new(&[one.clone(), six]).expect_err("refused"), "mixed address families");
        assert_eq!(
            RangeSet::new(&[one.clone(), conf("10.1.0.0/16", "", "", "")]).expect_err("refused"),
            "subnets 10.1.2.1-10.1.2.254 and 10.1.0.1-10.1.255.254 overlap"
        );
        // nerdctl's --aux-address: one subnet and gateway, several ranges in a set.
        let set = RangeSet::new(&[
            conf("10.1.2.0/24", "10.1.2.1", "10.1.2.9", "10.1.2.1"),
            conf("10.1.2.0/24", "10.1.2.11", "10.1.2.254", "10.1.2.1"),
        ])
        .expect("works");
        assert_eq!(set.to_string(), "10.1.2.1-10.1.2.9,10.1.2.11-10.1.2.254");
    }

    #[test]
    fn the_search_covers_each_address_once() {
        let set = RangeSet::new(&[
            conf("10.1.0.0/24", "10.1.0.1", "10.1.0.9", ""),
            conf("10.2.0.0/24", "10.2.0.1", "10.2.0.9", ""),
        ])
        .expect("works");
        let text = |last: Option<&str>| {
            let last = last.map(|last| Address::from(last.parse::<IpAddr>().expect("works")));
            let parts: Vec<String> =
                set.search_order(last).iter().map(|part| format!("{}-{}", part.from, part.to)).collect();
            parts.join(" ")
        };
        assert_eq!(text(None), "10.1.0.1-10.1.0.9 10.2.0.1-10.2.0.9");
        assert_eq!(text(Some("10.9.9.9")), text(None));
        assert_eq!(text(Some("10.1.0.4")), "10.1.0.5-10.1.0.9 10.2.0.1-10.2.0.9 10.1.0.1-10.1.0.4");
        assert_eq!(text(Some("10.2.0.9")), "10.1.0.1-10.1.0.9 10.2.0.1-10.2.0.9");
        let upper = RangeSet::new(&[conf("8000::/1", "", "", "")]).expect("works");
        assert_eq!(upper.search_order(Some(Address(u128::MAX))).len(), 1);
    }

    fn any_ip() -> impl Strategy<Value = IpAddr> {
        // Near the ends of both families, where arithmetic goes wrong, as well as anywhere.
        let near = prop_oneof![0..40_u32, u32::MAX - 40..=u32::MAX, any::<u32>()];
        // The IPv4-mapped block begins at 2^48 - 2^32 and ends before 2^48.
        let block = (1 << 48) - (1_u128 << 32);
        let far = prop_oneof![
            0..40_u128,
            block - 40..block + 40,
            (1 << 48) - 40..(1_u128 << 48) + 40,
            u128::MAX - 40..=u128::MAX,
            any::<u128>(),
        ];
        prop_oneof![
            near.prop_map(|bits| IpAddr::V4(std::net::Ipv4Addr::from_bits(bits))),
            far.prop_map(|bits| IpAddr::V6(std::net::Ipv6Addr::from_bits(bits)).to_canonical()),
        ]
    }

    #[test]
    fn no_range_of_ipv6_holds_ipv4_addresses() {
        for (subnet, start, end, text) in [
            ("::/80", "", "", Some("::1 to 255.255.255.255")),
            ("::/0", "", "", Some("::1 to ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff")),
            ("::/64", "::fffe:ffff:ffff", "::1:0:0:0", Some("::fffe:ffff:ffff to ::1:0:0:0")),
            ("::/64", "::fffe:0:0", "::fffe:ffff:ffff", None),
            ("::/64", "::1:0:0:0", "", None),
            ("::/0", "::1:0:0:0", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff", None),
        ] {
            let range = Range::new(&conf(subnet, start, end, ""));
            match text {
                Some(text) => {
                    let error = range.expect_err("refused");
                    assert!(error.starts_with(&format!("the addresses of {subnet} from {text} overlap")), "{error}");
                }
                None => assert!(range.is_ok(), "{range:?}"),
            }
        }
    }

    proptest! {
        #[test]
        fn a_range_lies_in_its_subnet_or_is_refused(
            ip in any_ip(), length in 0..=128_u8,
            start in prop::option::of(any_ip()), end in prop::option::of(any_ip()), last in any_ip(),
        ) {
            let length = if ip.is_ipv4() { length % 33 } else { length };
            let subnet = IpNet::new(ip, length).expect("a length").trunc();
            let Ok(set) = RangeSet::new(&[RangeConf { subnet, start, end, gateway: None }]) else { return Ok(()) };
            let range = set.0[0];
            prop_assert!(range.start <= range.end);
            prop_assert!(subnet.contains(&IpAddr::from(range.start)) && subnet.contains(&IpAddr::from(range.end)));
            prop_assert_eq!(Address::any_v4(range.start, range.end), ip.is_ipv4());
            // Each address is searched exactly once, whichever was reserved last.
            let order = set.search_order(Some(Address::from(last)));
            let count = |from: Address, to: Address| to.0 - from.0 + 1;
            let total: u128 = order.iter().map(|part| count(part.from, part.to)).sum();
            prop_assert_eq!(total, count(range.start, range.end));
        }
    }
}
