//! Checks `cniVersion` as libcni does (`pkg/skel`, `pkg/version`), with the same order, error codes and texts.
//!
//! CHECK, GC and STATUS first refuse a `cniVersion` that is older than the command. Then every command requires that
//! `cniVersion` is exactly one of the plugin's supported versions.

use crate::quote::{quote, quote_list};
use crate::{Code, Command, Error, Version};

/// Returns the CNI version that the configuration asks for, after checking that the plugin can run `command` in that
/// version. `text` is the configuration's `cniVersion`, or empty if it has none.
///
/// # Errors
/// `Code::IncompatibleVersion` if this version does not have the command, or the plugin does not support the version.
/// `Code::Decoding` if the command is CHECK, GC or STATUS and `text` is not a version.
pub(crate) fn check_version(command: Command, text: &str) -> Result<Version, Error> {
    // libcni requires no minimum version for the other commands.
    if matches!(command, Command::Check | Command::Gc | Command::Status) {
        let since = if command == Command::Check { Version::V0_4_0 } else { Version::V1_1_0 };
        let config = parse_numbers(text)?;
        if config < parse_numbers(since.as_str())? {
            return Err(incompatible(format!("config version does not allow {command}")));
        }
        if parse_numbers(Version::NEWEST.as_str())? < config {
            return Err(incompatible(format!("plugin version does not allow {command}")));
        }
    }

    let text = if text.is_empty() { Version::V0_1_0.as_str() } else { text };
    Version::from_text(text).ok_or_else(|| {
        let list = quote_list(Version::ALL.iter().map(|version| version.as_str()));
        let details = format!("config is {}, plugin supports {list}", quote(text));
        incompatible("incompatible CNI versions".to_owned()).with_details(details)
    })
}

fn incompatible(msg: String) -> Error {
    Error::new(Code::IncompatibleVersion, msg)
}

/// Parses a version string into its major, minor and patch numbers. Missing numbers are 0, and an empty string is
/// 0.1.0. The numbers are signed because libcni parses them with Go's `Atoi`.
fn parse_numbers(text: &str) -> Result<[i64; 3], Error> {
    if text.is_empty() {
        return Ok([0, 1, 0]);
    }
    let decoding = |msg: String| Error::new(Code::Decoding, msg);
    let written: Vec<&str> = text.split('.').collect();
    if written.len() > 3 {
        return Err(decoding(format!("invalid version {}: too many parts", quote(text))));
    }

    let mut numbers = [0_i64; 3];
    for ((number, part), name) in numbers.iter_mut().zip(&written).zip(["major", "minor", "micro"]) {
        *number = part.parse().map_err(|error: std::num::ParseIntError| {
            use std::num::IntErrorKind::{NegOverflow, PosOverflow};
            let why =
                if matches!(error.kind(), PosOverflow | NegOverflow) { "value out of range" } else { "invalid syntax" };
            // Repeat libcni's message, which includes the error text of Go's `strconv.Atoi`.
            let part = quote(part);
            decoding(format!("failed to convert {name} version part {part}: strconv.Atoi: parsing {part}: {why}"))
        })?;
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(command: Command, text: &str) -> (u32, String) {
        let error = check_version(command, text).expect_err("refused");
        (error.code.number(), error.to_string())
    }

    #[test]
    fn add_and_del_support_every_version() {
        for version in Version::ALL {
            assert_eq!(check_version(Command::Add, version.as_str()), Ok(*version));
            assert_eq!(check_version(Command::Del, version.as_str()), Ok(*version));
        }
        assert_eq!(check_version(Command::Add, ""), Ok(Version::V0_1_0));
    }

    #[test]
    fn supported_versions_are_compared_as_text() {
        let list = r#"["0.1.0" "0.2.0" "0.3.0" "0.3.1" "0.4.0" "1.0.0" "1.1.0"]"#;
        for text in ["9.9.9", "1.0", "abc", "1.0.0.0"] {
            let expected = format!("incompatible CNI versions; config is \"{text}\", plugin supports {list}");
            assert_eq!(error_of(Command::Add, text), (1, expected));
        }
    }

    #[test]
    fn commands_need_the_version_that_introduced_them() {
        for (command, since) in
            [(Command::Check, Version::V0_4_0), (Command::Gc, Version::V1_1_0), (Command::Status, Version::V1_1_0)]
        {
            for version in Version::ALL {
                let admitted = check_version(command, version.as_str());
                if *version >= since {
                    assert_eq!(admitted, Ok(*version));
                } else {
                    let error = admitted.expect_err("refused");
                    assert_eq!(
                        (error.code.number(), error.msg),
                        (1, format!("config version does not allow {command}"))
                    );
                }
            }
            assert_eq!(error_of(command, ""), (1, format!("config version does not allow {command}")));
            assert_eq!(error_of(command, "9.9.9"), (1, format!("plugin version does not allow {command}")));
        }
    }

    /// The expected texts were printed by Debian's host-local 1.1.1.
    #[test]
    fn invalid_versions_are_errors() {
        let syntax = |name: &str, part: &str| {
            (
                6,
                format!(
                    r#"failed to convert {name} version part "{part}": strconv.Atoi: parsing "{part}": invalid syntax"#
                ),
            )
        };
        assert_eq!(error_of(Command::Check, "abc"), syntax("major", "abc"));
        assert_eq!(error_of(Command::Check, "1.x.0"), syntax("minor", "x"));
        assert_eq!(error_of(Command::Check, "1.0.0-rc"), syntax("micro", "0-rc"));
        assert_eq!(error_of(Command::Check, "1..0"), syntax("minor", ""));
        assert_eq!(
            error_of(Command::Check, "1.0.0-rc.1"),
            (6, r#"invalid version "1.0.0-rc.1": too many parts"#.to_owned())
        );
        assert!(error_of(Command::Gc, "99999999999999999999").1.ends_with("value out of range"));
        assert_eq!(error_of(Command::Check, "1").0, 1, "a valid number, but not the text of a supported version");
    }
}
