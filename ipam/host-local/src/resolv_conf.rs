//! Implements `host-local`'s key `resolvConf`: reads the DNS settings for the CNI result from a file like
//! /etc/resolv.conf.
//!
//! This parser follows the reference plugin, in which `search` lines accumulate. The crate `resolver-client` has a
//! separate parser that follows resolv.conf(5), in which the last `search` line wins.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use cni_protocol::Dns;
use nix::sys::statfs::{PROC_SUPER_MAGIC, statfs};

use crate::error::Error;

/// The maximum size of the `resolvConf` file. A larger file cannot be a real resolv.conf(5).
const MAX_SIZE: u64 = 1 << 20;

/// Reads a resolv.conf like the reference plugin: the last `domain` wins, `nameserver`, `search` and `options`
/// accumulate, and other keywords are ignored.
pub(crate) fn read(path: &Path) -> Result<Dns, Error> {
    let failed = |source| Error::io("read resolvConf", path, source);
    let refused = |reason| Error::broken(path, reason);
    // Refuse FIFOs and files in /proc: reading a FIFO blocks, and reading /proc/kmsg consumes kernel log messages.
    if path.metadata().map_err(failed)?.file_type().is_fifo() || is_procfs(path).map_err(failed)? {
        return Err(refused("resolvConf must be an ordinary file"));
    }
    let mut text = Vec::new();
    File::open(path).and_then(|file| file.take(MAX_SIZE + 1).read_to_end(&mut text)).map_err(failed)?;
    if text.len() as u64 > MAX_SIZE {
        return Err(refused("resolvConf is larger than 1 MiB"));
    }
    Ok(parse(&String::from_utf8_lossy(&text)))
}

fn is_procfs(path: &Path) -> io::Result<bool> {
    Ok(statfs(path)?.filesystem_type() == PROC_SUPER_MAGIC)
}

fn parse(text: &str) -> Dns {
    let mut dns = Dns::default();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        let mut words = line.split_whitespace();
        let (Some(keyword), Some(first)) = (words.next(), words.next()) else { continue };
        let all = std::iter::once(first).chain(words).map(String::from);
        match keyword {
            "nameserver" => dns.nameservers.push(first.into()),
            "domain" => dns.domain = first.into(),
            "search" => dns.search.extend(all),
            "options" => dns.options.extend(all),
            _ => {}
        }
    }
    dns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_add_up_and_unknown_ones_are_ignored() {
        let dns = parse(
            "# comment\n; comment\nnameserver 192.0.2.1\n nameserver 2001:db8::1 trailing\ndomain a.example\n\
             domain b.example\nsearch one two\nsearch three\noptions ndots:2 rotate\nsortlist 1.2.3.4\nnameserver\n\n",
        );
        assert_eq!(dns.nameservers, ["192.0.2.1", "2001:db8::1"]);
        assert_eq!(dns.domain, "b.example");
        assert_eq!(dns.search, ["one", "two", "three"]);
        assert_eq!(dns.options, ["ndots:2", "rotate"]);
    }

    #[test]
    fn devices_and_proc_files_are_refused() {
        assert!(read(Path::new("/dev/zero")).expect_err("refused").to_string().contains("larger than 1 MiB"));
        assert_eq!(read(Path::new("/nonexistent")).expect_err("refused").code(), cni_protocol::Code::Io);
        let error = read(Path::new("/proc/kmsg")).expect_err("refused").to_string();
        assert!(error.contains("must be an ordinary file"), "{error}");
        assert_eq!(read(Path::new("/dev/null")).expect("no nameserver"), Dns::default());
    }
}
