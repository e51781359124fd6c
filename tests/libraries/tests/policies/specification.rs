//! A plain evaluator of `networking.k8s.io/v1`, which shares no code with the product.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

/// The client or the server of a connection.
pub(crate) struct Party<'a> {
    /// The Pod object. `None` for a node or an outside host.
    pub(crate) pod: Option<&'a Value>,
    /// The addresses by which an `ipBlock` can match this party.
    pub(crate) addresses: Vec<IpAddr>,
}

pub(crate) struct Connection<'a> {
    pub(crate) client: Party<'a>,
    pub(crate) server: Party<'a>,
    pub(crate) protocol: &'a str,
    pub(crate) port: u16,
}

impl Connection<'_> {
    /// Whether the policies among the API's `objects` allow the connection.
    pub(crate) fn is_allowed(&self, objects: &[Value]) -> bool {
        self.passes("Egress", objects) && self.passes("Ingress", objects)
    }

    fn passes(&self, policy_type: &str, objects: &[Value]) -> bool {
        let (subject, other, rules, peers) = match policy_type {
            "Egress" => (&self.client, &self.server, "egress", "to"),
            _ => (&self.server, &self.client, "ingress", "from"),
        };
        let Some(pod) = subject.pod else { return true };
        let namespace = &pod["metadata"]["namespace"];

        let mut is_isolated = false;
        for policy in objects.iter().filter(|object| object["kind"] == "NetworkPolicy") {
            let spec = &policy["spec"];
            let is_selected = policy["metadata"]["namespace"] == *namespace && selects(&spec["podSelector"], pod);
            if !is_selected || !has_type(spec, policy_type) {
                continue;
            }
            is_isolated = true;
            for rule in list(&spec[rules]) {
                if is_empty_or_any(&rule[peers], |peer| other.matches(peer, namespace, objects))
                    && is_empty_or_any(&rule["ports"], |port| self.matches_port(port))
                {
                    return true;
                }
            }
        }
        !is_isolated
    }

    fn matches_port(&self, entry: &Value) -> bool {
        let has_protocol = |port: &Value| port["protocol"].as_str().unwrap_or("TCP") == self.protocol;
        if !has_protocol(entry) {
            return false;
        }
        if let Some(first) = entry["port"].as_u64() {
            return (first..=entry["endPort"].as_u64().unwrap_or(first)).contains(&self.port.into());
        }
        let Some(name) = entry["port"].as_str() else { return true };
        let containers = self.server.pod.iter().flat_map(|pod| list(&pod["spec"]["containers"]));
        let mut ports = containers.flat_map(|container| list(&container["ports"]));
        ports.any(|port| port["name"] == name && port["containerPort"] == self.port && has_protocol(port))
    }
}

impl Party<'_> {
    fn matches(&self, peer: &Value, policy_namespace: &Value, objects: &[Value]) -> bool {
        if let Some(block) = peer.get("ipBlock") {
            return self.addresses.iter().any(|address| {
                let contains = |cidr: &Value| cidr.as_str().unwrap().parse::<IpNet>().unwrap().contains(address);
                contains(&block["cidr"]) && !list(&block["except"]).iter().any(contains)
            });
        }
        let Some(pod) = self.pod else { return false };
        let namespace = &pod["metadata"]["namespace"];
        let is_in_namespace = match peer.get("namespaceSelector") {
            None => namespace == policy_namespace,
            Some(selector) => objects.iter().any(|object| {
                object["kind"] == "Namespace" && object["metadata"]["name"] == *namespace && selects(selector, object)
            }),
        };
        is_in_namespace && selects(&peer["podSelector"], pod)
    }
}

fn has_type(spec: &Value, policy_type: &str) -> bool {
    match list(&spec["policyTypes"]) {
        [] => policy_type == "Ingress" || !list(&spec["egress"]).is_empty(),
        types => types.iter().any(|listed| listed == policy_type),
    }
}

fn selects(selector: &Value, object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    let mut required = selector["matchLabels"].as_object().into_iter().flatten();
    required.all(|(key, value)| labels[key] == *value)
        && list(&selector["matchExpressions"]).iter().all(|expression| {
            let value = &labels[expression["key"].as_str().unwrap()];
            match expression["operator"].as_str().unwrap() {
                "In" => list(&expression["values"]).contains(value),
                "NotIn" => !list(&expression["values"]).contains(value),
                "Exists" => !value.is_null(),
                _ => value.is_null(),
            }
        })
}

fn is_empty_or_any(entries: &Value, matches: impl Fn(&Value) -> bool) -> bool {
    list(entries).is_empty() || list(entries).iter().any(matches)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
