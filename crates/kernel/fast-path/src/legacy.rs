//! Reads the rules of `iptables-legacy`, whose changes the kernel does not report.
//!
//! The rules come from the kernel (`linux/netfilter_ipv4/ip_tables.h`), because cnm's image has no `iptables-save`, and
//! because they are read twice a second.

use std::io;
use std::os::fd::AsRawFd;

use model::{Family, KernelError};
use netlink::{read_text, read_u16, read_u32};
use nix::errno::Errno;
use nix::libc::{self, SOL_IP, SOL_IPV6};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use crate::firewalls::{ForeignChain, is_managed};

const SO_GET_INFO: i32 = 64;
const SO_GET_ENTRIES: i32 = 65;
/// The length of `struct ipt_getinfo`, which ends with the size of the entries.
const INFO_LENGTH: usize = 84;
/// The length of `struct ipt_get_entries`: the table's name, the size of the entries, and padding.
const ENTRIES_HEADER: usize = 40;
const NAME_LENGTH: usize = 32;
/// The length of the header of a match or a target: its size, name and revision.
const EXTENSION_HEADER: usize = 32;
/// The verdict of a standard target that drops. Accepting, returning and jumping have other values.
const DROP: i32 = -1;

/// The rules of all legacy tables except `nat`, which judges only a connection's first packet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LegacyRules(Vec<(String, Vec<Entry>)>);

/// A rule, a policy or the beginning of a chain, without its counters.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    /// The addresses, interfaces and protocol to match.
    header: Vec<u8>,
    matches: Vec<u8>,
    target: Vec<u8>,
}

impl LegacyRules {
    pub(crate) fn read() -> Result<Self, KernelError> {
        let mut tables = Vec::new();
        for family in Family::BOTH {
            // Asking for another table would create it.
            for table in netfilter::list_legacy_tables(family)?.lines().filter(|table| *table != "nat") {
                let bytes = read_table(family, table)
                    .map_err(|error| KernelError::io(format!("read the table {table} of iptables-legacy"), &error))?;
                tables.push((table.to_owned(), parse_entries(family, &bytes)));
            }
        }
        Ok(Self(tables))
    }

    /// Returns an item for each foreign rule or policy that does more than accept, return or jump.
    pub(crate) fn list_foreign_chains(&self) -> Vec<ForeignChain> {
        let mut foreign = Vec::new();
        for (table, entries) in &self.0 {
            // The built-in chains come first, and have no entry with their name.
            let mut chain = String::new();
            for entry in entries {
                let (target, data) = split_extension(&entry.target);
                if target == "ERROR" {
                    chain = read_text(data);
                    continue;
                }
                let uses_ipset = entry.uses_ipset();
                let acts = !target.is_empty() || read_u32(data).cast_signed() == DROP;
                if (acts || uses_ipset) && !is_managed(table, &chain) {
                    foreign.push(ForeignChain { place: format!("the table {table} of iptables-legacy"), uses_ipset });
                }
            }
        }
        foreign
    }
}

impl Entry {
    fn uses_ipset(&self) -> bool {
        let mut matches = &self.matches[..];
        while let Some((first, rest)) = matches.split_at_checked(usize::from(read_u16(matches)).max(EXTENSION_HEADER)) {
            if split_extension(first).0 == "set" {
                return true;
            }
            matches = rest;
        }
        false
    }
}

/// Returns the name and the data of a match or a target. The standard target has an empty name.
fn split_extension(extension: &[u8]) -> (String, &[u8]) {
    let (header, data) = extension.split_at_checked(EXTENSION_HEADER).unwrap_or_default();
    (read_text(header.get(2..).unwrap_or_default()), data)
}

/// Parses a sequence of `struct ipt_entry` or `struct ip6t_entry`.
fn parse_entries(family: Family, mut bytes: &[u8]) -> Vec<Entry> {
    // The positions of the fields `nfcache`, `target_offset` and `elems`. `next_offset` follows `target_offset`.
    let (header_end, offsets, matches_start) = if family.is_v6() { (136, 140, 168) } else { (84, 88, 112) };
    let mut entries = Vec::new();
    while bytes.len() >= matches_start {
        let target_start = usize::from(read_u16(&bytes[offsets..]));
        let end = usize::from(read_u16(&bytes[offsets + 2..]));
        let (Some(matches), Some(target)) = (bytes.get(matches_start..target_start), bytes.get(target_start..end))
        else {
            break;
        };
        entries.push(Entry { header: bytes[..header_end].into(), matches: matches.into(), target: target.into() });
        bytes = &bytes[end..];
    }
    entries
}

fn read_table(family: Family, table: &str) -> io::Result<Vec<u8>> {
    let request = |length: usize| {
        let mut buffer = table.as_bytes().to_vec();
        buffer.resize(length, 0);
        buffer
    };
    loop {
        let info = get_option(family, SO_GET_INFO, request(INFO_LENGTH))?;
        let size = &info[INFO_LENGTH - 4..];
        let mut entries = request(ENTRIES_HEADER + read_u32(size) as usize);
        entries[NAME_LENGTH..NAME_LENGTH + 4].copy_from_slice(size);
        match get_option(family, SO_GET_ENTRIES, entries) {
            // The table has got another size between the two calls.
            Err(Errno::EAGAIN) => {}
            entries => return Ok(entries?.split_off(ENTRIES_HEADER)),
        }
    }
}

/// Calls getsockopt(2), which reads its request from `buffer`, and writes the reply into it.
#[expect(unsafe_code, reason = "nix has no socket options with a request")]
fn get_option(family: Family, option: i32, mut buffer: Vec<u8>) -> nix::Result<Vec<u8>> {
    let (domain, level) = if family.is_v6() { (AddressFamily::Inet6, SOL_IPV6) } else { (AddressFamily::Inet, SOL_IP) };
    let socket = socket(domain, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    let mut length = buffer.len() as libc::socklen_t;
    // SAFETY: the kernel accesses at most `length` bytes of `buffer`.
    let result =
        unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, buffer.as_mut_ptr().cast(), &raw mut length) };
    Errno::result(result).map(|_| buffer)
}
