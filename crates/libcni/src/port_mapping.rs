//! Reads and writes the published ports of an attachment: the entries of the capability `portMappings`.

use cni::json::same_key;
use serde::Serialize;
use serde_json::{Value, json};

use crate::cache::Attachment;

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

    fn parse(entry: &Value) -> Option<Self> {
        let port = |key| u16::try_from(find_field(entry, key)?.as_u64()?).ok();
        let text = |key| find_field(entry, key)?.as_str().filter(|text| !text.is_empty());
        Some(Self {
            host_port: port("hostPort")?,
            container_port: port("containerPort")?,
            protocol: text("protocol").unwrap_or("tcp").to_ascii_lowercase(),
            host_ip: text("hostIP").map(str::to_owned),
        })
    }
}

/// Returns the value of a key in a JSON object. Keys are case-insensitive, as in Go: containerd writes `HostPort`.
fn find_field<'a>(object: &'a Value, key: &str) -> Option<&'a Value> {
    let (_, value) = object.as_object()?.iter().rfind(|(name, _)| same_key(name, key))?;
    Some(value)
}

impl Attachment {
    /// Returns the attachment's published ports.
    pub fn port_mappings(&self) -> Vec<PortMapping> {
        self.capabilities.get(PORT_MAPPINGS).map(PortMapping::parse_list).unwrap_or_default()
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

#[cfg(test)]
mod tests {
    use super::*;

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

    #[test]
    fn an_invalid_entry_is_skipped_but_still_reaches_portmap() {
        let invalid = json!({"hostPort": 70_000, "containerPort": 80});
        let mut attachment = Attachment::default();
        attachment.capabilities.insert(PORT_MAPPINGS.into(), json!([invalid]));

        attachment.add_port_mapping(&web_port());

        assert_eq!(attachment.port_mappings(), [web_port()]);
        let added = json!({"hostPort": 8080, "containerPort": 80, "protocol": "tcp"});
        assert_eq!(attachment.capabilities[PORT_MAPPINGS], json!([invalid, added]));
    }
}
