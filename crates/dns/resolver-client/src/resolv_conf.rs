//! Reads the host's `/etc/resolv.conf`, see resolv.conf(5).

use std::path::Path;

use model::KernelError;

use crate::directory;

/// The settings of the host's stub resolver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// The DNS servers as they are written, for example `192.0.2.53` or `fe80::1%eth0`.
    pub nameservers: Vec<String>,
    /// The search domains.
    pub search: Vec<String>,
    /// The option `ndots`: a name with fewer dots is first looked up in the search domains.
    pub ndots: Option<usize>,
    /// All words of the `options` lines, like `timeout:2`.
    pub options: Vec<String>,
    /// The lines with settings, as they are written.
    pub lines: Vec<String>,
}

impl ResolvConf {
    /// The path of the file.
    pub const PATH: &str = "/etc/resolv.conf";
    /// The host's `resolv.conf`, and the files with the upstream servers of systemd-resolved and NetworkManager's
    /// dnsmasq.
    pub const PATHS_WITH_UPSTREAM: [&str; 3] =
        [Self::PATH, "/run/systemd/resolve/resolv.conf", "/run/NetworkManager/no-stub-resolv.conf"];

    /// Reads `/etc/resolv.conf`. Returns empty settings if the file cannot be read.
    #[must_use]
    pub fn read() -> Self {
        Self::read_at(Path::new(Self::PATH)).unwrap_or_default()
    }

    /// Reads the `resolv.conf` at `path`. Returns empty settings if the file does not exist.
    pub fn read_at(path: &Path) -> Result<Self, KernelError> {
        Ok(Self::parse(&directory::read(path)?.unwrap_or_default()))
    }

    /// Parses the content of a `resolv.conf`.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut conf = Self::default();
        for line in text.split('\n') {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") => conf.nameservers.extend(words.next().map(str::to_owned)),
                // The last `search` or `domain` line wins. systemd-resolved writes `search .` for no domain.
                Some("search" | "domain") => conf.search = words.filter(|word| *word != ".").map(Into::into).collect(),
                Some("options") => conf.options.extend(words.map(str::to_owned)),
                _ => continue,
            }
            conf.lines.push(line.to_owned());
        }
        conf.ndots = conf.options.iter().rev().find_map(|word| word.strip_prefix("ndots:")?.parse().ok());
        conf
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_is_read_as_people_write_it() {
        let conf = ResolvConf::parse(
            "# nameserver 192.0.2.1\r\n\tnameserver\t192.0.2.53 # office\r\ndomain old.example\nnameserver fe80::1%lo\n\
             search a.example b.example ; comment\n",
        );
        assert_eq!(conf.nameservers, ["192.0.2.53", "fe80::1%lo"]);
        assert_eq!(conf.search, ["a.example", "b.example"]);
        assert_eq!(ResolvConf::parse("search .\n").search, [""; 0]);
    }
}
