//! The sysctls of a network namespace (`net.ipv4.conf`, `net.ipv6.conf`). Each link has its own.

use std::collections::BTreeMap;

use model::Family;

use crate::refusal::Refusal;
use crate::{EINVAL, ENOENT};

/// Sysctls `net/ipv4/conf/<link>/…` and their values in a new network namespace.
const V4: &[(&str, i32)] = &[
    ("accept_local", 0),
    ("accept_redirects", 1),
    ("accept_source_route", 1),
    ("arp_accept", 0),
    ("arp_announce", 0),
    ("arp_filter", 0),
    ("arp_ignore", 0),
    ("arp_notify", 0),
    ("forwarding", 0),
    ("log_martians", 0),
    ("promote_secondaries", 0),
    ("proxy_arp", 0),
    ("route_localnet", 0),
    ("rp_filter", 0),
    ("secure_redirects", 1),
    ("send_redirects", 1),
    ("src_valid_mark", 0),
];

/// Sysctls `net/ipv6/conf/<link>/…` and their values in a new network namespace.
const V6: &[(&str, i32)] = &[
    ("accept_dad", 1),
    ("accept_ra", 1),
    ("accept_redirects", 1),
    ("accept_source_route", 0),
    ("addr_gen_mode", 0),
    ("autoconf", 1),
    ("dad_transmits", 1),
    ("disable_ipv6", 0),
    ("enhanced_dad", 1),
    ("forwarding", 0),
    ("hop_limit", 64),
    ("keep_addr_on_down", 0),
    ("ndisc_notify", 0),
    ("optimistic_dad", 0),
    ("proxy_ndp", 0),
    ("use_tempaddr", 0),
];

/// Sysctls whose initial values differ from [`V4`] and [`V6`]: family, link, name, value.
const EXCEPTIONS: &[(Family, &str, &str, i32)] = &[
    (Family::V4, "all", "accept_source_route", 0),
    (Family::V6, "all", "accept_dad", 0),
    (Family::V6, "lo", "accept_dad", -1),
    (Family::V6, "lo", "use_tempaddr", -1),
];

/// Applies the [`EXCEPTIONS`] for a link to its sysctl values.
fn set_exceptions(family: Family, link: &str, values: &mut [i32]) {
    for (_, _, name, value) in
        EXCEPTIONS.iter().filter(|(of_family, of_link, ..)| (*of_family, *of_link) == (family, link))
    {
        if let Some(at) = position(family, name) {
            values[at] = *value;
        }
    }
}

const fn table(family: Family) -> &'static [(&'static str, i32)] {
    if family.is_v6() { V6 } else { V4 }
}

fn position(family: Family, name: &str) -> Option<usize> {
    table(family).iter().position(|(known, _)| *known == name)
}

/// Returns the sysctl values of a link in a new network namespace.
fn initial(family: Family, link: &str) -> Vec<i32> {
    let mut values = table(family).iter().map(|(_, value)| *value).collect::<Vec<_>>();
    set_exceptions(family, link, &mut values);
    values
}

/// Splits `net/ipv4/conf/<link>/<name>` into the family, the link and the position in the table.
fn parse(key: &str) -> Option<(Family, &str, usize)> {
    // `ip_forward` is an alias of `conf/all/forwarding`.
    let key = if key == "net/ipv4/ip_forward" { "net/ipv4/conf/all/forwarding" } else { key };
    let (version, rest) = key.strip_prefix("net/ipv")?.split_once("/conf/")?;
    let (link, name) = rest.rsplit_once('/')?;
    let family = if version == "6" { Family::V6 } else { Family::V4 };
    Some((family, link, position(family, name)?))
}

/// The sysctls of a network namespace and their values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sysctls {
    /// The values of each link in the order of the table, also of `all` and `default`.
    v4: BTreeMap<String, Vec<i32>>,
    v6: BTreeMap<String, Vec<i32>>,
}

impl Sysctls {
    pub(crate) fn new() -> Self {
        let defaults = |family| ["all", "default"].map(|link| (link.to_owned(), initial(family, link))).into();
        Self { v4: defaults(Family::V4), v6: defaults(Family::V6) }
    }

    const fn links_mut(&mut self, family: Family) -> &mut BTreeMap<String, Vec<i32>> {
        if family.is_v6() { &mut self.v6 } else { &mut self.v4 }
    }

    /// Adds the sysctls of a new link, with the values of `default`. Without `ipv6` it gets only the IPv4 sysctls.
    pub(crate) fn add_link(&mut self, link: &str, ipv6: bool) {
        self.copy_defaults(Family::V4, link);
        if ipv6 {
            self.add_ipv6(link);
        }
    }

    /// Adds the IPv6 sysctls of a link whose MTU allows IPv6 now.
    pub(crate) fn add_ipv6(&mut self, link: &str) {
        self.copy_defaults(Family::V6, link);
    }

    fn copy_defaults(&mut self, family: Family, link: &str) {
        let mut values = self.links_mut(family)["default"].clone();
        set_exceptions(family, link, &mut values);
        self.links_mut(family).insert(link.to_owned(), values);
    }

    /// Removes the sysctls of a deleted link.
    pub(crate) fn remove_link(&mut self, link: &str) {
        self.v4.remove(link);
        self.remove_ipv6(link);
    }

    /// Keeps the values of a link that gets another name.
    pub(crate) fn rename_link(&mut self, link: &str, new: &str) {
        for family in [&mut self.v4, &mut self.v6] {
            if let Some(values) = family.remove(link) {
                family.insert(new.to_owned(), values);
            }
        }
    }

    /// Removes the IPv6 sysctls of a link whose MTU is too small for IPv6 now.
    pub(crate) fn remove_ipv6(&mut self, link: &str) {
        self.v6.remove(link);
    }

    pub(crate) fn get(&self, key: &str) -> Option<i32> {
        let (family, link, at) = parse(key)?;
        Some((if family.is_v6() { &self.v6 } else { &self.v4 }).get(link)?[at])
    }

    /// Whether a sysctl is positive for a link or for `all`.
    pub(crate) fn is_set_for_link_or_all(&self, family: &str, link: &str, key: &str) -> bool {
        ["all", link].iter().any(|link| self.is_set(family, link, key))
    }

    /// Whether a sysctl is positive for a link.
    pub(crate) fn is_set(&self, family: &str, link: &str, key: &str) -> bool {
        self.get(&format!("net/{family}/conf/{link}/{key}")).is_some_and(|value| value > 0)
    }

    /// Writes a sysctl. `all/forwarding` and `all/disable_ipv6` also change the value of every link.
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Result<(), Refusal> {
        let old = self.get(key).ok_or((ENOENT, ""))?;
        let (family, link, at) = parse(key).ok_or((ENOENT, ""))?;
        let value = value.trim().parse().map_err(|_| (EINVAL, ""))?;
        let name = table(family)[at].0;
        let changes_all_links = link == "all" && (name == "forwarding" || name == "disable_ipv6");
        // The kernel changes the IPv4 links only if the value of `all` changes (`devinet_sysctl_forward`).
        if !family.is_v6() && changes_all_links && old == value {
            return Ok(());
        }
        let changed = self.links_mut(family).iter_mut().filter(|(each, _)| changes_all_links || *each == link);
        changed.for_each(|(_, values)| values[at] = value);
        Ok(())
    }

    /// Returns the sysctls whose values differ from their initial values.
    pub(crate) fn changed(&self) -> Vec<(String, i32)> {
        let mut changed = Vec::new();
        for (family, links) in [(Family::V4, &self.v4), (Family::V6, &self.v6)] {
            for (link, values) in links {
                let names = table(family).iter().map(|(name, _)| name);
                for ((name, value), initial) in names.zip(values).zip(initial(family, link)) {
                    if *value != initial {
                        changed.push((
                            format!("net/ipv{}/conf/{link}/{name}", if family.is_v6() { 6 } else { 4 }),
                            *value,
                        ));
                    }
                }
            }
        }
        changed
    }
}
