//! Parses `CNI_ARGS` (`K=V;K2=V2`). The error texts are the same as in libcni's `types.LoadArgs`.

use crate::quote::{quote, quote_list};
use crate::{Code, Error};

/// Every plugin supports this key. `IgnoreUnknown=1` allows keys that the plugin does not know.
const IGNORE_UNKNOWN: &str = "IgnoreUnknown";

/// The key-value pairs of `CNI_ARGS`, in the order given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CniArgs {
    pairs: Vec<(String, String)>,
}

impl CniArgs {
    /// Parses `CNI_ARGS` for a plugin that supports the keys `known`. Keys are case-sensitive.
    ///
    /// Other keys are allowed only together with `IgnoreUnknown=1`. containerd and CRI-O always send that pair along
    /// with their `K8S_*` keys.
    ///
    /// Empty pairs, as after a trailing `;`, are skipped. In contrast, libcni reports them as errors.
    ///
    /// # Errors
    /// `Code::InvalidEnvironment` in these cases:
    ///
    /// - A pair does not have exactly one `=`.
    /// - The value of `IgnoreUnknown` is not a boolean.
    /// - There are unknown keys, and `IgnoreUnknown` is not true.
    ///
    /// The reference plugins report these errors with the same messages, but with `Code::Internal`.
    pub fn parse(text: &str, known: &[&str]) -> Result<Self, Error> {
        let mut args = Self::default();
        let mut ignore_unknown = false;
        for pair in text.split(';').filter(|pair| !pair.is_empty()) {
            let (key, value) = match pair.split_once('=') {
                Some((key, value)) if !value.contains('=') => (key, value),
                _ => return Err(invalid_args(format!("invalid pair {}", quote(pair)))),
            };
            if key == IGNORE_UNKNOWN {
                ignore_unknown = parse_bool(pair, value)?;
            }
            args.pairs.push((key.to_owned(), value.to_owned()));
        }
        if ignore_unknown {
            return Ok(args);
        }

        let is_unknown = |key: &str| key != IGNORE_UNKNOWN && !known.contains(&key);
        let unknown: Vec<String> =
            args.pairs.iter().filter(|(key, _)| is_unknown(key)).map(|(key, value)| format!("{key}={value}")).collect();
        if unknown.is_empty() {
            return Ok(args);
        }
        Err(invalid_args(format!("unknown args {}", quote_list(unknown.iter().map(String::as_str))))
            .with_details("remove them from CNI_ARGS, or add IgnoreUnknown=1"))
    }

    /// Returns the value of `key`, which is case-sensitive. If the key is given twice, the last value wins.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.pairs.iter().rev().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }
}

fn parse_bool(pair: &str, value: &str) -> Result<bool, Error> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "true" => Ok(true),
        "0" | "false" => Ok(false),
        _ => Err(invalid_args(format!(
            "error parsing value of pair {}: boolean unmarshal error: invalid input {value}",
            quote(pair)
        ))
        .with_details("use 1, 0, true or false")),
    }
}

fn invalid_args(what: String) -> Error {
    Error::new(Code::InvalidEnvironment, format!("ARGS: {what}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn error_message(text: &str) -> String {
        let error = CniArgs::parse(text, &["IP"]).expect_err("refused");
        assert_eq!(error.code, Code::InvalidEnvironment);
        error.msg
    }

    #[test]
    fn parses_pairs() {
        for (text, ip) in [
            ("", None),
            (";", None),
            ("IP=10.9.0.7", Some("10.9.0.7")),
            ("IP=10.9.0.7;", Some("10.9.0.7")),
            ("IP=a;IP=b", Some("b")),
            ("IP=", Some("")),
            ("A=B;IgnoreUnknown=tRuE;IP=x", Some("x")),
            ("IgnoreUnknown=1;K8S_POD_NAME=p", None),
            ("IP=x;IgnoreUnknown=0", Some("x")),
        ] {
            assert_eq!(CniArgs::parse(text, &["IP"]).expect("accepted").get("IP"), ip, "{text}");
        }
        let args = CniArgs::parse("A=1;;B=2;IgnoreUnknown=1", &[]).expect("accepted");
        assert_eq!(["A", "B", "IgnoreUnknown"].map(|key| args.get(key)), ["1", "2", "1"].map(Some));
    }

    /// The expected texts were printed by Debian's host-local 1.1.1.
    #[test]
    fn errors_match_the_reference() {
        for (text, expected) in [
            ("A", r#"ARGS: invalid pair "A""#),
            ("A=B=C", r#"ARGS: invalid pair "A=B=C""#),
            ("A=B", r#"ARGS: unknown args ["A=B"]"#),
            ("A=B;C=D", r#"ARGS: unknown args ["A=B" "C=D"]"#),
            ("=", r#"ARGS: unknown args ["="]"#),
            ("A=", r#"ARGS: unknown args ["A="]"#),
            ("ip=10.9.0.7", r#"ARGS: unknown args ["ip=10.9.0.7"]"#),
            ("ignoreunknown=1", r#"ARGS: unknown args ["ignoreunknown=1"]"#),
            ("IgnoreUnknown=0;A=B", r#"ARGS: unknown args ["A=B"]"#),
            ("IgnoreUnknown=1;IgnoreUnknown=0;A=B", r#"ARGS: unknown args ["A=B"]"#),
            ("K8S_POD_NAME=x", r#"ARGS: unknown args ["K8S_POD_NAME=x"]"#),
            (
                "IgnoreUnknown=x",
                r#"ARGS: error parsing value of pair "IgnoreUnknown=x": boolean unmarshal error: invalid input x"#,
            ),
            (
                "IgnoreUnknown=",
                r#"ARGS: error parsing value of pair "IgnoreUnknown=": boolean unmarshal error: invalid input "#,
            ),
        ] {
            assert_eq!(error_message(text), expected);
        }
    }

    proptest! {
        #[test]
        fn never_panics(text in "[A-Za-z=;\u{e9} ]{0,60}") {
            if let Ok(args) = CniArgs::parse(&format!("{text};IgnoreUnknown=1"), &[]) {
                prop_assert_eq!(args.get("IgnoreUnknown"), Some("1"));
            }
        }
    }
}
