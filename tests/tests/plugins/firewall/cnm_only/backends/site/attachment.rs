//! The configuration of a container's interface, independent of the backends.

use cnm_tests::Conf;
use serde_json::{Map, Value, json};

use super::fixed_addresses;

/// The backend of each plugin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backends {
    pub(crate) masquerade: &'static str,
    pub(crate) portmap: &'static str,
    pub(crate) firewall: &'static str,
}

impl Backends {
    pub(crate) const fn all(backend: &'static str) -> Self {
        Self { masquerade: backend, portmap: backend, firewall: backend }
    }

    pub(crate) fn opposite(self) -> Self {
        let other = |backend| if backend == "nftables" { "iptables" } else { "nftables" };
        Self { masquerade: other(self.masquerade), portmap: other(self.portmap), firewall: other(self.firewall) }
    }
}

/// A container's interface in a network that masquerades.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    /// `CONTAINER` for the interface `eth0`, or `CONTAINER.INTERFACE`.
    pub(super) name: &'static str,
    pub(super) network: &'static str,
    subnets: Vec<&'static str>,
    mappings: Vec<Value>,
    /// Further keys. All plugins get them, and each ignores the other plugins' keys.
    keys: Map<String, Value>,
    /// The gateway mode of both address families.
    gateway_mode: Option<&'static str>,
    /// The client that portmap's conditions exclude.
    excluded_client: Option<&'static str>,
}

/// Returns an interface in the network `front`.
pub(crate) fn front(name: &'static str) -> Attachment {
    let subnets = vec!["10.1.2.0/24", "fd00:1:2::/64"];
    Attachment {
        name,
        network: "front",
        subnets,
        mappings: Vec::new(),
        keys: Map::new(),
        gateway_mode: None,
        excluded_client: None,
    }
}

/// Returns an interface in the network `back`.
pub(crate) fn back(name: &'static str) -> Attachment {
    Attachment { network: "back", subnets: vec!["10.1.3.0/24", "fd00:1:3::/64"], ..front(name) }
}

impl Attachment {
    pub(super) fn container(&self) -> &'static str {
        self.name.split_once('.').map_or(self.name, |(container, _)| container)
    }

    pub(super) fn ifname(&self) -> &'static str {
        self.name.split_once('.').map_or("eth0", |(_, ifname)| ifname)
    }

    /// Publishes ports for TCP and UDP. Each has the form `[HOST_ADDRESS:]HOST_PORT:CONTAINER_PORT`.
    pub(crate) fn ports(mut self, ports: &[&str]) -> Self {
        for port in ports {
            let mut parts = port.rsplit(':');
            let mut number = || parts.next().and_then(|part| part.parse::<u16>().ok()).expect("a port");
            let container_port = number();
            let host_port = number();
            let host_ips = match parts.next() {
                Some(name) => fixed_addresses(name).iter().map(ToString::to_string).collect(),
                None => vec![String::new()],
            };
            for host_ip in host_ips {
                self.mappings.extend(["tcp", "udp"].map(|protocol| {
                    json!({ "hostIP": host_ip, "hostPort": host_port, "containerPort": container_port, "protocol": protocol })
                }));
            }
        }
        self
    }

    pub(crate) fn keys(mut self, keys: &Value) -> Self {
        self.keys.extend(keys.as_object().expect("an object").clone());
        self
    }

    pub(crate) fn gateway_mode(self, mode: &'static str) -> Self {
        Self { gateway_mode: Some(mode), ..self }
    }

    /// Makes ADD fail if a port is in use.
    pub(crate) fn strict(self) -> Self {
        self.keys(&json!({ "cnm.dev/strict-ports": true }))
    }

    pub(crate) fn not_from(self, client: &'static str) -> Self {
        Self { excluded_client: Some(client), ..self }
    }

    pub(crate) fn only_ipv4(mut self) -> Self {
        self.subnets.truncate(1);
        self
    }

    /// Returns the configurations of `bridge`, `portmap` and `firewall`.
    pub(super) fn confs(&self, backends: Backends) -> [Conf; 3] {
        let bridge = self.subnets.iter().fold(Conf::bridge(self.network), |conf, subnet| conf.subnet(subnet));
        let mut bridge = bridge.with_nat().with("hairpinMode", true).with("ipMasqBackend", backends.masquerade);
        if let Some(mode) = self.gateway_mode {
            bridge = bridge.with("gatewayModeIPv4", mode).with("gatewayModeIPv6", mode);
        }

        let mut portmap = Conf::new("portmap", self.network).with("backend", backends.portmap);
        portmap = portmap.with("runtimeConfig", json!({ "portMappings": self.mappings }));
        for address in self.excluded_client.map(fixed_addresses).unwrap_or_default() {
            let (key, ip) = if address.is_ipv6() { ("conditionsV6", "ip6") } else { ("conditionsV4", "ip") };
            let conditions = match backends.portmap {
                "nftables" => json!([ip, "saddr", "!=", address.to_string()]),
                _ => json!(["!", "-s", address.to_string()]),
            };
            portmap = portmap.with(key, conditions);
        }

        let firewall = Conf::new("firewall", self.network).with("backend", backends.firewall);
        [bridge, portmap, firewall].map(|conf| {
            self.keys.iter().fold(conf.version("1.1.0"), |conf, (key, value)| conf.with(key, value.clone()))
        })
    }
}
