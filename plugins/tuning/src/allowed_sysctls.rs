//! Checks sysctls against `/etc/cni/tuning/allowlist.conf`, like the reference plugin.
//!
//! Each line of that file is a regular expression. A sysctl is allowed if an expression matches any part of its name,
//! as spelled in the network's configuration.
//!
//! The reference plugin uses Go's regular expressions. cnm uses `regex_lite`, which lacks some of Go's syntax (`\Q…\E`,
//! Unicode classes). A line with unsupported syntax is an error, because a misread line could allow more than the
//! administrator wants.

use std::fs;
use std::io;

use cni_protocol::Error;
use regex_lite::Regex;

/// The path of the allowed sysctls' file. As with the reference plugin, it cannot be configured.
const FILE: &str = "/etc/cni/tuning/allowlist.conf";

pub(crate) struct AllowedSysctls(Vec<Regex>);

impl AllowedSysctls {
    /// Reads the file. `None` means that it does not exist: then all sysctls below `net.` are allowed.
    ///
    /// # Errors
    /// If the file cannot be read, or a line is not a valid regular expression.
    pub(crate) fn read() -> Result<Option<Self>, Error> {
        match fs::read(FILE) {
            Ok(bytes) => Self::parse(&String::from_utf8_lossy(&bytes)).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io("read", FILE, error)),
        }
    }

    fn parse(text: &str) -> Result<Self, Error> {
        let compile = |line: &str| {
            Regex::new(line).map_err(|error| {
                Error::config(format!("{FILE}: {line:?} is not a regular expression: {error}")).with_details(
                    "each line must be a regular expression in the syntax of RE2, without Unicode classes",
                )
            })
        };
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        Ok(Self(lines.map(compile).collect::<Result<_, _>>()?))
    }

    pub(crate) fn check(&self, key: &str) -> Result<(), Error> {
        if self.0.iter().any(|line| line.is_match(key)) {
            return Ok(());
        }
        let lines: Vec<&str> = self.0.iter().map(Regex::as_str).collect();
        let msg = format!("Sysctl {key} is not allowed. Only the following sysctls are allowed: [{}]", lines.join(" "));
        Err(Error::config(msg).with_details(format!(
            "{FILE} lists the allowed sysctls; add a line for this sysctl, or remove the sysctl from the network"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_one(list: &str, key: &str) -> Result<(), String> {
        AllowedSysctls::parse(list).and_then(|list| list.check(key)).map_err(|error| error.msg)
    }

    #[test]
    fn a_line_matches_anywhere_in_the_name() {
        let list = "\n  ^net\\.core\\.\nrp_filter\r\n\n";
        for key in ["net.core.somaxconn", "net.ipv4.conf.IFNAME.rp_filter", "net/ipv4/conf/all/rp_filter_x"] {
            assert_eq!(check_one(list, key), Ok(()), "{key}");
        }
        assert_eq!(
            check_one(list, "net/core/somaxconn"),
            Err("Sysctl net/core/somaxconn is not allowed. Only the following sysctls are allowed: [^net\\.core\\. rp_filter]".into())
        );
    }

    #[test]
    fn an_empty_list_allows_nothing_and_a_broken_one_is_an_error() {
        assert!(check_one("", "net.core.somaxconn").unwrap_err().contains("is not allowed"));
        for broken in ["(", "net\\.\n[", "\\Qnet\\E"] {
            assert!(
                check_one(broken, "net.core.somaxconn").unwrap_err().contains("not a regular expression"),
                "{broken}"
            );
        }
    }
}
