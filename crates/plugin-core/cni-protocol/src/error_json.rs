//! The CNI error object in JSON: prints cnm's errors, and parses the errors of other plugins.

use std::fmt::Display;

use crate::json::{Json, Node};
use crate::quote::quote;
use crate::{Code, Error, Version};

/// The codes that share their number with another, each with its value of the key `reason`. Runtimes ignore that key.
const REASONS: [(Code, &str); 2] =
    [(Code::MissingInterface, "missingInterface"), (Code::AddressOfOther, "addressOfOther")];

impl Error {
    /// Returns the error as the JSON object that a plugin prints on stdout. The JSON is indented by 4 spaces, and has
    /// no newline at the end.
    ///
    /// `version` is the `cniVersion` of the configuration, if it is known. The specification requires it in the object;
    /// the reference plugins omit it.
    #[must_use]
    pub fn print(&self, version: Option<Version>) -> String {
        let mut members = Vec::with_capacity(4);
        if let Some(version) = version {
            members.push(("cniVersion".to_owned(), version.as_str().into()));
        }
        members.push(("code".to_owned(), Json::from(u64::from(self.code.number()))));
        members.push(("msg".to_owned(), self.msg.as_str().into()));
        if !self.details.is_empty() {
            members.push(("details".to_owned(), self.details.as_str().into()));
        }
        if let Some((_, reason)) = REASONS.into_iter().find(|(code, _)| *code == self.code) {
            members.push(("reason".to_owned(), reason.into()));
        }
        Json::Object(members).pretty()
    }

    /// Parses the error that another plugin printed on stdout. `ended` describes how its process ended, for example
    /// `exit status 1` or `signal: killed`.
    ///
    /// If stdout does not contain an error with a message, returns a "netplugin failed" error in the style of Go's
    /// libcni. Its code is 0, which libcni uses for an unknown error.
    #[must_use]
    pub fn from_delegate(stdout: &[u8], stderr: &[u8], ended: impl Display) -> Self {
        let unknown = |msg: String| Self::new(Code::Other(0), msg);
        if stdout.is_empty() {
            return unknown(if stderr.is_empty() {
                format!("netplugin failed with no error message: {ended}")
            } else {
                format!("netplugin failed: {}: {ended}", quote(&String::from_utf8_lossy(stderr)))
            });
        }
        match Json::parse(stdout).and_then(|json| parse_error(&Node::root(&json))) {
            Ok(error) if error.msg.is_empty() && error.details.is_empty() => unknown(format!(
                "netplugin failed with an error that has no message ({}): {ended}",
                quote(&String::from_utf8_lossy(stdout))
            )),
            Ok(error) => error,
            Err(error) => unknown(format!(
                "netplugin failed but error parsing its diagnostic message {}: {error}",
                quote(&String::from_utf8_lossy(stdout))
            )),
        }
    }
}

fn parse_error(node: &Node<'_>) -> Result<Error, Error> {
    let number = node.number("code", 0..=u32::MAX)?.unwrap_or_default();
    // Another project's plugin may use the key with any type.
    let reason = node.string("reason").ok().flatten();
    let with_reason = REASONS.into_iter().find(|(code, name)| code.number() == number && reason == Some(name));
    Ok(Error {
        code: with_reason.map_or(Code::from(number), |(code, _)| code),
        msg: node.string("msg")?.unwrap_or_default().to_owned(),
        details: node.string("details")?.unwrap_or_default().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_missing_interface_keeps_the_code_100_and_is_recognised_without_its_message() {
        let printed = Error { msg: "other words".into(), ..Error::missing_interface("eth0") }.print(None);
        assert!(printed.contains(r#""code": 100"#), "{printed}");
        assert_eq!(Error::from_delegate(printed.as_bytes(), b"", "x").code, Code::MissingInterface);
        assert_eq!(Error::from_delegate(br#"{"code":100,"msg":"a","reason":1}"#, b"", "x").code, Code::DRIFT);
    }

    fn parse(stdout: &str, stderr: &str) -> (u32, String) {
        let error = Error::from_delegate(stdout.as_bytes(), stderr.as_bytes(), "exit status 1");
        (error.code.number(), error.to_string())
    }

    #[test]
    fn errors_are_printed_like_the_reference() {
        let error = Error::config("missing network name");
        assert_eq!(error.print(None), "{\n    \"code\": 7,\n    \"msg\": \"missing network name\"\n}");
        assert_eq!(
            error.with_details("x").print(Some(Version::V1_1_0)),
            "{\n    \"cniVersion\": \"1.1.0\",\n    \"code\": 7,\n    \"msg\": \"missing network name\",\n    \"details\": \"x\"\n}"
        );
    }

    #[test]
    fn errors_of_other_plugins_are_kept() {
        assert_eq!(parse(r#"{"code":11,"msg":"later","details":"d"}"#, "log"), (11, "later; d".to_owned()));
        assert_eq!(parse(r#"{"Code":101,"Msg":"own"}"#, ""), (101, "own".to_owned()));
        assert_eq!(parse(r#"{"msg":"only"}"#, ""), (0, "only".to_owned()));
    }

    #[test]
    fn without_a_message_the_text_is_libcnis() {
        assert_eq!(parse("", ""), (0, "netplugin failed with no error message: exit status 1".to_owned()));
        assert_eq!(parse("", "boo\n"), (0, "netplugin failed: \"boo\\n\": exit status 1".to_owned()));
        let (code, msg) = parse("log line\n{}", "");
        assert_eq!(code, 0);
        assert!(
            msg.starts_with("netplugin failed but error parsing its diagnostic message \"log line\\n{}\": "),
            "{msg}"
        );
        for odd in [r#"{"code":-1,"msg":"m"}"#, r#"{"code":1.5,"msg":"m"}"#, r#"{"code":"x","msg":"m"}"#, "[]"] {
            assert!(parse(odd, "").1.starts_with("netplugin failed but error parsing"), "{odd}");
        }
        assert_eq!(parse("{}", "").1, "netplugin failed with an error that has no message (\"{}\"): exit status 1");
    }

    proptest! {
        #[test]
        fn printed_errors_can_be_parsed(code in any::<u32>(), msg in ".{1,40}", details in ".{0,40}") {
            let error = Error { code: Code::from(code), msg, details };
            prop_assert_eq!(Error::from_delegate(error.print(None).as_bytes(), b"", "x"), error.clone());
            prop_assert_eq!(Error::from_delegate(error.print(Some(Version::V0_4_0)).as_bytes(), b"", "x"), error);
        }

        #[test]
        fn never_panics(stdout in prop::collection::vec(any::<u8>(), 0..80), stderr in prop::collection::vec(any::<u8>(), 0..80)) {
            prop_assert!(!Error::from_delegate(&stdout, &stderr, "x").to_string().is_empty());
        }
    }
}
