//! Suggests the correct spelling of a mistyped name, for "did you mean" messages.

/// Returns the word in `known` that is most similar to `key`. The comparison is case-insensitive.
///
/// Returns `None` if even that word is too different: if the edit distance exceeds 40% of the longer word's length.
pub fn most_similar<'a>(key: &str, known: &[&'a str]) -> Option<&'a str> {
    let distance = |known: &str| strsim::osa_distance(&key.to_ascii_lowercase(), &known.to_ascii_lowercase());
    let (distance, known) = known.iter().map(|known| (distance(known), *known)).min()?;
    (distance * 5 <= known.len().max(key.len()) * 2).then_some(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_key_is_found() {
        let known = ["bridge", "isGateway", "isDefaultGateway", "ipMasq", "mtu", "hairpinMode", "icc"];
        for (key, expected) in [
            ("isGatway", Some("isGateway")),
            ("gateway", Some("isGateway")),
            ("IPMASK", Some("ipMasq")),
            ("hairpin", Some("hairpinMode")),
            ("addIf", None),
            ("comment", None),
        ] {
            assert_eq!(most_similar(key, &known), expected, "{key}");
        }
    }
}
