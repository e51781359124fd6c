//! Lists the ingress ports for `cnm overlay` and `cnm graph`, from the status of the daemon `overlay-agent`.

use std::collections::BTreeMap;

use agent_protocol::status::{Network, Status};
use agent_protocol::{EndpointDetails, IngressPort};
use model::{Protocol, Readiness};

/// An ingress port and its containers. The derived `Ord` compares the fields in this order, so that consecutive ports
/// of one network and protocol sort next to each other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PortEntry<'a> {
    network: &'a str,
    /// The IP protocol number, like 6 for TCP.
    protocol: u8,
    port: u16,
    /// The containers that serve the port, each with its host.
    containers: Vec<String>,
}

impl PortEntry<'_> {
    /// Whether `next` has the following port number, and the same network, protocol and containers.
    fn is_continued_by(&self, next: &Self) -> bool {
        self.network == next.network
            && self.protocol == next.protocol
            && self.port.checked_add(1) == Some(next.port)
            && self.containers == next.containers
    }
}

/// The minimum number of consecutive ports that [`port_rows`] merges into one row, like `8000-8099/tcp`.
const MIN_RANGE: usize = 17;

/// Describes each ingress port of a network, like `8080/tcp of all hosts → web (host1)`.
pub(crate) fn list_ingress_ports(status: &Status, network: &str) -> Vec<String> {
    let describe = |PortEntry { protocol, port, containers, .. }| {
        format!("{port}/{} of all hosts → {}", protocol_name(protocol), containers.join(", "))
    };
    let networks = status.networks.iter().filter(|other| other.definition.name == network);
    list_entries(networks, |_, _| None).into_iter().map(describe).collect()
}

/// Returns a table row (network, port, containers) for each ingress port. At least [`MIN_RANGE`] consecutive ports
/// with the same containers share one row, like `8000-8099/tcp`.
///
/// A container is marked "not listening" if it refuses connections to the port, and with the cause, such as "drained",
/// if it is not ready.
pub(crate) fn port_rows(status: &Status) -> Vec<[String; 3]> {
    let mut ports = list_entries(&status.networks, |endpoint, port| {
        // `endpoint.ports` has one entry for each address family of a port. The container counts as listening unless
        // all these entries are closed.
        let mut entries =
            endpoint.ports.range(lower_bound(port)..).take_while(|other| lower_bound(other) == lower_bound(port));
        match endpoint.readiness() {
            Readiness::Ready if entries.all(|entry| entry.closed) => Some("not listening"),
            Readiness::Ready => None,
            readiness => Some(readiness.name()),
        }
    });
    ports.sort();

    // The map sorts the rows by network, first port and protocol.
    let mut rows = BTreeMap::new();
    for range in ports.chunk_by(PortEntry::is_continued_by) {
        let ports_per_row = if range.len() < MIN_RANGE { 1 } else { range.len() };
        for row in range.chunks(ports_per_row) {
            let PortEntry { network, protocol, port: first, containers } = &row[0];
            let last = row[1..].last().map(|last| format!("-{}", last.port)).unwrap_or_default();
            let port = format!("{first}{last}/{}", protocol_name(*protocol));
            rows.insert((network, first, protocol), [(*network).to_owned(), port, containers.join(", ")]);
        }
    }
    rows.into_values().collect()
}

/// Returns a search key for a sorted set of `IngressPort`s. The key has the protocol and port number of `port`, and the
/// lowest values in its other fields. So the set's entries for that protocol and port number begin at the key.
fn lower_bound(port: &IngressPort) -> IngressPort {
    IngressPort { target: ([0; 4], 0).into(), closed: false, ..*port }
}

/// Lists the ingress ports, sorted by network, port and protocol. A container is a string like `web (host1, drained)`.
/// The parentheses hold its host, followed by the string that the function `remark` returns for the container and port.
fn list_entries<'a>(
    networks: impl IntoIterator<Item = &'a Network>,
    remark: impl Fn(&EndpointDetails, &IngressPort) -> Option<&'static str>,
) -> Vec<PortEntry<'a>> {
    let mut ports: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for network in networks {
        for located in &network.endpoints {
            for port in &located.endpoint.ports {
                let containers = ports.entry((&network.definition.name, port.port, port.protocol)).or_default();
                let name = located.endpoint.short_name();
                let remark = remark(&located.endpoint, port).map(|remark| format!(", {remark}")).unwrap_or_default();
                let text = format!("{name} ({}{remark})", located.host);
                // A dual-stack container has two entries for the port, one per address family. List it only once.
                if !containers.contains(&text) {
                    containers.push(text);
                }
            }
        }
    }
    let entries = ports.into_iter();
    entries.map(|((network, port, protocol), containers)| PortEntry { network, protocol, port, containers }).collect()
}

pub(crate) fn protocol_name(number: u8) -> String {
    Protocol::of_number(number).map_or_else(|| number.to_string(), |known| known.to_string())
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_containers_of_each_port_are_listed_once() {
        let endpoint = |host: &str, name: &str, targets: &[&str]| {
            let ports: Vec<_> =
                targets.iter().map(|target| json!({"protocol": 6, "port": 8080, "target": target})).collect();
            json!({"host": host, "mac": "02:42:0a:5e:07:03", "addresses": [], "names": ["id", name], "ports": ports})
        };
        let endpoints = [
            endpoint("one", "web1", &["10.94.1.2:80", "[fd00::2]:80"]),
            endpoint("two", "web2", &["10.94.2.2:80"]),
            endpoint("two", "db", &[]),
        ];
        let network =
            json!({"name": "shop", "vni": 94, "port": 4789, "mtu": 1450, "subnets": [], "endpoints": endpoints});
        let status = Status::deserialize(json!({"networks": [network]})).unwrap();
        assert_eq!(list_ingress_ports(&status, "shop"), ["8080/tcp of all hosts → web1 (one), web2 (two)"]);
        assert!(list_ingress_ports(&status, "other").is_empty());
    }
}
