//! Reads the command line of the podman that has started a driver. netavark's requests do not say why they are made.

use std::fs;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};

/// How far up podman can be among a driver's ancestors. netavark and the driver's first process are between them.
const MAX_ANCESTORS: usize = 3;

/// podman's global flags that take no value.
const SWITCHES: [&str; 5] = ["--debug", "-D", "--noout", "--syslog", "--transient-store"];

/// The podman command that has started this process.
pub struct Caller {
    /// podman's process id.
    pub pid: String,
    arguments: Vec<String>,
}

impl Caller {
    /// Finds podman among this process's ancestors.
    pub fn find() -> Option<Self> {
        let mut process = parent_id().to_string();
        for _ in 0..MAX_ANCESTORS {
            let line = fs::read_to_string(format!("/proc/{process}/cmdline")).ok()?;
            let mut words = line.split('\0');
            if Path::new(words.next()?).ends_with("podman") {
                return Some(Self { pid: process, arguments: words.map(str::to_owned).collect() });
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

    /// Whether the command creates its container, and is known to give it no `--dns`.
    pub fn sets_no_dns_servers(&self) -> bool {
        self.operands().starts_with(&["run"])
            && ["--dns", "--pod", "--pod-id-file"].iter().all(|name| self.flag(name).is_none())
    }

    /// Returns the values of `--dns`. They may also be arguments of the container's command.
    pub fn dns_servers(&self) -> Vec<String> {
        self.flags("--dns").flat_map(|list| list.split(',')).map(str::to_owned).collect()
    }

    /// Returns the values of `--module`, which name further files of `containers.conf`.
    pub fn modules(&self) -> Vec<&str> {
        self.flags("--module").collect()
    }

    /// Returns the words without the global flags. They begin with the subcommand.
    fn operands(&self) -> Vec<&str> {
        let mut operands = Vec::new();
        let mut words = self.arguments.iter().map(String::as_str);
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
        self.flags(name).next()
    }

    fn flags(&self, name: &str) -> impl Iterator<Item = &str> {
        self.arguments.windows(2).filter_map(move |pair| match pair[0].strip_prefix(name)? {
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
        Caller { pid: "1".into(), arguments: line.split(' ').map(str::to_owned).collect() }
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
