//! Validates container ids, network names and interface names.
//!
//! They become parts of file names, link names and firewall chains, so they are validated before anything uses them.

use crate::{Code, Error};

/// The longest interface name in bytes: the kernel's IFNAMSIZ without the terminating zero.
const IFNAME_MAX: usize = 15;

/// Returns whether `text` matches `^[a-zA-Z0-9][a-zA-Z0-9_.\-]*$`, which the CNI specification requires of names.
fn is_identifier(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'))
}

/// Checks that `id` is a valid container id. Its length is not limited.
///
/// # Errors
/// `Code::InvalidEnvironment` if the id is invalid. The details contain the id.
pub fn validate_container_id(id: &str) -> Result<(), Error> {
    if is_identifier(id) {
        return Ok(());
    }
    Err(Error::new(Code::InvalidEnvironment, "invalid characters in containerID").with_details(id))
}

/// Checks that `name` is a valid network name.
///
/// # Errors
/// `Code::InvalidConfig` if the name is empty or has invalid characters.
pub fn validate_network_name(name: &str) -> Result<(), Error> {
    if name.is_empty() {
        return Err(Error::config("missing network name"));
    }
    if is_identifier(name) {
        return Ok(());
    }
    Err(Error::config("invalid characters found in network name").with_details(name))
}

/// Checks that `name` is a valid interface name, with the rules of the kernel's `dev_valid_name`.
///
/// `%` is an error, too: the kernel replaces the `%d` in `eth%d` by a number, and then DEL could not find the
/// interface.
///
/// # Errors
/// `Code::InvalidEnvironment` if the name is invalid.
pub fn validate_ifname(name: &str) -> Result<(), Error> {
    let (msg, details) = match name {
        "" => ("interface name is empty", ""),
        _ if name.len() > IFNAME_MAX => {
            ("interface name is too long", "interface name should be less than 16 characters")
        }
        "." | ".." => ("interface name is . or ..", ""),
        _ if name.contains(['/', ':']) || name.contains(char::is_whitespace) => {
            ("interface name contains / or : or whitespace characters", "")
        }
        _ if name.contains('%') => {
            ("interface name contains %", "the kernel would replace %d by a number; give the full name, e.g. eth0")
        }
        _ => return Ok(()),
    };
    Err(Error::new(Code::InvalidEnvironment, msg).with_details(details))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_ids_and_network_names() {
        let long = "a".repeat(4096);
        for good in ["a", "0", "a.b_c-d", "A..", "a-", long.as_str()] {
            assert_eq!(validate_container_id(good), Ok(()), "{good}");
            assert_eq!(validate_network_name(good), Ok(()), "{good}");
        }
        for bad in ["_a", ".", "..", "../x", "a/b", "-a", "a b", "a\n", "é", "a\0"] {
            let error = validate_container_id(bad).expect_err("refused");
            assert_eq!(
                (error.code, error.msg.as_str()),
                (Code::InvalidEnvironment, "invalid characters in containerID")
            );
            assert_eq!(error.details, bad);
            let error = validate_network_name(bad).expect_err("refused");
            assert_eq!((error.code.number(), error.msg.as_str()), (7, "invalid characters found in network name"));
            assert_eq!(error.details, bad);
        }
        assert_eq!(validate_network_name("").expect_err("refused").msg, "missing network name");
    }

    #[test]
    fn interface_names() {
        for good in ["eth0", "0123456789abcde", "a@b", "...", "\u{e9}th0"] {
            assert_eq!(validate_ifname(good), Ok(()), "{good}");
        }
        let long = validate_ifname("0123456789abcdef").expect_err("refused");
        assert_eq!(long.to_string(), "interface name is too long; interface name should be less than 16 characters");
        // The kernel counts bytes, and these 8 characters have 16.
        assert_eq!(validate_ifname(&"é".repeat(8)).expect_err("refused").msg, "interface name is too long");
        for bad in [".", ".."] {
            assert_eq!(validate_ifname(bad).expect_err("refused").msg, "interface name is . or ..");
        }
        for bad in ["a/b", "a:b", "a b", "a\tb", "a\u{a0}b", "a\u{2003}b", "a\u{85}b"] {
            let error = validate_ifname(bad).expect_err("refused");
            assert_eq!(error.msg, "interface name contains / or : or whitespace characters", "{bad:?}");
            assert_eq!(error.code, Code::InvalidEnvironment);
        }
        for bad in ["eth%d", "%", "100%"] {
            let error = validate_ifname(bad).expect_err("refused");
            assert_eq!(
                (error.code, error.msg.as_str()),
                (Code::InvalidEnvironment, "interface name contains %"),
                "{bad}"
            );
        }
    }
}
