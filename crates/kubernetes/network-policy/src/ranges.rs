//! Turns the `ipBlock`s and ports of NetworkPolicies into ranges that do not overlap, because nftables sets refuse
//! overlapping ranges.

use std::collections::BTreeSet;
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

/// Whether `value` is in one of the inclusive `ranges`, which [`merge`] must have sorted and joined.
pub(crate) fn contain<T: Ord + Copy>(ranges: &[(T, T)], value: T) -> bool {
    let position = ranges.partition_point(|(_, last)| *last < value);
    ranges.get(position).is_some_and(|(first, _)| *first <= value)
}

/// Returns the 17 aligned ranges that contain `port`, from the smallest to the largest. The size of an *aligned* range
/// is a power of two, and its first port is a multiple of its size, as with the addresses of a subnet.
pub(crate) fn aligned_around(port: u16) -> impl Iterator<Item = (u16, u16)> {
    let masks = (0..=u16::BITS).map(|bits| ((1u32 << bits) - 1) as u16);
    masks.map(move |mask| (port & !mask, port | mask))
}

/// Splits an inclusive range of ports into as few aligned ranges as possible.
pub(crate) fn split_aligned((first, last): (u16, u16)) -> Vec<(u16, u16)> {
    let mut parts = Vec::new();
    let mut start = first;
    loop {
        let fitting = aligned_around(start).take_while(|range| range.0 == start && range.1 <= last);
        let end = fitting.last().map_or(start, |range| range.1);
        parts.push((start, end));
        if end >= last {
            return parts;
        }
        start = end + 1;
    }
}

/// Removes single `addresses` from the inclusive `ranges`. A range that has all addresses of its family stays whole.
pub(crate) fn remove_addresses(ranges: &[(IpAddr, IpAddr)], addresses: &BTreeSet<IpAddr>) -> Vec<(IpAddr, IpAddr)> {
    let mut remaining = Vec::new();
    for &(first, last) in ranges {
        if first.is_unspecified() && last == IpNet::new_assert(first, 0).broadcast() {
            remaining.push((first, last));
        } else {
            remaining.extend(remove_holes((first, last), addresses.range(first..=last).map(|hole| (*hole, *hole))));
        }
    }
    remaining
}

/// Returns the ranges of the addresses that are in `subnet`, but in none of the `exceptions`.
pub(crate) fn subtract(subnet: IpNet, exceptions: &[IpNet]) -> Vec<(IpAddr, IpAddr)> {
    if exceptions.iter().any(|exception| exception.contains(&subnet)) {
        return Vec::new();
    }
    let inside = exceptions.iter().filter(|exception| subnet.contains(*exception));
    let holes = merge(inside.map(|hole| (hole.network(), hole.broadcast())).collect());
    remove_holes((subnet.network(), subnet.broadcast()), holes)
}

/// Returns what remains of an inclusive range without the `holes`, which are sorted, disjoint and inside of it.
fn remove_holes(
    (mut start, end): (IpAddr, IpAddr),
    holes: impl IntoIterator<Item = (IpAddr, IpAddr)>,
) -> Vec<(IpAddr, IpAddr)> {
    let mut ranges = Vec::new();
    for (first, last) in holes {
        if start < first {
            ranges.push((start, offset_address(first, -1)));
        }
        if last == end {
            return ranges;
        }
        start = offset_address(last, 1);
    }
    ranges.push((start, end));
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
    fn a_port_range_is_split_into_aligned_ranges() {
        assert_eq!(split_aligned((3, 17)), [(3, 3), (4, 7), (8, 15), (16, 17)]);
        assert_eq!(split_aligned((0, u16::MAX)), [(0, u16::MAX)]);
        assert_eq!(split_aligned((u16::MAX, u16::MAX)), [(u16::MAX, u16::MAX)]);
    }

    #[test]
    fn overlapping_ranges_are_joined() {
        assert_eq!(merge(vec![(80, 90), (1, 2), (85, 86), (90, 95)]), [(1, 2), (80, 95)]);
    }
}
