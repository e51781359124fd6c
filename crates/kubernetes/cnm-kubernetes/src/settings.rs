//! Parses the pod network's settings: the environment variables in the DaemonSet's manifest.
//!
//! Each node also publishes the settings that it uses, in its Node annotation `cnm.dev/pod-network`. If the manifest
//! omits `MODE` or `NETWORK_POLICY`, these annotations show what the cluster has used so far. That way, an omitted
//! variable does not turn off encryption or NetworkPolicies.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail, ensure};
use ipnet::IpNet;
use pod_routes::{Interface, Mode, Node, Nodes};

/// The maximum number of subnets in `NO_MASQUERADE`. Each subnet needs a rule, and all rules must fit into one nftables
/// transaction.
const MAX_UNMASQUERADED: usize = 100;
const IPV4_MIN_MTU: u16 = 68;

/// The pod network's settings from the DaemonSet's environment variables. A variable that is not set gives `None` or an
/// empty value, except for `METRICS_ADDRESS`, which has a default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The settings of the routes: `NODE_NAME`, `INTERFACE`, `MTU`, `NO_MASQUERADE`, `VXLAN_PORT` and `WIREGUARD_PORT`.
    /// If `MODE` or `NETWORK_POLICY` is not set, this has its default.
    pub routed: pod_routes::Settings,
    /// `POD_NAME`: the name of cnm's pod, to which the daemon attaches its Kubernetes Events.
    pub pod_name: String,
    /// `POD_UID`: the UID of cnm's pod.
    pub pod_uid: String,
    /// `NETWORK_POLICY`: whether NetworkPolicies are enforced.
    pub network_policy: Option<bool>,
    /// `MODE`: how pods' packets get to other nodes.
    pub mode: Option<Mode>,
    /// `METRICS_ADDRESS`: where the metrics are served.
    pub metrics: SocketAddr,
    /// `KUBERNETES_PORT_443_TCP_ADDR`, which kubelet sets: the cluster IP by which pods reach the API server.
    pub api_service: Option<IpAddr>,
}

impl Settings {
    /// Parses the environment. The function `variable` returns an empty string for a variable that is not set.
    ///
    /// # Errors
    /// If a value is not valid. The error names its variable.
    pub fn parse(variable: impl Fn(&str) -> String) -> anyhow::Result<Self> {
        let node = variable("NODE_NAME");
        ensure!(!node.is_empty(), "NODE_NAME is not set; cnm's DaemonSet must set it from the field spec.nodeName");
        let parse_flag = |name| parse_optional(&variable, name, "true or false", |text| text.parse::<bool>().ok());

        let parse_mode = |text: &str| serde_json::from_value(text.into()).ok();
        let mode = parse_optional(&variable, "MODE", "vxlan, direct or wireguard", parse_mode)?;
        let asks_for_encryption = parse_flag("ENCRYPTED")? == Some(true);
        ensure!(
            !asks_for_encryption || mode == Some(Mode::Wireguard),
            "ENCRYPTED has no effect; set MODE to wireguard"
        );
        let parse_mtu = |text: &str| text.parse::<u16>().ok().filter(|mtu| *mtu >= IPV4_MIN_MTU).map(u32::from);
        let mtu = parse_optional(&variable, "MTU", "a number of bytes, like 1400", parse_mtu)?;
        let metrics = parse_optional(&variable, "METRICS_ADDRESS", "ADDRESS:PORT", |text| text.parse().ok())?;

        let parse_port = |text: &str| text.parse().ok().filter(|port: &u16| *port != 0);
        let vxlan_port = parse_optional(&variable, "VXLAN_PORT", "a UDP port from 1 to 65535", parse_port)?;
        let wireguard_port = parse_optional(&variable, "WIREGUARD_PORT", "a UDP port from 1 to 65535", parse_port)?;
        let unmasqueraded = IpNet::aggregate(&parse_unmasqueraded(&variable("NO_MASQUERADE").to_ascii_lowercase())?);
        ensure!(
            unmasqueraded.len() <= MAX_UNMASQUERADED,
            "NO_MASQUERADE: more than {MAX_UNMASQUERADED} subnets; combine them into fewer, larger subnets"
        );

        let network_policy = parse_flag("NETWORK_POLICY")?;
        let routed = pod_routes::Settings {
            node,
            mode: mode.unwrap_or_default(),
            interfaces: split_list(&variable("INTERFACE")).map(parse_interface).collect::<Result<_, _>>()?,
            mtu,
            unmasqueraded,
            vxlan_port,
            wireguard_port,
            network_policy: network_policy == Some(true),
        };
        Ok(Self {
            routed,
            pod_name: variable("POD_NAME"),
            pod_uid: variable("POD_UID"),
            network_policy,
            mode,
            metrics: metrics.unwrap_or(([127, 0, 0, 1], 9794).into()),
            api_service: variable("KUBERNETES_PORT_443_TCP_ADDR").trim().parse().ok(),
        })
    }

    /// Chooses this node's mode. If `MODE` is set, it decides.
    ///
    /// Without `MODE`, the mode is `wireguard` if the cluster is already encrypted, and `vxlan` otherwise. The cluster
    /// counts as encrypted in any of these cases:
    ///
    /// - This node has published the mode `wireguard` in its Node annotation.
    /// - This node has no annotation yet, and another node has published the mode `wireguard`.
    ///
    /// # Errors
    /// If a new node has no `MODE`, and another node's mode is unknown, because that mode may encrypt.
    pub fn mode_among(&self, nodes: &Nodes) -> anyhow::Result<Mode> {
        let mode_of = |name| Some(nodes.get(name)?.advertisement.as_ref()?.mode);
        if self.mode.is_none()
            && mode_of(&self.routed.node).is_none()
            && let Some((name, _)) = nodes.iter().find(|(_, node)| node.has_unknown_mode)
        {
            bail!(
                "{name} uses a mode that this version does not have, such as `overlay`; see the changelog, and set MODE"
            );
        }
        let is_encrypted = match mode_of(&self.routed.node) {
            Some(own) => own == Mode::Wireguard,
            None => nodes.keys().any(|name| mode_of(name) == Some(Mode::Wireguard)),
        };
        Ok(if self.mode.is_none() && is_encrypted { Mode::Wireguard } else { self.routed.mode })
    }

    /// Decides whether this node enforces NetworkPolicies. If `NETWORK_POLICY` is set, it decides.
    ///
    /// Without that variable, the node follows what the cluster has done so far, according to the nodes' annotations:
    ///
    /// - If this node has the annotation, it keeps the setting that is stored there.
    /// - If only other nodes have the annotation, this node enforces policies if any of them does.
    /// - If no node has the annotation, the result is `None`, and the caller must decide.
    #[must_use]
    pub fn network_policy_among(&self, nodes: &Nodes) -> Option<bool> {
        let enforces = |node: &Node| Some(node.advertisement.as_ref()?.network_policy);
        let any_node_enforces = nodes.values().filter_map(enforces).max();
        let advertised = nodes.get(&self.routed.node).and_then(enforces).or(any_node_enforces);
        self.network_policy.or(advertised)
    }
}

/// Parses the variable `name`, case-insensitively. `None` if it is not set. `expected` describes the valid values.
fn parse_optional<T>(
    variable: impl Fn(&str) -> String,
    name: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> anyhow::Result<Option<T>> {
    match variable(name).trim().to_ascii_lowercase().as_str() {
        "" => Ok(None),
        text => parse(text).map(Some).with_context(|| format!("{name}: expected {expected}, not {text:?}")),
    }
}

fn parse_unmasqueraded(list: &str) -> anyhow::Result<Vec<IpNet>> {
    let parse = |text: &str| {
        let subnet = model::parse_padded_subnet(text).map(|subnet| subnet.trunc());
        subnet.with_context(|| format!("NO_MASQUERADE: expected a subnet like 10.244.0.0/16, not {text:?}"))
    };
    split_list(list).map(parse).collect()
}

fn parse_interface(text: &str) -> anyhow::Result<Interface> {
    if let Some(subnet) = model::parse_padded_subnet(text).or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from)) {
        return Ok(Interface::Subnet(subnet.trunc()));
    }
    ensure!(
        text.len() < nix::libc::IFNAMSIZ && !text.contains(['/', ':', '*']),
        "INTERFACE: expected a name like eth1, or a subnet like 192.168.56.0/24, not {text:?}"
    );
    Ok(Interface::Name(text.to_owned()))
}

fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split(|c: char| c == ',' || c.is_whitespace()).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(values: &[(&str, &str)]) -> anyhow::Result<Settings> {
        let all = values.iter().chain(&[("NODE_NAME", "node1")]);
        Settings::parse(|name| all.clone().find(|(key, _)| *key == name).map_or("", |(_, value)| value).into())
    }

    #[test]
    fn valid_values_are_read() {
        let settings =
            parse(&[("NO_MASQUERADE", "10.042.0.0/16, fd00:42::/56"), ("MODE", " WireGuard"), ("MTU", "1400")]);
        let routed = settings.unwrap().routed;
        assert_eq!(format!("{:?}", routed.unmasqueraded), "[10.42.0.0/16, fd00:42::/56]");
        assert_eq!((routed.mode, routed.mtu), (Mode::Wireguard, Some(1400)));
        assert_eq!(parse(&[]).unwrap().routed.mode, Mode::Vxlan);
    }

    #[test]
    fn an_interface_is_a_name_a_subnet_or_an_address() {
        let interfaces = parse(&[("INTERFACE", " enP1s0, 192.168.56.7/24 fd00::1")]).unwrap().routed.interfaces;
        assert_eq!(format!("{interfaces:?}"), r#"[Name("enP1s0"), Subnet(192.168.56.0/24), Subnet(fd00::1/128)]"#);
    }

    #[test]
    fn encryption_is_never_dropped_in_silence() {
        let error = parse(&[("ENCRYPTED", "true")]).unwrap_err();
        assert!(error.to_string().contains("set MODE to wireguard"), "{error}");
    }

    #[test]
    fn an_encrypted_cluster_stays_so_until_another_mode_is_set() {
        let advertisement = Some(pod_routes::Advertisement { mode: Mode::Wireguard, ..Default::default() });
        for name in ["node1", "node2"] {
            let node = pod_routes::Node { advertisement: advertisement.clone(), ..Default::default() };
            let nodes = Nodes::from([(name.to_owned(), node)]);
            assert_eq!(parse(&[]).unwrap().mode_among(&nodes).unwrap(), Mode::Wireguard);
            assert_eq!(parse(&[("MODE", "vxlan")]).unwrap().mode_among(&nodes).unwrap(), Mode::Vxlan);
        }
        assert_eq!(parse(&[]).unwrap().mode_among(&Nodes::new()).unwrap(), Mode::Vxlan);
    }

    #[test]
    fn a_new_node_does_not_guess_the_mode_beside_an_unknown_one() {
        let nodes = Nodes::from([("node2".to_owned(), Node { has_unknown_mode: true, ..Node::default() })]);
        assert!(parse(&[]).unwrap().mode_among(&nodes).unwrap_err().to_string().starts_with("node2 uses a mode"));
        assert_eq!(parse(&[("MODE", "vxlan")]).unwrap().mode_among(&nodes).unwrap(), Mode::Vxlan);
    }

    #[test]
    fn a_cluster_keeps_enforcing_or_ignoring_policies_until_the_variable_is_set() {
        let decide = |value, nodes: &Nodes| parse(&[("NETWORK_POLICY", value)]).unwrap().network_policy_among(nodes);
        for (name, network_policy) in [("node1", false), ("node1", true), ("node2", false), ("node2", true)] {
            let advertisement = Some(pod_routes::Advertisement { network_policy, ..Default::default() });
            let nodes = Nodes::from([(name.to_owned(), Node { advertisement, ..Node::default() })]);
            assert_eq!(
                ["", "True", "false"].map(|value| decide(value, &nodes)),
                [network_policy, true, false].map(Some)
            );
        }
        assert_eq!(decide("", &Nodes::new()), None);
    }

    #[test]
    fn errors_name_the_variable() {
        for (name, value) in [
            ("NODE_NAME", ""),
            ("MODE", "overlay"),
            ("NO_MASQUERADE", "all"),
            ("ENCRYPTED", "ture"),
            ("NETWORK_POLICY", "calico"),
            ("MTU", "0"),
            ("INTERFACE", "10.0.0.0/33"),
            ("INTERFACE", "eth*"),
            ("VXLAN_PORT", "0"),
            ("WIREGUARD_PORT", "65536"),
            ("MODE", "host-gw"),
            ("METRICS_ADDRESS", "9794"),
        ] {
            assert!(parse(&[(name, value)]).unwrap_err().to_string().starts_with(name), "{name}");
        }
    }
}
