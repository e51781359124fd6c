//! Tells without parsing whether a JSON file can concern a name. Parsing the files of all networks and containers
//! would take longer than connecting a container.

/// Whether a string in the JSON object `bytes` may contain `text`. Also true if escapes or the encoding leave that
/// open, or if the file is cut off.
pub(crate) fn may_mention(bytes: &[u8], text: &str) -> bool {
    let Ok(json) = str::from_utf8(bytes) else { return true };
    json.contains(text) || json.contains('\\') || json.contains('\0') || !json.trim_end().ends_with('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_text_without_the_name_is_ruled_out() {
        assert!(!may_mention(br#"{"name": "shop"}"#, "web"));
        for json in [&br#"{"name": "web"}"#[..], br#"{"name": "w\u0065b"}"#, b"\0w\0e\0b\0}", b"{", b"\xff\xfe"] {
            assert!(may_mention(json, "web"), "{json:?}");
        }
    }
}
