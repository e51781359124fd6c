//! Links of a namespace.

use serde_json::Value;

use crate::{Namespace, eventually};

/// A link.
#[derive(Debug, Clone, PartialEq)]
pub struct Link {
    /// Interface index.
    pub index: u64,
    /// Name.
    pub name: String,
    /// `veth`, `bridge`, …; empty for `lo` and physical interfaces.
    pub kind: String,
    /// MAC address.
    pub mac: String,
    /// MTU in bytes.
    pub mtu: u64,
    /// The flag `UP`: administratively up.
    pub up: bool,
    /// The operational state: `UP`, `DOWN`, `LOWERLAYERDOWN` or `UNKNOWN`.
    pub state: String,
    /// Name of the link's master, e.g. the bridge.
    pub master: Option<String>,
    /// The flag `PROMISC`.
    pub promiscuous: bool,
    /// `IFLA_GROUP`; `default` is 0.
    pub group: String,
    /// `IFLA_IFALIAS`, empty when unset.
    pub alias: String,
    /// Everything that `ip -j -d link` prints.
    pub json: Value,
}

impl Link {
    /// Returns a flag of a bridge port, e.g. `hairpin`, `isolated` or `learning`. `None` if the link is not a port.
    #[must_use]
    pub fn port_flag(&self, name: &str) -> Option<bool> {
        self.json["linkinfo"]["info_slave_data"][name].as_bool()
    }

    fn new(json: Value) -> Self {
        let text = |key: &str| json[key].as_str().unwrap_or_default().to_owned();
        let flag = |name: &str| json["flags"].as_array().is_some_and(|flags| flags.iter().any(|flag| flag == name));
        Self {
            index: json["ifindex"].as_u64().unwrap_or_default(),
            name: text("ifname"),
            kind: json["linkinfo"]["info_kind"].as_str().unwrap_or_default().to_owned(),
            mac: text("address"),
            mtu: json["mtu"].as_u64().unwrap_or_default(),
            up: flag("UP"),
            state: text("operstate"),
            master: json["master"].as_str().map(String::from),
            promiscuous: flag("PROMISC"),
            group: text("group"),
            alias: text("ifalias"),
            json,
        }
    }
}

impl Namespace {
    /// Returns all links.
    #[must_use]
    #[track_caller]
    pub fn links(&self) -> Vec<Link> {
        match self.json("ip -j -d link show") {
            Value::Array(list) => list.into_iter().map(Link::new).collect(),
            other => panic!("ip prints no list of links: {other}"),
        }
    }

    /// Returns the link with this name, if it exists.
    #[must_use]
    #[track_caller]
    pub fn find_link(&self, name: &str) -> Option<Link> {
        self.links().into_iter().find(|link| link.name == name)
    }

    /// Returns the link with this name.
    ///
    /// # Panics
    /// If the link does not exist.
    #[must_use]
    #[track_caller]
    pub fn link(&self, name: &str) -> Link {
        self.find_link(name).unwrap_or_else(|| panic!("{} has no link {name}", self.label()))
    }

    /// Waits until the kernel has noticed that a link has a carrier. Before that, it drops packets, does not use the
    /// link's routes, and a bridge port does not forward.
    ///
    /// # Panics
    /// If the link does not exist, or has no carrier.
    #[track_caller]
    pub fn wait_until_up(&self, name: &str) {
        eventually(&format!("{name} of {} comes up", self.label()), || match self.link(name).state {
            state if state == "UP" => Ok(()),
            state => Err(state),
        });
    }

    /// Whether there is a link with this name.
    #[must_use]
    #[track_caller]
    pub fn has_link(&self, name: &str) -> bool {
        self.find_link(name).is_some()
    }

    /// Returns the names of the ports of a bridge, sorted.
    #[must_use]
    #[track_caller]
    pub fn ports(&self, bridge: &str) -> Vec<String> {
        let ports = self.links().into_iter().filter(|link| link.master.as_deref() == Some(bridge));
        let mut names: Vec<String> = ports.map(|link| link.name).collect();
        names.sort();
        names
    }

    /// Returns the VLANs of a bridge port, e.g. `7` or `7 pvid untagged`. Empty if the kernel has no VLAN filtering.
    #[must_use]
    #[track_caller]
    pub fn vlans(&self, port: &str) -> Vec<String> {
        let list = self.json("bridge -j vlan show");
        let found = list.as_array().into_iter().flatten().find(|entry| entry["ifname"] == port);
        let vlans = found.and_then(|entry| entry["vlans"].as_array()).into_iter().flatten();
        let word = |flag: &Value| if flag == "PVID" { " pvid" } else { " untagged" };
        let flags = |vlan: &Value| vlan["flags"].as_array().into_iter().flatten().map(word).collect::<String>();
        vlans.map(|vlan| format!("{}{}", vlan["vlan"], flags(vlan))).collect()
    }
}
