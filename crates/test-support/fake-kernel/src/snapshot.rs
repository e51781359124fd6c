//! The state of a [`FakeKernel`] as text, to compare two states and to show the difference.

use std::collections::BTreeSet;
use std::fmt;

use model::{Mac, RootQdisc};

use crate::device::{Device, NsId};
use crate::fake_kernel::FakeKernel;
use crate::namespace::Namespace;
use crate::routing::link_local;

/// The state of a [`FakeKernel`] with one line for each object, for example `host address 10.1.0.1/24 on cni0`.
///
/// It has names instead of indexes, and `random` instead of MAC addresses that the kernel has chosen. Values that the
/// kernel changes by itself are left out, for example the MTU of a bridge if no program has set it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    lines: BTreeSet<String>,
}

impl Snapshot {
    /// The lines, sorted.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().map(String::as_str)
    }

    /// Returns a copy without the lines for which `drop` returns `true`.
    #[must_use]
    pub fn without(&self, drop: impl Fn(&str) -> bool) -> Self {
        Self { lines: self.lines.iter().filter(|line| !drop(line)).cloned().collect() }
    }

    /// Returns the lines that `later` has added (`+ …`) and removed (`- …`).
    #[must_use]
    pub fn difference(&self, later: &Self) -> Vec<String> {
        let removed = self.lines.difference(&later.lines).map(|line| format!("- {line}"));
        let new = later.lines.difference(&self.lines).map(|line| format!("+ {line}"));
        removed.chain(new).collect()
    }
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}

impl FakeKernel {
    /// Returns the current state of all namespaces, the firewall and the state files.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let mut lines: BTreeSet<String> = self.firewall.lines(|mac| self.mac_text(mac)).collect();
        for (ns, namespace) in &self.state.namespaces {
            let netns = if *ns == 0 { "host".to_owned() } else { format!("sandbox{ns}") };
            lines.insert(format!("{netns} exists"));
            for device in namespace.devices.values() {
                lines.insert(format!("{netns} link {}", self.link_line(*ns, namespace, device)));
                for address in &device.v4 {
                    lines.insert(format!("{netns} address {} on {}", address.net, device.name));
                }
                for entry in &device.fdb {
                    lines.insert(format!("{netns} fdb {entry} on {}", device.name));
                }
                for (ip, mac) in &device.neighbours {
                    lines.insert(format!("{netns} neighbour {ip} is {mac} on {}", device.name));
                }
                let link_local = link_local(device.mac);
                for address in
                    device.v6.iter().filter(|address| !self.is_random(device.mac) || address.net != link_local)
                {
                    let state = if address.nodad { " nodad" } else { "" };
                    lines.insert(format!("{netns} address {}{state} on {}", address.net, device.name));
                }
            }
            for route in &namespace.routes {
                let link = namespace.devices.get(&route.link).map_or("nothing", |device| &device.name);
                let gateway = route.gateway.map_or_else(String::new, |gateway| format!(" via {gateway}"));
                lines.insert(format!(
                    "{netns} route {}{gateway} dev {link} table {:?} metric {} scope {:?} mtu {} advmss {}",
                    route.dst, route.table, route.priority, route.scope, route.mtu, route.advmss
                ));
            }
            for (link, router) in &namespace.routers {
                let link = namespace.devices.get(link).map_or("nothing", |device| &device.name);
                lines.insert(format!("{netns} advertised default route via {router} dev {link}"));
            }
            for rule in &namespace.rules {
                lines.insert(format!("{netns} rule {}: {rule}", rule.priority));
            }
            for rule in &namespace.source_rules {
                lines.insert(format!("{netns} rule {rule}"));
            }
            for target in &namespace.ingress_targets {
                lines.insert(format!("{netns} ingress addresses lead to {} {:?}", target.link, target.addresses));
            }
            for (key, value) in namespace.sysctls.changed() {
                lines.insert(format!("{netns} sysctl {key} = {value}"));
            }
        }
        lines.extend(self.state_files.lines());
        lines.extend(self.dns.lines());
        Snapshot { lines }
    }

    /// Whether the kernel has chosen this MAC address.
    fn is_random(&self, mac: Mac) -> bool {
        self.state.random_macs.contains(&mac.0)
    }

    fn mac_text(&self, mac: Mac) -> String {
        if self.is_random(mac) { "random".to_owned() } else { mac.to_string() }
    }

    fn link_line(&self, ns: NsId, namespace: &Namespace, device: &Device) -> String {
        let follows_ports = device.bridge.as_ref().is_some_and(|bridge| !bridge.mac_set);
        let mac = if follows_ports { "random".to_owned() } else { self.mac_text(device.mac) };
        let mut text = format!("{} {} mac {mac}", device.name, device.kind.name());
        if device.bridge.as_ref().is_none_or(|bridge| bridge.mtu_set) {
            text += &format!(" mtu {}", device.mtu);
        }
        if device.group != 0 {
            text += &format!(" group {:#x}", device.group);
        }
        if device.up {
            text += " up";
        }
        if device.nf_call_iptables {
            text += " nf_call_iptables";
        }
        if device.promisc {
            text += " promisc";
        }
        if device.allmulti {
            text += " allmulti";
        }
        if device.txqlen != Device::new("", device.kind.clone(), device.mac, 0).txqlen {
            text += &format!(" queue {}", device.txqlen);
        }
        text += &qdiscs_text(namespace, device);
        if let Some((peer_ns, peer)) = device.peer {
            let peer = self.state.device(peer_ns, peer).map_or("nothing", |peer| &peer.name);
            let netns = if peer_ns == ns { String::new() } else { format!(" of {peer_ns}") };
            text += &format!(" peer {peer}{netns}");
        }
        if let Some((parent_ns, parent)) = device.parent {
            let name = self.state.device(parent_ns, parent).map_or("nothing", |parent| &parent.name);
            text += &format!(" on {name} of {parent_ns}");
        }
        if !device.is_hardware_or_lo() {
            text += &format!(" {:?}", device.kind);
        }
        if let Some(port) = &device.port {
            let master = namespace.devices.get(&port.master).map_or("nothing", |master| &master.name);
            let vlans: Vec<String> = port.vlans.values().map(ToString::to_string).collect();
            text += &format!(" master {master} {:?} vlans {vlans:?}", port.flags);
            if port.disabled {
                text += " disabled";
            }
        }
        if !device.alias.is_empty() {
            text += &format!(" alias {:?}", device.alias);
        }
        text
    }
}

/// Formats the queueing disciplines of a link for a snapshot.
fn qdiscs_text(namespace: &Namespace, device: &Device) -> String {
    let mut text = String::new();
    if device.qdiscs.root != RootQdisc::Default {
        text += &format!(" {:?}", device.qdiscs.root);
    }
    if let Some(ingress) = &device.qdiscs.ingress {
        let to = ingress.redirect.map(|to| namespace.devices.get(&to).map_or("nothing", |device| &device.name));
        text += &format!(" {} to {to:?}", ingress.kind);
    }
    text
}
