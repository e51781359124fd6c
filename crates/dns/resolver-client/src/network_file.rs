//! Parses and prints a network's file, from which the resolver learns the DNS names of the network's containers.
//!
//! The first line is `GATEWAYS UPSTREAM_SERVERS`. The upstream servers are optional, and replace the host's DNS
//! servers. Every further line is one container (module `container_line`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use itertools::Itertools;
use model::{AttachmentId, DnsEntry, KernelNames, ReadinessCauses, is_domain_name};

use crate::container_line::{
    Container, PREFER_LOCAL, endpoint_hash, format_line, parse_addresses, read_causes, with_causes,
};

/// The placeholder in a line that was imported from podman's own `dnsname` plugin. That plugin stores only addresses
/// and names, so the placeholder stands in for the container id and for the endpoint hash.
const IMPORTED_ID: &str = "-";

/// The content of the file of one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkFile {
    /// The host's addresses in the network (the gateways). The resolver listens on them.
    pub gateways: BTreeSet<IpAddr>,
    /// The network's upstream servers.
    pub upstream_servers: Vec<IpAddr>,
    /// Whether the network is internal. The file's name says that, not its content.
    pub(crate) internal: bool,
    /// The lines of containers on this host.
    local: Vec<String>,
}

impl NetworkFile {
    /// Parses the content of a network's file, and ignores invalid fields.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut lines = text.lines();
        let first = lines.next().unwrap_or_default();
        let (gateways, upstream_servers) = first.split_once(' ').unwrap_or((first, ""));
        Self {
            gateways: parse_addresses(gateways).collect(),
            upstream_servers: parse_addresses(upstream_servers).collect(),
            internal: false,
            local: lines.map(str::to_owned).collect(),
        }
    }

    /// Returns the network's containers on this host.
    pub fn containers(&self) -> impl Iterator<Item = Container> {
        self.local.iter().map(|line| Container::parse(line))
    }

    /// Returns the containers that `later` lacks. It has the same lines in the same order, except for removed ones.
    pub(crate) fn containers_missing_in(&self, later: &Self) -> impl Iterator<Item = Container> {
        let mut kept = later.local.iter().peekable();
        self.local.iter().filter(move |line| kept.next_if_eq(line).is_none()).map(|line| Container::parse(line))
    }

    /// Adds a container that podman's own `dnsname` plugin has connected. `hosts` is a line like in `/etc/hosts`.
    pub(crate) fn import_hosts_line(&mut self, hosts: &str) {
        let mut words = hosts.split_whitespace();
        let Some(address) = words.next().and_then(|word| word.parse().ok()) else { return };
        let names: Vec<&str> = words.filter(|name| is_domain_name(name)).chain([IMPORTED_ID]).collect();
        let line = format_line(IMPORTED_ID, &[address], &names);
        // The last item of `names` is the placeholder `IMPORTED_ID`, so the container has a valid DNS name only if
        // there are at least two items.
        if names.len() > 1 && !self.local.contains(&line) {
            self.local.push(line);
        }
    }

    /// Adds an attachment's line, or replaces it if it exists. Also stores the network's settings that `entry`
    /// specifies.
    pub(crate) fn set(&mut self, entry: &DnsEntry) {
        // A repair must not undo `cnm drain` or a failed health check.
        let first_causes = ReadinessCauses { is_drained: false, health: entry.first_health };
        let causes = self.causes(&entry.attachment).unwrap_or(first_causes);
        self.remove(&entry.attachment, &entry.addresses);
        self.internal = entry.internal;
        self.gateways.extend(&entry.servers);
        if let Some(forward) = &entry.forward {
            self.upstream_servers.clone_from(forward);
        }
        self.local.push(with_causes(&local_line(entry), causes));
    }

    /// Returns why an attachment's container is not ready. `None` if the attachment has no line.
    pub(crate) fn causes(&self, attachment: &AttachmentId) -> Option<ReadinessCauses> {
        let hash = attachment.tag().endpoint;
        self.local.iter().find(|line| endpoint_hash(line) == hash).map(|line| read_causes(line))
    }

    pub(crate) fn set_causes(&mut self, attachment: &AttachmentId, causes: ReadinessCauses) {
        let hash = attachment.tag().endpoint;
        for line in self.local.iter_mut().filter(|line| endpoint_hash(line) == hash) {
            *line = with_causes(line, causes);
        }
    }

    /// Replaces the IPv4 address in the entry of an attachment.
    pub(crate) fn set_ipv4(&mut self, attachment: &AttachmentId, address: Ipv4Addr) {
        let hash = attachment.tag().endpoint;
        for line in self.local.iter_mut().filter(|line| endpoint_hash(line) == hash) {
            if let [id, _, rest] = line.splitn(3, ' ').collect::<Vec<_>>()[..] {
                *line = format!("{id} {address} {rest}");
            }
        }
    }

    /// Whether the file has everything that `entry` specifies: the container's addresses and names, and the network's
    /// gateways and upstream servers.
    pub(crate) fn contains(&self, entry: &DnsEntry) -> bool {
        let expected = local_line(entry);
        let hash = entry.attachment.tag().endpoint;
        // Compare only the start of the stored line, because further DNS names may follow the expected names.
        let start = expected.trim_suffix(&hash);
        let is_same = |line: &String| {
            endpoint_hash(line) == hash && with_causes(line, ReadinessCauses::default()).starts_with(start)
        };
        entry.servers.iter().all(|gateway| self.gateways.contains(gateway))
            && entry.forward.as_ref().is_none_or(|forward| *forward == self.upstream_servers)
            && self.local.iter().any(is_same)
    }

    /// Removes the line of `attachment`.
    ///
    /// Lines that were imported from podman's own `dnsname` plugin do not say which attachment they belong to. Such a
    /// line is removed if it has one of the container's `addresses`.
    pub(crate) fn remove(&mut self, attachment: &AttachmentId, addresses: &[IpAddr]) {
        self.remove_by_hash(&attachment.tag().endpoint, addresses);
    }

    /// Like [`Self::remove`], for the attachment with this endpoint hash.
    pub(crate) fn remove_by_hash(&mut self, hash: &str, addresses: &[IpAddr]) {
        let has_address = |line: &str| {
            let address_fields = line.split(' ').skip(1).take(2);
            address_fields.filter_map(|ip| ip.parse().ok()).any(|ip| addresses.contains(&ip))
        };
        self.local.retain(|line| match endpoint_hash(line) {
            IMPORTED_ID => !has_address(line),
            stored_hash => stored_hash != hash,
        });
    }

    /// Removes the entries of all attachments except the `valid` ones.
    pub(crate) fn retain(&mut self, valid: &[AttachmentId]) {
        let mut hashes: BTreeSet<String> = valid.iter().map(|attachment| attachment.tag().endpoint).collect();
        if !valid.is_empty() {
            // Keep the lines that were imported from podman's `dnsname` plugin: they may belong to one of the `valid`
            // attachments.
            hashes.insert(IMPORTED_ID.to_owned());
        }
        self.local.retain(|line| hashes.contains(endpoint_hash(line)));
    }

    /// Whether no container on this host has an entry.
    pub(crate) const fn is_unused(&self) -> bool {
        self.local.is_empty()
    }

    /// Returns the containers on this host, by their addresses.
    #[must_use]
    pub fn local_containers(&self) -> BTreeMap<IpAddr, Container> {
        let mut by_address = BTreeMap::new();
        for container in self.containers() {
            by_address.extend(container.addresses.iter().map(|address| (*address, container.clone())));
        }
        by_address
    }
}

impl fmt::Display for NetworkFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.upstream_servers.is_empty() { "" } else { " " };
        writeln!(f, "{}{separator}{}", self.gateways.iter().format(","), self.upstream_servers.iter().format(","))?;
        self.local.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}

/// Formats the line of a container on this host: `ID IPV4 IPV6 NAMES,HASH`.
fn local_line(entry: &DnsEntry) -> String {
    let hash = entry.attachment.tag().endpoint;
    let names: Vec<&str> = entry.names.iter().map(String::as_str).chain([hash.as_str()]).collect();
    let preference = if entry.prefers_local { PREFER_LOCAL } else { "" };
    format_line(&format!("{}{preference}", entry.attachment.container), &entry.addresses, &names)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use model::{EndpointMode, Readiness, RuntimeResolver};
    use proptest::prelude::*;

    use super::*;
    use crate::container_line::{RemoteEntry, host_of};

    fn entry(container: &str, ifname: &str, addresses: &[&str]) -> DnsEntry {
        DnsEntry {
            attachment: AttachmentId::new("web", container, ifname),
            names: vec!["db".into(), "db.dns.podman".into()],
            domain: Some("dns.podman".into()),
            addresses: addresses.iter().map(|ip| ip.parse().unwrap()).collect(),
            servers: vec!["10.1.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
            forward: None,
            internal: false,
            endpoint_mode: EndpointMode::RoundRobin,
            prefers_local: false,
            first_health: Readiness::Ready,
            runtime_resolver: RuntimeResolver::Absent,
        }
    }

    fn remote(id: &str, names: &[&str]) -> RemoteEntry {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        RemoteEntry {
            host: "192.0.2.2".parse().unwrap(),
            round_trip: Duration::ZERO,
            id: id.into(),
            addresses: vec!["10.1.2.2".parse().unwrap()],
            names,
            readiness: Readiness::Ready,
        }
    }

    #[test]
    fn a_repair_keeps_why_a_container_is_not_ready() {
        let mut file = NetworkFile::default();
        let entry = DnsEntry { first_health: Readiness::Starting, ..entry("c0ffee", "eth0", &["10.1.0.2"]) };
        file.set(&entry);
        assert_eq!(file.containers().next().unwrap().readiness, Readiness::Starting);

        let causes = ReadinessCauses { is_drained: true, health: Readiness::Unhealthy };
        file.set_causes(&entry.attachment, causes);
        assert!(file.contains(&entry));
        file.set(&entry);
        assert_eq!(file.causes(&entry.attachment), Some(causes));
        assert!(file.to_string().contains("\nc0ffee!drained!unhealthy 10.1.0.2 "));
    }

    #[test]
    fn a_remote_line_has_both_the_readiness_and_the_round_trip_time() {
        let round_trip = Duration::from_millis(5);
        let line = RemoteEntry { readiness: Readiness::Paused, round_trip, ..remote("cafe", &["web"]) }.line().unwrap();
        assert_eq!(line, "@192.0.2.2/cafe!paused+5000 10.1.2.2  web");
        let container = Container::parse(&line);
        assert_eq!(
            (&*container.id, container.readiness, container.round_trip),
            ("cafe", Readiness::Paused, round_trip)
        );
    }

    #[test]
    fn del_removes_the_entries_of_dnsmasq_for_both_families() {
        let mut file = NetworkFile::default();
        file.import_hosts_line("10.1.0.2 db");
        file.import_hosts_line("fd00::2 db");
        let DnsEntry { attachment, addresses, .. } = entry("c0ffee", "eth0", &["10.1.0.2", "fd00::2"]);
        file.remove(&attachment, &addresses[..1]);
        assert!(!file.is_unused());
        file.remove(&attachment, &addresses[1..]);
        assert!(file.is_unused());
    }

    #[test]
    fn the_file_has_a_line_for_each_container() {
        let mut file = NetworkFile::default();
        file.set(&entry("c0ffee", "eth0", &["10.1.0.2", "fd00::2"]));
        file.set(&entry("beef", "eth0", &["fd00::3"]));
        let text = "10.1.0.1,fd00::1\n\
            c0ffee 10.1.0.2 fd00::2 db,db.dns.podman,a9bcd915bbe82469\n\
            beef  fd00::3 db,db.dns.podman,f55741b053c40991\n";
        assert_eq!(file.to_string(), text);
        assert_eq!(NetworkFile::parse(text), file);
    }

    #[test]
    fn the_first_line_has_the_dns_servers_of_the_network() {
        let servers = vec!["10.1.0.53".parse().unwrap(), "fd00::53".parse().unwrap()];
        for own in [Vec::new(), vec!["10.1.0.1".parse().unwrap()]] {
            let mut file = NetworkFile::default();
            let first =
                DnsEntry { servers: own, forward: Some(servers.clone()), ..entry("c0ffee", "eth0", &["10.1.0.2"]) };
            file.set(&first);
            // CHECK and REPAIR do not know the upstream servers, and must not clear them.
            file.set(&DnsEntry { forward: None, ..first.clone() });
            assert!(file.contains(&first), "{file}");
            assert_eq!(NetworkFile::parse(&file.to_string()), file);
            file.set(&DnsEntry { forward: Some(Vec::new()), ..first.clone() });
            assert!(!file.contains(&first), "{file}");
        }
    }

    #[test]
    fn each_interface_of_a_container_has_its_own_entry() {
        let (first, second) = (entry("c0ffee", "eth0", &["10.1.0.2"]), entry("c0ffee", "eth1", &["10.1.0.3"]));
        let mut file = NetworkFile::default();
        file.set(&first);
        file.set(&second);
        file.set(&second);
        assert!(file.contains(&first) && file.contains(&second) && file.to_string().lines().count() == 3, "{file}");
        file.remove(&first.attachment, &[]);
        assert!(!file.contains(&first) && file.contains(&second), "{file}");
        file.retain(&[first.attachment]);
        assert!(file.is_unused());
    }

    #[test]
    fn containers_of_another_plugin_are_known_by_their_address() {
        let mut file = NetworkFile::default();
        for line in ["10.1.0.2\tone\tdb", "10.1.0.3 two", "10.1.0.3 two", "x y", "10.1.0.4", ""] {
            file.import_hosts_line(line);
        }
        assert_eq!(file.to_string(), "\n- 10.1.0.2  one,db,-\n- 10.1.0.3  two,-\n");
        assert_eq!(file.containers().next().unwrap().names, ["one", "db"]);
        let attachment = AttachmentId::new("web", "c0ffee", "eth0");
        file.retain(std::slice::from_ref(&attachment));
        file.remove(&attachment, &[]);
        assert_eq!(file.containers().count(), 2);
        file.remove(&attachment, &["10.1.0.3".parse().unwrap()]);
        // Another container has got the address.
        file.set(&entry("beef", "eth0", &["10.1.0.2"]));
        assert_eq!(file.containers().count(), 1);
        assert!(file.contains(&entry("beef", "eth0", &["10.1.0.2"])));
    }

    #[test]
    fn names_on_this_host_are_found_by_address() {
        let mut file = NetworkFile::default();
        file.set(&entry("c0ffee", "eth0", &["10.1.0.2", "fd00::2"]));
        let names = file.local_containers();
        assert_eq!(names.len(), 2);
        assert_eq!(names[&"fd00::2".parse::<IpAddr>().unwrap()].names, ["db", "db.dns.podman"]);
    }

    #[test]
    fn entries_of_other_hosts_cannot_add_lines_or_columns() {
        let line = remote("cafe", &["a b", "web-1", "x\n10.1.0.9", "a,b"]).line().unwrap();
        assert_eq!(line, "@192.0.2.2/cafe 10.1.2.2  web-1");
        assert_eq!(host_of(&line), Some("192.0.2.2".parse().unwrap()));
        assert_eq!(remote("cafe", &["a b"]).line(), None);
        assert_eq!(remote("ca fe", &["web-1"]).line(), None);
    }

    proptest! {
        #[test]
        fn any_text_can_be_parsed(text in "[a-z0-9@!+,. \n/:]{0,80}") {
            let file = NetworkFile::parse(&text);
            let _ = file.local_containers();
            prop_assert_eq!(NetworkFile::parse(&file.to_string()), file);
        }
    }
}
