//! Addresses, routes and neighbours of a namespace.

use ipnet::IpNet;
use serde_json::Value;

use crate::Namespace;

/// An address of a link.
#[derive(Debug, Clone, PartialEq)]
pub struct Address {
    /// The address with its prefix length.
    pub address: IpNet,
    /// The scope: `global`, `link` or `host`.
    pub scope: String,
    /// Directed broadcast address, empty for none.
    pub broadcast: String,
    /// Everything that `ip -j addr` prints, e.g. the flags `tentative` and `dadfailed`.
    pub json: Value,
}

/// A route.
#[derive(Debug, Clone, PartialEq)]
pub struct Route {
    /// The destination: `default` or a subnet.
    pub to: String,
    /// The gateway. Empty if the destination is on the link.
    pub via: String,
    /// The outgoing interface.
    pub device: String,
    /// The table: `main`, `local` or a number.
    pub table: String,
    /// Everything that `ip -j -d route` prints.
    pub json: Value,
}

impl Namespace {
    /// Returns the addresses of a link with the scope `global`, of both families.
    #[must_use]
    #[track_caller]
    pub fn addresses(&self, device: &str) -> Vec<Address> {
        let links = self.json("ip -j addr show");
        let link = links.as_array().into_iter().flatten().find(|link| link["ifname"] == device);
        let list = link.and_then(|link| link["addr_info"].as_array()).into_iter().flatten();
        let text = |entry: &Value, key: &str| entry[key].as_str().unwrap_or_default().to_owned();
        let all = list.filter_map(|entry| {
            let address = format!("{}/{}", text(entry, "local"), entry["prefixlen"]).parse().ok()?;
            let (scope, broadcast) = (text(entry, "scope"), text(entry, "broadcast"));
            Some(Address { address, scope, broadcast, json: entry.clone() })
        });
        all.filter(|address| address.scope == "global").collect()
    }

    /// Returns the global addresses of a link as text, e.g. `10.1.2.2/24`.
    #[must_use]
    #[track_caller]
    pub fn address_texts(&self, device: &str) -> Vec<String> {
        self.addresses(device).into_iter().map(|address| address.address.to_string()).collect()
    }

    /// Returns the routes of the main table, IPv4 first.
    #[must_use]
    #[track_caller]
    pub fn routes(&self) -> Vec<Route> {
        self.routes_of("main")
    }

    /// Returns the routes of a table (or of `all`), IPv4 first.
    #[must_use]
    #[track_caller]
    pub fn routes_of(&self, table: &str) -> Vec<Route> {
        let mut routes = Vec::new();
        for family in ["-4", "-6"] {
            // `ip` fails if the table was never used.
            let output = self.try_run(&format!("ip -j -d {family} route show table {table}"));
            let list: Value = serde_json::from_str(output.text().trim()).unwrap_or_default();
            for json in list.as_array().into_iter().flatten() {
                let text = |key: &str| json[key].as_str().unwrap_or_default().to_owned();
                routes.push(Route {
                    to: text("dst"),
                    via: text("gateway"),
                    device: text("dev"),
                    table: json["table"].as_str().unwrap_or("main").to_owned(),
                    json: json.clone(),
                });
            }
        }
        routes
    }

    /// Whether the main table has a route to `to` (`default` or a subnet) through the gateway `via`. An empty `via`
    /// matches every route.
    #[must_use]
    #[track_caller]
    pub fn has_route(&self, to: &str, via: &str) -> bool {
        self.routes().iter().any(|route| route.to == to && (via.is_empty() || route.via == via))
    }

    /// Returns the MAC address in the neighbour table for `address`.
    #[must_use]
    #[track_caller]
    pub fn neighbour(&self, address: &str) -> Option<String> {
        let list = self.json("ip -j neigh show");
        let entry = list.as_array()?.iter().find(|entry| entry["dst"] == address)?;
        entry["lladdr"].as_str().map(String::from)
    }
}
