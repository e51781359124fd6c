//! What the kernel of a host knows about the endpoints of an overlay network on other hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::Value;

use super::{Cluster, Node, Overlay};
use crate::eventually;

/// The MAC address of the FDB entries that list the hosts to which broadcasts are flooded.
const BROADCASTS: &str = "00:00:00:00:00:00";

impl Cluster {
    /// Checks that within 30 seconds each of `hosts` has entries for exactly the endpoints on the other `hosts`. A host
    /// without a container in the network is not part of the network.
    ///
    /// # Panics
    /// If a host has missing or extra entries. The message lists them.
    #[track_caller]
    pub fn assert_tables_exact(&self, network: &Overlay, hosts: &[usize]) {
        let members = hosts.iter().map(|number| self.host(*number)).filter(|host| host.has_link(network.bridge()));
        let members: Vec<(&Node, OwnEndpoints)> = members.map(|host| (host, host.own_endpoints(network))).collect();
        for (host, here) in &members {
            let others = members.iter().filter(|(other, _)| other.number() != host.number());
            let expected: BTreeSet<String> = others.flat_map(|(_, there)| there.entries()).collect();
            eventually(&format!("{} knows the endpoints on the other hosts exactly", host.label()), || {
                let known = host.remote_entries(network, &here.macs);
                let missing: Vec<&String> = expected.difference(&known).collect();
                let wrong: Vec<&String> = known.difference(&expected).collect();
                if known == expected { Ok(()) } else { Err(format!("missing: {missing:#?}\nwrong: {wrong:#?}")) }
            });
        }
    }
}

/// The endpoints on a host. The host's own address in the network counts as an endpoint.
struct OwnEndpoints {
    /// The tunnel address.
    host: String,
    macs: BTreeSet<String>,
    neighbours: Vec<(IpAddr, String)>,
}

impl OwnEndpoints {
    /// Returns the entries that other hosts should have.
    fn entries(&self) -> impl Iterator<Item = String> {
        let macs = self.macs.iter().flat_map(|mac| [behind_tunnel(mac), on_host(mac, &self.host)]);
        let neighbours = self.neighbours.iter().map(|(address, mac)| has_mac(address, mac));
        macs.chain(neighbours).chain([on_host(BROADCASTS, &self.host)])
    }
}

/// Returns the entry of the bridge for a MAC address on another host.
fn behind_tunnel(mac: &str) -> String {
    format!("{mac} is behind the VXLAN device")
}

/// Returns the entry of the VXLAN device for a MAC address on another host.
fn on_host(mac: &str, host: &str) -> String {
    format!("{mac} is on {host}")
}

fn has_mac(address: &IpAddr, mac: &str) -> String {
    format!("{address} has the MAC {mac}")
}

impl Node {
    #[track_caller]
    fn own_endpoints(&self, network: &Overlay) -> OwnEndpoints {
        let bridge = self.link(network.bridge());
        let addresses =
            self.addresses(network.bridge()).into_iter().map(|own| (own.address.addr(), bridge.mac.clone()));
        let mut neighbours = self.neighbours_in_state(network.bridge(), "PERMANENT");
        neighbours.extend(addresses);
        let mut macs = BTreeSet::from([bridge.mac.clone()]);
        for entry in self.list(&format!("bridge -j fdb show br {}", network.bridge())) {
            if entry["state"] == "static" && entry["ifname"] != network.device().as_str() {
                macs.insert(text(&entry["mac"]));
            }
        }
        // Read the tunnel address from the device, not from the plan: a test may have changed the host's address.
        let vxlan = &self.link(&network.device()).json["linkinfo"]["info_data"];
        let host = text(vxlan.get("local").unwrap_or(&vxlan["local6"]));
        OwnEndpoints { host, macs, neighbours }
    }

    /// Returns all entries about other hosts in the forwarding tables of the bridge and the VXLAN device, and in the
    /// neighbour table.
    #[track_caller]
    fn remote_entries(&self, network: &Overlay, own_macs: &BTreeSet<String>) -> BTreeSet<String> {
        let mut known = BTreeSet::new();
        for entry in self.list(&format!("bridge -j fdb show brport {}", network.device())) {
            let mac = text(&entry["mac"]);
            match entry["dst"].as_str() {
                // An old entry for a MAC address that is on this host now. The bridge does not use it.
                Some(_) if own_macs.contains(&mac) => {}
                Some(host) => drop(known.insert(on_host(&mac, host))),
                // The MAC address of the VXLAN device itself.
                None if entry["state"] == "permanent" => {}
                None => drop(known.insert(behind_tunnel(&mac))),
            }
        }
        let neighbours = self.neighbours_in_state(network.bridge(), "NOARP");
        known.extend(neighbours.iter().map(|(address, mac)| has_mac(address, mac)));
        known
    }

    /// Returns the neighbour entries of a device in this state, without multicast and link-local addresses.
    #[track_caller]
    fn neighbours_in_state(&self, device: &str, state: &str) -> Vec<(IpAddr, String)> {
        let entries = self.list(&format!("ip -j neigh show dev {device} nud all"));
        let in_state = |entry: &&Value| entry["state"].as_array().is_some_and(|all| all.iter().any(|one| one == state));
        let parse =
            |entry: &Value| entry["dst"].as_str()?.parse().ok().map(|address| (address, text(&entry["lladdr"])));
        entries.iter().filter(in_state).filter_map(parse).filter(|(address, _)| is_global(address)).collect()
    }

    #[track_caller]
    fn list(&self, line: &str) -> Vec<Value> {
        self.json(line).as_array().cloned().unwrap_or_default()
    }
}

fn is_global(address: &IpAddr) -> bool {
    !address.is_multicast() && !matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
