//! Reads the command line of the podman that has started a driver. netavark's requests do not say why they are made.

use std::fs;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};

use super::settings::{CONTAINERS_CONF, rootless_user};

/// How far up podman can be among a driver's ancestors. netavark and the driver's first process are between them.
const MAX_ANCESTORS: usize = 3;

/// podman's global flags that take no value.
const SWITCHES: [&str; 5] = ["--debug", "-D", "--noout", "--syslog", "--transient-store"];

/// The arguments of the podman command that has started this process.
pub struct Caller(Vec<String>);

impl Caller {
    /// Finds podman among this process's ancestors.
    pub fn find() -> Option<Self> {
        let mut process = parent_id().to_string();
        for _ in 0..MAX_ANCESTORS {
            let line = fs::read_to_string(format!("/proc/{process}/cmdline")).ok()?;
            let mut words = line.split('\0');
            if Path::new(words.next()?).ends_with("podman") {
                return Some(Self(words.map(str::to_owned).collect()));
            }
            let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
            status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().clone_into(&mut process);
        }
        None
    }

    /// Whether the command is `podman network reload`.
    pub fn is_reload(&self) -> bool {
        self.operands().starts_with(&["network", "reload"])
    }

    /// Whether the command creates its container, and is known to give it no DNS servers of its own.
    pub fn sets_no_dns_servers(&self) -> bool {
        self.operands().starts_with(&["run"])
            && ["--dns", "--pod", "--pod-id-file", "--module"].iter().all(|name| self.flag(name).is_none())
            && CONTAINERS_CONF.has_key("dns_servers", rootless_user().as_deref()) == Ok(false)
    }

    /// Returns the words without the global flags. They begin with the subcommand.
    fn operands(&self) -> Vec<&str> {
        let mut operands = Vec::new();
        let mut words = self.0.iter().map(String::as_str);
        while let Some(word) = words.next() {
            if !word.starts_with('-') {
                operands.push(word);
            } else if !word.contains('=') && !SWITCHES.contains(&word) {
                words.next();
            }
        }
        operands
    }

    fn flag(&self, name: &str) -> Option<&str> {
        self.0.windows(2).find_map(|pair| match pair[0].strip_prefix(name)? {
            "" => Some(pair[1].as_str()),
            rest => rest.strip_prefix('='),
        })
    }
}

/// Returns the value of a global flag of the [`Caller`], if there is one.
pub(super) fn flag(name: &str) -> Option<PathBuf> {
    Caller::find()?.flag(name).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(line: &str) -> Caller {
        Caller(line.split(' ').map(str::to_owned).collect())
    }

    #[test]
    fn a_flag_has_its_value_in_the_same_or_the_next_word() {
        assert_eq!(caller("--root /srv/a network create").flag("--root"), Some("/srv/a"));
        assert_eq!(caller("--root=/srv/a network create").flag("--root"), Some("/srv/a"));
        assert_eq!(caller("run --rootfs /srv/a sh").flag("--root"), None);
    }

    #[test]
    fn only_the_subcommand_makes_a_reload() {
        for line in ["network reload -a", "--root /a --syslog network --log-level=info reload web"] {
            assert!(caller(line).is_reload(), "{line}");
        }
        for line in ["network disconnect reload web", "run --rm image network reload", "--syslog stop network reload"] {
            assert!(!caller(line).is_reload(), "{line}");
        }
    }
}
