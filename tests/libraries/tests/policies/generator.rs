//! Random API objects. They use few labels, ports and subnets, so that rules often match and overlap.

use cnm_tests::Random;
use ipnet::IpNet;
use serde_json::{Value, json};

pub(crate) const NAMESPACES: [&str; 2] = ["shop", "bank"];
pub(crate) const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
/// The ports cross a byte boundary, so that a range with the wrong byte order fails.
pub(crate) const PORTS: [u16; 3] = [255, 256, 257];
const PORT_NAMES: [&str; 2] = ["web", "admin"];
const KEYS: [&str; 2] = ["app", "tier"];
const VALUES: [&str; 2] = ["a", "b"];
const SUBNETS: [[&str; 2]; 8] = [
    ["0.0.0.0/0", "::/0"],
    ["10.0.0.0/8", "fd00::/16"],
    ["10.1.2.0/24", "fd00:1:2::/64"],
    ["10.1.2.20/32", "fd00:1:2::20/128"],
    ["10.1.2.101/32", "fd00:1:2::101/128"],
    ["10.244.0.0/16", "fd00:244::/32"],
    ["10.244.0.0/24", "fd00:244::/64"],
    ["10.244.1.2/31", "fd00:244:0:1::2/127"],
];

pub(crate) struct Generator {
    pub(crate) random: Random,
    /// How many narrow rules each policy gets in each direction, in addition to its other rules.
    narrow_rules: usize,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        // Small seeds would all begin with similar numbers.
        Self { random: Random((seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)), narrow_rules: 0 }
    }

    /// Returns a generator whose policies have so many rules that each filter gets an index.
    pub(crate) fn with_many_rules(seed: u64) -> Self {
        Self { narrow_rules: 9, ..Self::new(seed) }
    }

    pub(crate) fn namespace(&mut self, name: &str) -> Value {
        json!({"kind": "Namespace", "metadata": {"name": name, "labels": self.labels()}})
    }

    pub(crate) fn pod(&mut self, name: &str) -> Value {
        let containers = PORT_NAMES.map(|name| {
            let mut port = self.protocol();
            port["name"] = name.into();
            port["containerPort"] = self.random.choose(&PORTS).into();
            json!({"ports": [port]})
        });
        let metadata = json!({"namespace": self.random.choose(&NAMESPACES), "name": name, "labels": self.labels()});
        json!({"kind": "Pod", "metadata": metadata, "spec": {"containers": containers}})
    }

    pub(crate) fn labels(&mut self) -> Value {
        let mut labels = json!({});
        for key in KEYS {
            if self.random.below(4) > 0 {
                labels[key] = self.random.choose(&VALUES).into();
            }
        }
        labels
    }

    pub(crate) fn policy(&mut self) -> Value {
        let mut spec = json!({"podSelector": self.selector()});
        self.add_list(&mut spec, "ingress", |this| this.rule("from"));
        self.add_list(&mut spec, "egress", |this| this.rule("to"));
        for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
            for _ in 0..self.narrow_rules {
                let mut rules = spec[direction].as_array().cloned().unwrap_or_default();
                rules.push(json!({peers: [self.peer()], "ports": [self.port()]}));
                spec[direction] = rules.into();
            }
        }
        let types = self.random.choose::<&[&str]>(&[&[], &["Ingress"], &["Egress"], &["Ingress", "Egress"]]);
        if !types.is_empty() {
            spec["policyTypes"] = json!(types);
        }
        let name = format!("policy{}", self.random.below(3));
        let metadata = json!({"namespace": self.random.choose(&NAMESPACES), "name": name});
        json!({"kind": "NetworkPolicy", "metadata": metadata, "spec": spec})
    }

    /// Adds a list to `object`. Sometimes the list is empty or missing.
    fn add_list(&mut self, object: &mut Value, key: &str, item: impl Fn(&mut Self) -> Value) {
        if self.random.below(7) > 0 {
            let length = self.random.choose(&[0, 1, 1, 2, 2, 3, 3]);
            object[key] = (0..length).map(|_| item(self)).collect();
        }
    }

    fn rule(&mut self, peers: &str) -> Value {
        let mut rule = json!({});
        self.add_list(&mut rule, peers, Self::peer);
        self.add_list(&mut rule, "ports", Self::port);
        rule
    }

    fn peer(&mut self) -> Value {
        match self.random.below(5) {
            0 => json!({"podSelector": self.selector()}),
            1 => json!({"namespaceSelector": self.selector()}),
            2 => json!({"namespaceSelector": self.selector(), "podSelector": self.selector()}),
            _ => {
                let family = self.random.below(2);
                let subnets = SUBNETS.map(|pair| pair[family].parse::<IpNet>().unwrap());
                let cidr = self.random.choose(&subnets);
                let mut except = subnets.to_vec();
                except.retain(|subnet| *subnet != cidr && cidr.contains(subnet) && self.random.below(3) == 0);
                json!({"ipBlock": {"cidr": cidr, "except": except}})
            }
        }
    }

    fn protocol(&mut self) -> Value {
        PROTOCOLS.get(self.random.below(4)).map_or(json!({}), |protocol| json!({"protocol": protocol}))
    }

    fn port(&mut self) -> Value {
        let mut entry = self.protocol();
        let port = self.random.choose(&PORTS);
        match self.random.below(5) {
            0 => {}
            1 => entry["port"] = port.into(),
            2 => {
                entry["port"] = self.random.choose(&[1, port - 1, port]).into();
                entry["endPort"] = self.random.choose(&[port, port + 1, u16::MAX]).into();
            }
            _ => entry["port"] = self.random.choose(&PORT_NAMES).into(),
        }
        entry
    }

    fn selector(&mut self) -> Value {
        let mut selector = json!({});
        if self.random.below(3) == 0 {
            selector["matchLabels"] = self.labels();
        }
        let count = self.random.choose(&[0, 0, 0, 1, 1, 2]);
        if count > 0 {
            selector["matchExpressions"] = (0..count).map(|_| self.expression()).collect();
        }
        selector
    }

    fn expression(&mut self) -> Value {
        let operator = self.random.choose(&["In", "NotIn", "Exists", "DoesNotExist"]);
        let mut expression = json!({"key": self.random.choose(&KEYS), "operator": operator});
        if operator.ends_with("In") {
            expression["values"] = json!(self.random.choose(&[&VALUES[..1], &VALUES[1..], &VALUES[..]]));
        }
        expression
    }
}
