//! Turns the `ipBlock`s and ports of NetworkPolicies into ranges that do not overlap, because nftables sets refuse
//! overlapping ranges.

use std::net::IpAddr;

use ipnet::IpNet;
use model::offset_address;

/// Sorts inclusive ranges, and joins those that overlap.
pub(crate) fn merge<T: Ord + Copy>(mut ranges: Vec<(T, T)>) -> Vec<(T, T)> {
    ranges.sort_unstable();
    let mut merged: Vec<(T, T)> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= *end => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

/// Returns the ranges of the addresses that are in `subnet`, but in none of the `exceptions`.
pub(crate) fn subtract(subnet: IpNet, exceptions: &[IpNet]) -> Vec<(IpAddr, IpAddr)> {
    if exceptions.iter().any(|exception| exception.contains(&subnet)) {
        return Vec::new();
    }
    let inside = exceptions.iter().filter(|exception| subnet.contains(*exception));
    let holes = merge(inside.map(|hole| (hole.network(), hole.broadcast())).collect());

    let mut ranges = Vec::new();
    let mut start = subnet.network();
    for (first, last) in holes {
        if start < first {
            ranges.push((start, offset_address(first, -1)));
        }
        if last == subnet.broadcast() {
            return ranges;
        }
        start = offset_address(last, 1);
    }
    ranges.push((start, subnet.broadcast()));
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_may_overlap_and_touch_both_ends() {
        let exceptions = ["0.0.0.0/8", "10.0.0.0/8", "10.1.0.0/16", "11.0.0.0/8", "128.0.0.0/1", "::/0"];
        let ranges = subtract("0.0.0.0/0".parse().unwrap(), &exceptions.map(|subnet| subnet.parse().unwrap()));
        assert_eq!(format!("{ranges:?}"), "[(1.0.0.0, 9.255.255.255), (12.0.0.0, 127.255.255.255)]");
    }

    #[test]
    fn overlapping_ranges_are_joined() {
        assert_eq!(merge(vec![(80, 90), (1, 2), (85, 86), (90, 95)]), [(1, 2), (80, 95)]);
    }
}
