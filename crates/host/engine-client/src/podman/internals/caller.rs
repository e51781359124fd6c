//! Reads the command line of the podman that has started a driver. netavark's requests do not say why they are made.

use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::{fs, iter};

/// How far up podman can be among a driver's ancestors. netavark and the driver's first process are between them.
const MAX_ANCESTORS: usize = 3;

/// podman's global flags that take no value.
const SWITCHES: [&str; 5] = ["--debug", "-D", "--noout", "--syslog", "--transient-store"];

/// The podman command that has started this process.
pub struct Caller {
    /// podman's process id.
    pub pid: String,
    /// The first word of the command line.
    program: PathBuf,
    arguments: Vec<String>,
}

impl Caller {
    /// Finds podman among this process's ancestors. Under another name, like `docker`, it is netavark's parent.
    pub fn find() -> Option<&'static Self> {
        static CALLER: LazyLock<Option<Caller>> = LazyLock::new(Caller::search);
        CALLER.as_ref()
    }

    fn search() -> Option<Self> {
        let parent = Self::of_process(parent_id().to_string());
        let mut ancestors = Vec::from_iter(iter::successors(parent, Self::parent).take(MAX_ANCESTORS));
        let position_of = |name: &str| ancestors.iter().position(|process| process.program.ends_with(name));
        let position = position_of("podman").or_else(|| Some(position_of("netavark")? + 1))?;
        ancestors.drain(..).nth(position)
    }

    fn of_process(pid: String) -> Option<Self> {
        let mut words = system::running::read_words(format!("/proc/{pid}/cmdline")).ok()?.into_iter();
        Some(Self { pid, program: words.next()?.into(), arguments: words.collect() })
    }

    fn parent(&self) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        Self::of_process(status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().to_owned())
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
        self.arguments.iter().enumerate().filter_map(move |(index, word)| match word.strip_prefix(name)? {
            "" => self.arguments.get(index + 1).map(String::as_str),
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
        Caller { pid: "1".into(), program: "podman".into(), arguments: line.split(' ').map(str::to_owned).collect() }
    }

    #[test]
    fn a_flag_has_its_value_in_the_same_or_the_next_word() {
        assert_eq!(caller("--root /srv/a network create").flag("--root"), Some("/srv/a"));
        assert_eq!(caller("--root=/srv/a network create").flag("--root"), Some("/srv/a"));
        assert_eq!(caller("network create web --root=/srv/a").flag("--root"), Some("/srv/a"));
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
