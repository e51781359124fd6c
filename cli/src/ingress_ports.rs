//! The ports that all hosts of an overlay publish, from the status of `overlay-agent`.

use std::collections::BTreeMap;

use agent_protocol::status::Status;
use model::Protocol;

/// A port that all hosts of an overlay publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PublishedPort {
    pub(crate) network: String,
    /// `8080/tcp`
    pub(crate) port: String,
    /// The containers that have the port, each with its host.
    pub(crate) containers: Vec<String>,
}

/// The ports in the answer of `overlay-agent`.
pub(crate) fn ports_of_hosts(status: &Status) -> Vec<PublishedPort> {
    let mut ports: BTreeMap<(&str, u16, u8), Vec<String>> = BTreeMap::new();
    for network in &status.networks {
        for located in &network.endpoints {
            for port in &located.endpoint.ports {
                let containers = ports.entry((&network.definition.name, port.port, port.protocol)).or_default();
                let text = format!("{} ({})", located.endpoint.short_name(), located.host);
                // A container with IPv4 and IPv6 has the port twice.
                if !containers.contains(&text) {
                    containers.push(text);
                }
            }
        }
    }
    let port = |((network, port, protocol), containers): ((&str, u16, u8), Vec<String>)| {
        let protocol = Protocol::of_number(protocol).map_or_else(|| protocol.to_string(), |known| known.to_string());
        PublishedPort { network: network.to_owned(), port: format!("{port}/{protocol}"), containers }
    };
    ports.into_iter().map(port).collect()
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
        let containers = vec!["web1 (one)".into(), "web2 (two)".into()];
        let expected = PublishedPort { network: "shop".into(), port: "8080/tcp".into(), containers };
        assert_eq!(ports_of_hosts(&status), [expected]);
    }
}
