//! Reads and writes the published ports of an attachment: the entries of the capability `portMappings`.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cni_protocol::json::same_key;
use serde::Serialize;
use serde_json::{Value, json};

use crate::cache::SavedResult;
use crate::configuration::NetworkConfig;

/// The name of the capability by which a runtime passes published ports to the plugin `portmap`.
pub const PORT_MAPPINGS: &str = "portMappings";

/// One published port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PortMapping {
    /// The port on the host to which clients connect.
    pub host_port: u16,
    /// The port in the container that receives the connections.
    pub container_port: u16,
    /// The protocol in lower case, like `tcp`.
    pub protocol: String,
    /// The host address at which the port is published, as the runtime wrote it. `None` if it gave no address.
    #[serde(rename = "hostIP", skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<String>,
}

impl PortMapping {
    /// Parses a JSON list of port mappings. An entry without valid port numbers is silently skipped, because the plugin
    /// `portmap` reports that error.
    pub fn parse_list(list: &Value) -> Vec<Self> {
        list.as_array().into_iter().flatten().filter_map(Self::parse).collect()
    }

    /// Parses one entry of `portMappings`. `None` if it has no valid port numbers.
    pub fn parse(entry: &Value) -> Option<Self> {
        let port = |key| u16::try_from(find_field(entry, key)?.as_u64()?).ok();
        let text = |key| find_field(entry, key)?.as_str().filter(|text| !text.is_empty());
        Some(Self {
            host_port: port("hostPort")?,
            container_port: port("containerPort")?,
            protocol: text("protocol").unwrap_or("tcp").to_ascii_lowercase(),
            host_ip: text("hostIP").map(str::to_owned),
        })
    }

    /// Returns the host address of the port, or `None` for all addresses. `default` is the network's `defaultHostIP`.
    pub fn host_address(&self, default: Option<IpAddr>) -> Option<IpAddr> {
        let address: Option<IpAddr> = self.host_ip.as_deref().and_then(|address| address.parse().ok());
        address.map(|address| address.to_canonical()).or(default.filter(|default| *default != Ipv4Addr::UNSPECIFIED))
    }
}

/// Consecutive host ports that lead to consecutive ports of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortRange<'a> {
    /// The mapping of the lowest port, which has the protocol and the host address of all.
    pub first: &'a PortMapping,
    last: &'a PortMapping,
}

impl<'a> PortRange<'a> {
    /// Joins the mappings to ranges, in the order of their first mappings.
    pub fn join(mappings: &'a [PortMapping]) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        // Docker lists each port for IPv4 and then for IPv6, so several ranges grow at once.
        let mut by_next_ports = HashMap::new();
        for mapping in mappings {
            let PortMapping { host_port, container_port, protocol, host_ip } = mapping;
            let key = |step| (u32::from(*host_port) + step, u32::from(*container_port) + step, protocol, host_ip);
            let index = by_next_ports.remove(&key(0)).unwrap_or_else(|| {
                ranges.push(Self { first: mapping, last: mapping });
                ranges.len() - 1
            });
            ranges[index].last = mapping;
            by_next_ports.insert(key(1), index);
        }
        ranges
    }

    /// Returns the host's ports, like `8080` or `8000-8099`.
    pub fn host_ports(&self) -> String {
        describe_ports(self.first.host_port, self.last.host_port)
    }

    /// Returns the container's ports in the same form.
    pub fn container_ports(&self) -> String {
        describe_ports(self.first.container_port, self.last.container_port)
    }
}

fn describe_ports(first: u16, last: u16) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

/// Returns the value of a key in a JSON object. Keys are case-insensitive, as in Go: containerd writes `HostPort`.
fn find_field<'a>(object: &'a Value, key: &str) -> Option<&'a Value> {
    let (_, value) = object.as_object()?.iter().rfind(|(name, _)| same_key(name, key))?;
    Some(value)
}

impl SavedResult {
    /// Returns the ports that the runtime has requested, including those that are not published.
    pub fn port_mappings(&self) -> Vec<PortMapping> {
        self.capabilities.get(PORT_MAPPINGS).map(PortMapping::parse_list).unwrap_or_default()
    }

    /// Whether [`Self::port_mappings`] would return a port.
    pub fn has_port_mappings(&self) -> bool {
        let entries = self.capabilities.get(PORT_MAPPINGS).and_then(Value::as_array);
        entries.is_some_and(|entries| entries.iter().any(|entry| PortMapping::parse(entry).is_some()))
    }

    /// Returns the requested ports that the attachment's `network` publishes. Leaves out the mappings that `portmap`
    /// skips, as listed in `docs/reference/plugins/portmap.md`, and those at `::1`, which never answer.
    pub fn published_ports(&self, network: &NetworkConfig) -> Vec<PortMapping> {
        if !network.accepts_port_mappings() {
            return Vec::new();
        }
        let default = network.default_host_ip();
        let has_ipv4 = self.ips().any(|ip| ip.is_ipv4());
        let has_ipv6 = self.ips().any(|ip| ip.is_ipv6());

        let mut published = Vec::new();
        let mappings = self.port_mappings();
        let mut by_host_port: HashMap<_, Vec<&PortMapping>> = HashMap::with_capacity(mappings.len());
        for mapping in &mappings {
            let address = mapping.host_address(default);
            let same_port = by_host_port.entry((&mapping.protocol, mapping.host_port)).or_default();
            let is_taken = same_port.iter().any(|earlier| {
                earlier.container_port != mapping.container_port && overlap(earlier.host_address(default), address)
            });
            if is_taken {
                continue;
            }
            same_port.push(mapping);

            let is_published = match address {
                Some(IpAddr::V6(address)) => has_ipv6 && address != Ipv6Addr::LOCALHOST,
                Some(IpAddr::V4(address)) if !address.is_unspecified() => has_ipv4,
                // For an IPv6-only container, 0.0.0.0 means all addresses.
                _ => has_ipv4 || has_ipv6,
            };
            if is_published {
                published.push(mapping.clone());
            }
        }
        published
    }

    /// Appends a port to the attachment's `portMappings`. The existing entries are left unchanged, even if they are
    /// invalid.
    pub fn add_port_mapping(&mut self, mapping: &PortMapping) {
        if let Some(Value::Array(entries)) = self.capabilities.get_mut(PORT_MAPPINGS) {
            entries.push(json!(mapping));
        } else {
            self.capabilities.insert(PORT_MAPPINGS.into(), json!([mapping]));
        }
    }
}

impl NetworkConfig {
    /// Whether one of the network's plugins gets the ports to publish.
    pub fn accepts_port_mappings(&self) -> bool {
        self.plugins.iter().any(|plugin| plugin.capabilities.iter().any(|name| name == PORT_MAPPINGS))
    }
}

/// Whether two host addresses of one port get the same connections. `None` stands for both wildcard addresses. A
/// specific address takes precedence over a wildcard address, so these two do not overlap.
fn overlap(first: Option<IpAddr>, second: Option<IpAddr>) -> bool {
    match (first, second) {
        (None, Some(address)) | (Some(address), None) => address.is_unspecified(),
        _ => first == second,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_form_a_range_if_both_ends_count_up_with_one_protocol_and_address() {
        let mapping = |(host_port, container_port, protocol): (u16, u16, &str)| PortMapping {
            host_port,
            container_port,
            protocol: protocol.into(),
            host_ip: None,
        };
        let ports = [(10, 80, "tcp"), (10, 80, "udp"), (11, 81, "tcp"), (11, 81, "udp"), (12, 81, "tcp")];
        let mut mappings = Vec::from(ports.map(mapping));
        mappings.push(PortMapping { host_ip: Some("::".into()), ..mapping((12, 82, "udp")) });
        mappings.push(mapping((65535, 65535, "tcp")));
        let describe = |range: PortRange<'_>| format!("{}:{}", range.host_ports(), range.container_ports());
        let ranges = Vec::from_iter(PortRange::join(&mappings).into_iter().map(describe));
        assert_eq!(ranges, ["10-11:80-81", "10-11:80-81", "12:81", "12:82", "65535:65535"]);
    }

    fn web_port() -> PortMapping {
        PortMapping { host_port: 8080, container_port: 80, protocol: "tcp".into(), host_ip: None }
    }

    #[test]
    fn the_spellings_of_all_runtimes_give_the_same_mapping() {
        let list = json!([
            {"hostPort": 8080, "containerPort": 80},
            {"HostPort": 8080, "ContainerPort": 80, "Protocol": "TCP", "HostIP": ""},
        ]);
        assert_eq!(PortMapping::parse_list(&list), [web_port(), web_port()]);
    }

    /// Returns the container ports that `portmap` publishes for a container with the address `ip`. The mappings have
    /// the `host_ips`, the host port 8080, and the container ports 1, 2, …
    fn published(default_host_ip: &str, ip: Option<&str>, host_ips: &[&str]) -> Vec<u16> {
        let portmap =
            json!({"type": "portmap", "capabilities": {"portMappings": true}, "defaultHostIP": default_host_ip});
        let list = json!({"name": "web", "plugins": [portmap]}).to_string();
        let network = NetworkConfig::from_saved(list.as_bytes(), "/nonexistent".as_ref()).unwrap();
        let result = json!({"ips": [{"address": ip}]}).as_object().cloned();
        let mut saved = SavedResult { result, ..SavedResult::default() };
        for (host_ip, container_port) in host_ips.iter().zip(1..) {
            let host_ip = Some((*host_ip).to_owned());
            saved.add_port_mapping(&PortMapping { container_port, host_ip, ..web_port() });
        }
        saved.published_ports(&network).iter().map(|mapping| mapping.container_port).collect()
    }

    #[test]
    fn skipped_mappings_are_not_published() {
        let ipv4 = Some("10.1.2.3/24");
        let ipv6 = Some("fd00::3/64");
        assert_eq!(published("0.0.0.0", ipv4, &["::", "2001:db8::1", "::ffff:192.0.2.1", "0.0.0.0"]), [3, 4]);
        assert_eq!(published("0.0.0.0", ipv6, &["192.0.2.1", "::1", "2001:db8::1", "0.0.0.0"]), [3, 4]);
        assert_eq!(published("0.0.0.0", ipv4, &["", "0.0.0.0", "192.0.2.1", "192.0.2.1"]), [1, 3]);
        assert_eq!(published("127.0.0.1", ipv6, &["", "::"]), [2]);
        assert!(published("0.0.0.0", None, &[""]).is_empty());
    }

    #[test]
    fn an_invalid_entry_is_skipped_but_still_reaches_portmap() {
        let invalid = json!({"hostPort": 70_000, "containerPort": 80});
        let mut saved = SavedResult::default();
        saved.capabilities.insert(PORT_MAPPINGS.into(), json!([invalid]));

        saved.add_port_mapping(&web_port());

        assert_eq!(saved.port_mappings(), [web_port()]);
        let added = json!({"hostPort": 8080, "containerPort": 80, "protocol": "tcp"});
        assert_eq!(saved.capabilities[PORT_MAPPINGS], json!([invalid, added]));
    }
}
