//! Parses one NetworkPolicy into permits. A `Permit` allows the connections that meet all of its conditions, such as
//! "from pods with the label `app=web`" and "to TCP port 80".
//!
//! The result does not depend on which pods exist. A selector is kept as a `Group`, and `Translator` finds the
//! addresses later.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use ipnet::IpNet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube_core::Selector;
use model::pod_policy::{Condition, Direction, Permit};
use serde::Deserialize;
use serde_json::Value;

use crate::group::{Group, PodSelector};
use crate::pod::{ObjectName, PortName, items, parse_port, parse_protocol};
use crate::ranges;

/// A parsed NetworkPolicy.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    /// The policy's name, as `NAMESPACE/NAME`.
    pub(crate) full_name: String,
    /// The pods to which the policy applies.
    pub(crate) selected_pods: PodSelector,
    /// What the policy allows, for each direction in which it isolates its pods.
    pub(crate) permits: BTreeMap<Direction, Vec<Permit>>,
    /// The groups that the conditions in `permits` refer to.
    pub(crate) groups: BTreeMap<Condition, Group>,
    /// A message for each part of the policy that cannot be parsed. Such a part allows nothing.
    pub(crate) errors: Vec<String>,
}

/// The peers that a NetworkPolicy rule allows, parsed from one or more entries of its `from` or `to` list.
enum PolicyPeer {
    /// Every peer. This is what a rule allows if its `from` or `to` list is empty or missing.
    Any,
    /// The addresses of all `ipBlock` entries. Each range is given by its first and last address.
    Ranges(Vec<(IpAddr, IpAddr)>),
    /// Addresses that are looked up later, such as the addresses of the pods that match a `podSelector`.
    Group(Group),
}

/// The ports that a NetworkPolicy rule allows, parsed from one or more entries of its `ports` list.
enum Ports {
    /// Every port of every protocol. This is what a rule allows if its `ports` list is empty or missing.
    Any,
    /// The port numbers and port ranges that the rule lists for one protocol, such as TCP 80 and 8000-8080.
    Numbered(Condition),
    /// A port name such as `http`, whose number may differ from pod to pod.
    Named(PortName),
}

impl Policy {
    /// Parses the `spec` of a NetworkPolicy.
    pub(crate) fn parse(name: &ObjectName, spec: &Value) -> Self {
        let mut policy = Self { full_name: format!("{}/{}", name.namespace, name.name), ..Self::default() };
        policy.selected_pods.namespace = Some(name.namespace.clone());
        policy.permits = directions(spec).into_iter().map(|direction| (direction, Vec::new())).collect();
        match parse_selector(&spec["podSelector"]) {
            Ok(selector) => policy.selected_pods.pod_labels = selector,
            Err(error) => {
                policy.errors.push(format!(
                    "NetworkPolicy {} has an invalid podSelector, so it applies to all pods in its namespace and \
                     allows nothing: {error}",
                    policy.full_name
                ));
                return policy;
            }
        }

        for direction in directions(spec) {
            for (index, rule) in items(&spec[direction.to_string()]).enumerate() {
                let origin = format!("{direction} rule {} of NetworkPolicy {}", index + 1, policy.full_name);
                if let Err(error) = policy.add_rule(direction, rule, &origin) {
                    policy.errors.push(format!("{origin} allows nothing: {error}"));
                }
            }
        }
        policy
    }

    /// Adds a `Permit` for each combination of the peers and ports in an ingress or egress `rule`. `origin` describes
    /// the rule for users, like "ingress rule 1 of NetworkPolicy default/web".
    fn add_rule(&mut self, direction: Direction, rule: &Value, origin: &str) -> anyhow::Result<()> {
        let all_ports = parse_ports(&rule["ports"])?;
        for peer in self.parse_peers(direction, rule)? {
            for ports in &all_ports {
                let mut conditions = Vec::new();
                match &peer {
                    PolicyPeer::Any => {}
                    PolicyPeer::Ranges(ranges) => conditions.push(Condition::AddressRanges(ranges.clone())),
                    PolicyPeer::Group(group) => conditions.push(self.add_group(group.clone())),
                }
                match ports {
                    Ports::Any => {}
                    Ports::Numbered(condition) => conditions.push(condition.clone()),
                    Ports::Named(name) => {
                        // A named port is looked up in the spec of the pod that receives the connection. For ingress,
                        // that is a pod to which the policy applies. For egress, it is the peer. If the peer is not
                        // given by a selector, it can be any pod, and the default `PodSelector` selects all pods.
                        let servers = match (direction, &peer) {
                            (Direction::Ingress, _) => self.selected_pods.clone(),
                            (Direction::Egress, PolicyPeer::Group(Group::Pods(selector))) => selector.clone(),
                            (Direction::Egress, _) => PodSelector::default(),
                        };
                        conditions.push(self.add_group(Group::NamedPort(servers, name.clone())));
                    }
                }
                self.permits.entry(direction).or_default().push(Permit { origin: origin.to_owned(), conditions });
            }
        }
        Ok(())
    }

    /// Stores `group` in `groups`, and returns the condition that matches it.
    fn add_group(&mut self, group: Group) -> Condition {
        let condition = group.condition();
        self.groups.insert(condition.clone(), group);
        condition
    }

    /// Parses the `from` list of an ingress rule, or the `to` list of an egress rule.
    fn parse_peers(&self, direction: Direction, rule: &Value) -> anyhow::Result<Vec<PolicyPeer>> {
        let entries = items(&rule[if direction == Direction::Ingress { "from" } else { "to" }]);
        if entries.len() == 0 {
            return Ok(vec![PolicyPeer::Any]);
        }

        let mut peers = Vec::new();
        let mut blocks = Vec::new();
        for entry in entries {
            if entry["ipBlock"].is_object() {
                let exceptions: anyhow::Result<Vec<_>> = items(&entry["ipBlock"]["except"]).map(parse_subnet).collect();
                blocks.extend(ranges::subtract(parse_subnet(&entry["ipBlock"]["cidr"])?, &exceptions?));
                continue;
            }
            let selects_namespaces = entry["namespaceSelector"].is_object();
            ensure!(
                selects_namespaces || entry["podSelector"].is_object(),
                "{entry} is an unknown kind of peer (expected ipBlock, namespaceSelector or podSelector)"
            );
            peers.push(PolicyPeer::Group(Group::Pods(PodSelector {
                namespace: if selects_namespaces { None } else { self.selected_pods.namespace.clone() },
                namespace_labels: parse_selector(&entry["namespaceSelector"])?,
                pod_labels: parse_selector(&entry["podSelector"])?,
            })));
        }

        if !blocks.is_empty() {
            let blocks = ranges::merge(blocks);
            peers.push(PolicyPeer::Ranges(blocks.clone()));
            if direction == Direction::Ingress {
                peers.push(PolicyPeer::Group(Group::Gateways(blocks)));
            }
        }
        Ok(peers)
    }
}

/// Returns the directions in which a policy isolates its pods.
fn directions(spec: &Value) -> Vec<Direction> {
    // Without `policyTypes`, Kubernetes implies Ingress, and also Egress if the policy has egress rules.
    let types = items(&spec["policyTypes"]).as_slice();
    let mut directions = Vec::new();
    if types.is_empty() || types.contains(&"Ingress".into()) {
        directions.push(Direction::Ingress);
    }
    let implies_egress = types.is_empty() && items(&spec["egress"]).len() > 0;
    if implies_egress || types.contains(&"Egress".into()) {
        directions.push(Direction::Egress);
    }
    directions
}

/// Parses the `ports` list of a rule.
fn parse_ports(list: &Value) -> anyhow::Result<Vec<Ports>> {
    if items(list).len() == 0 {
        return Ok(vec![Ports::Any]);
    }

    let mut ports = Vec::new();
    let mut numbered: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for entry in items(list) {
        let protocol = parse_protocol(&entry["protocol"])
            .with_context(|| format!("{entry} has an unknown protocol (expected TCP, UDP or SCTP)"))?;
        match &entry["port"] {
            Value::Null => numbered.entry(protocol).or_default().push((0, u16::MAX)),
            Value::String(name) => ports.push(Ports::Named(PortName { protocol, name: name.clone() })),
            number => {
                let first = parse_port(number).with_context(|| format!("{number} is not a port"))?;
                let last = parse_port(&entry["endPort"]).unwrap_or(first);
                ensure!(first <= last, "endPort {last} is lower than port {first}");
                numbered.entry(protocol).or_default().push((first, last));
            }
        }
    }
    for (protocol, port_ranges) in numbered {
        ports.push(Ports::Numbered(Condition::PortRanges(protocol, ranges::merge(port_ranges))));
    }
    Ok(ports)
}

fn parse_subnet(text: &Value) -> anyhow::Result<IpNet> {
    text.as_str().and_then(model::parse_padded_subnet).with_context(|| format!("{text} is not a subnet"))
}

/// Parses a label selector. A missing selector matches everything.
fn parse_selector(selector: &Value) -> anyhow::Result<Selector> {
    Ok(Option::<LabelSelector>::deserialize(selector)?.unwrap_or_default().try_into()?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_ip_block_may_have_leading_zeros() {
        let name = ObjectName { namespace: "shop".into(), name: "web".into() };
        let policy = |cidr: &str, except: &str| {
            let peer = json!({"ipBlock": {"cidr": cidr, "except": [except]}});
            Policy::parse(&name, &json!({"podSelector": {}, "ingress": [{"from": [peer]}]}))
        };
        assert_eq!(policy("010.001.0.0/16", "10.1.08.0/24"), policy("10.1.0.0/16", "10.1.8.0/24"));
    }
}
