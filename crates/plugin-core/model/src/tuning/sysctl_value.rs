//! Compares the value that was written to a sysctl with the kernel's notation of it.

use std::collections::BTreeSet;

/// Whether the kernel prints `printed` after `written` was written to a sysctl.
#[must_use]
pub fn is_same_sysctl_value(written: &str, printed: &str) -> bool {
    // The kernel prints tabs, even if spaces were written.
    if written.split_whitespace().eq(printed.split_whitespace()) {
        return true;
    }
    if let (Some(written), Some(printed)) = (parse_numbers(written), parse_numbers(printed)) {
        // A shorter list leaves the remaining numbers unchanged.
        return !written.is_empty()
            && !printed.is_empty()
            && written.iter().zip(&printed).all(|(one, other)| one == other);
    }
    parse_ports(written).is_some_and(|ports| Some(ports) == parse_ports(printed))
}

/// Parses numbers as C writes them: `256`, `0x100` or `0400`.
fn parse_numbers(text: &str) -> Option<Vec<i128>> {
    let parse = |word: &str| match word.to_ascii_lowercase().strip_prefix("0x") {
        Some(digits) => i128::from_str_radix(digits, 16).ok(),
        None if word.starts_with('0') => i128::from_str_radix(word, 8).ok(),
        None => word.parse().ok(),
    };
    text.split_whitespace().map(parse).collect()
}

/// Parses a list like `7,5-6`, which the kernel sorts and merges.
fn parse_ports(text: &str) -> Option<BTreeSet<u16>> {
    let mut ports = BTreeSet::new();
    for range in text.trim().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        ports.extend(first.parse::<u16>().ok()?..=last.parse().ok()?);
    }
    Some(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_notations_of_a_value_are_the_same() {
        for (written, printed) in
            [("1 2", "1\t2"), ("010", "8"), ("0X1f\n", "31"), ("8192", "8192\t131072"), ("7,5,6,9", "5-7,9")]
        {
            assert!(is_same_sysctl_value(written, printed), "{written}");
        }
    }

    #[test]
    fn other_values_differ() {
        for (written, printed) in
            [("1 2", "1\t3"), ("010", "10"), ("-1", "1"), ("5", ""), ("5,7", "5-7"), ("reno", "reno cubic")]
        {
            assert!(!is_same_sysctl_value(written, printed), "{written}");
        }
    }
}
