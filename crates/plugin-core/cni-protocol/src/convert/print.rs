//! Prints the result of ADD as JSON, in the format of any CNI version.
//!
//! The keys have the same order as in the output of the reference plugins. Up to CNI 0.4.0, that is the order of the
//! fields in their Go structs. From CNI 1.0.0 on, it is alphabetical.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::json::Json;
use crate::{AddResult, Dns, Error, Interface, Ip, Route, Version};

impl AddResult {
    /// Returns this result as a JSON string in the format of `version`. As in the reference plugins' output, the JSON
    /// is indented by 4 spaces and has no newline at the end.
    ///
    /// # Errors
    /// Like [`AddResult::to_json`].
    pub fn print(&self, version: Version) -> Result<String, Error> {
        self.to_json(version).map(|json| json.pretty())
    }

    /// Converts this result to JSON in the format of `version`, for example to pass it to the next plugin as
    /// `prevResult`.
    ///
    /// # Errors
    /// `Code::Internal` if `version` is older than 0.3.0 and the result has no IP address. The reference plugins also
    /// fail in that case.
    pub fn to_json(&self, version: Version) -> Result<Json, Error> {
        let mut object = Members::new(version);
        object.text("cniVersion", version.as_str());
        if version < Version::V0_3_0 {
            self.add_ip4_and_ip6(&mut object)?;
        } else {
            self.add_lists(&mut object, version);
        }
        if version < Version::V1_0_0 || !self.dns.is_empty() {
            object.push("dns", dns_json(&self.dns, version));
        }
        Ok(object.finish())
    }

    /// Adds the JSON members of CNI 0.1.0 and 0.2.0: `ip4` and `ip6`. Each holds the first address and all routes of
    /// its address family. A family without an address is left out, together with its routes.
    fn add_ip4_and_ip6(&self, object: &mut Members) -> Result<(), Error> {
        for (key, is_ipv4) in [("ip4", true), ("ip6", false)] {
            let Some(ip) = self.ips.iter().find(|ip| ip.address.addr().is_ipv4() == is_ipv4) else { continue };
            let mut family = Members::new(Version::V0_2_0);
            family.text("ip", &ip.address.to_string());
            family.address("gateway", ip.gateway);
            let routes = self.routes.iter().filter(|route| route.dst.addr().is_ipv4() == is_ipv4);
            family.list("routes", routes.map(|route| route_json(route, Version::V0_2_0)).collect());
            object.push(key, family.finish());
        }

        if self.ips.is_empty() {
            return Err(Error::internal("cannot convert: no valid IP addresses"));
        }
        Ok(())
    }

    /// Adds the members of CNI 0.3.0 and newer: `interfaces`, `ips` and `routes`.
    fn add_lists(&self, object: &mut Members, version: Version) {
        object.list("interfaces", self.interfaces.iter().map(|interface| interface_json(interface, version)).collect());
        object.list("ips", self.ips.iter().map(|ip| ip_json(ip, version)).collect());
        object.list("routes", self.routes.iter().map(|route| route_json(route, version)).collect());
    }
}

fn interface_json(interface: &Interface, version: Version) -> Json {
    let mut object = Members::new(version);
    object.text("name", &interface.name);
    object.nonempty("mac", &interface.mac);
    object.nonempty("sandbox", &interface.sandbox);
    if version >= Version::V1_1_0 {
        object.nonzero("mtu", interface.mtu);
        object.nonempty("pciID", &interface.pci_id);
        object.nonempty("socketPath", &interface.socket_path);
    }
    object.finish()
}

fn ip_json(ip: &Ip, version: Version) -> Json {
    let mut object = Members::new(version);
    if version < Version::V1_0_0 {
        object.text("version", if matches!(ip.address, IpNet::V4(_)) { "4" } else { "6" });
    }
    object.number("interface", ip.interface.and_then(|index| u64::try_from(index).ok()));
    object.text("address", &ip.address.to_string());
    object.address("gateway", ip.gateway);
    object.finish()
}

/// Converts a route to JSON in the format of `version`.
///
/// The keys `mtu`, `advmss`, `priority`, `table` and `scope` were added to the specification in 1.1.0. Like the
/// reference plugins, cnm nevertheless prints them for every version from 0.3.0 on. CHECK and `cnm repair` need these
/// keys when they get the result back as `prevResult`: without `table`, for example, they would look for the route in
/// the wrong routing table.
fn route_json(route: &Route, version: Version) -> Json {
    let mut object = Members::new(version);
    object.text("dst", &route.dst.to_string());
    object.address("gw", route.gw);
    if version >= Version::V0_3_0 {
        object.nonzero("mtu", route.mtu);
        object.nonzero("advmss", route.advmss);
        object.nonzero("priority", route.priority);
        object.number("table", route.table.map(u64::from));
        object.number("scope", route.scope.map(u64::from));
    }
    object.finish()
}

fn dns_json(dns: &Dns, version: Version) -> Json {
    let mut object = Members::new(version);
    object.strings("nameservers", &dns.nameservers);
    object.nonempty("domain", &dns.domain);
    object.strings("search", &dns.search);
    object.strings("options", &dns.options);
    object.finish()
}

/// Collects the members of a JSON object. Most methods leave out values that are not set.
struct Members {
    list: Vec<(String, Json)>,
    version: Version,
}

impl Members {
    fn new(version: Version) -> Self {
        Self { list: Vec::with_capacity(4), version }
    }

    fn push(&mut self, key: &str, value: Json) {
        self.list.push((key.to_owned(), value));
    }

    fn text(&mut self, key: &str, text: &str) {
        self.push(key, text.into());
    }

    fn nonempty(&mut self, key: &str, text: &str) {
        if !text.is_empty() {
            self.text(key, text);
        }
    }

    fn address(&mut self, key: &str, value: Option<IpAddr>) {
        if let Some(value) = value {
            self.text(key, &value.to_string());
        }
    }

    fn nonzero(&mut self, key: &str, number: u32) {
        self.number(key, Some(u64::from(number)).filter(|number| *number != 0));
    }

    fn number(&mut self, key: &str, number: Option<u64>) {
        if let Some(number) = number {
            self.push(key, number.into());
        }
    }

    fn list(&mut self, key: &str, elements: Vec<Json>) {
        if !elements.is_empty() {
            self.push(key, Json::Array(elements));
        }
    }

    fn strings(&mut self, key: &str, strings: &[String]) {
        self.list(key, strings.iter().map(|string| Json::from(string.as_str())).collect());
    }

    /// Returns the object, with its keys in the order of the version.
    fn finish(mut self) -> Json {
        if self.version >= Version::V1_0_0 {
            self.list.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        }
        Json::Object(self.list)
    }
}
