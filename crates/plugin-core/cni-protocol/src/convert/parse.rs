//! Parses the result of ADD in the format of any CNI version, for example `prevResult` or an IPAM plugin's output.
//!
//! Most other plugins and runtimes are written in Go, so this parser is as lenient as Go's decoder. It ignores unknown
//! keys, and reads fields that are newer than the result's `cniVersion`. It does not compare `ips[].version` ("4" or
//! "6") with the address's family.

use itertools::Itertools;

use crate::json::Node;
use crate::{AddResult, Code, Dns, Error, Interface, Ip, Route, Version};

impl AddResult {
    /// Parses a result. Its version is its `cniVersion`, or `default` if it has none. `null` is an empty result.
    ///
    /// Each `ips[].interface` must be a valid index into `interfaces`. This is not checked if the result lists no
    /// interfaces. An IPAM plugin, for example, lists none, because the calling plugin adds them.
    ///
    /// # Errors
    /// `Code::Decoding` or `Code::InvalidConfig`, with the path of the invalid value.
    pub fn parse(node: &Node<'_>, default: Version) -> Result<Self, Error> {
        if version_of(node, default)? < Version::V0_3_0 { parse_ip4_and_ip6(node) } else { parse_lists(node) }
    }
}

impl Dns {
    /// Parses the key `dns` of `node`, which is a result, a configuration or an `ipam` object. Returns empty settings
    /// if the key is missing.
    ///
    /// # Errors
    /// `Code::Decoding`, with the path of the invalid value.
    pub fn parse(node: &Node<'_>) -> Result<Self, Error> {
        let Some(node) = node.object("dns")? else { return Ok(Self::default()) };
        let list = |key| Ok::<_, Error>(node.strings(key)?.into_iter().map(str::to_owned).collect());
        Ok(Self {
            nameservers: list("nameservers")?,
            domain: node.string("domain")?.unwrap_or_default().to_owned(),
            search: list("search")?,
            options: list("options")?,
        })
    }
}

fn version_of(node: &Node<'_>, default: Version) -> Result<Version, Error> {
    let Some(text) = node.text("cniVersion")? else { return Ok(default) };
    Version::from_text(text).ok_or_else(|| {
        let what = format!("unsupported CNI result version \"{text}\"; expected {}", Version::ALL.iter().join(", "));
        Error { code: Code::Decoding, ..node.key_error("cniVersion", what) }
    })
}

/// Parses a result of CNI 0.1.0 or 0.2.0: `ip4` and `ip6`, each with one address and the routes of the family.
fn parse_ip4_and_ip6(node: &Node<'_>) -> Result<AddResult, Error> {
    let mut result = AddResult { dns: Dns::parse(node)?, ..AddResult::default() };
    for family in ["ip4", "ip6"] {
        let Some(node) = node.object(family)? else { continue };
        result.ips.push(Ip { address: node.required_cidr("ip")?, gateway: node.ip("gateway")?, interface: None });
        result.routes.extend(parse_routes(&node)?);
    }
    Ok(result)
}

/// Parses a result of CNI 0.3.0 or newer: the lists `interfaces`, `ips` and `routes`.
fn parse_lists(node: &Node<'_>) -> Result<AddResult, Error> {
    let interfaces = node.list("interfaces")?.iter().map(parse_interface).collect::<Result<Vec<_>, _>>()?;
    let ips = node.list("ips")?;
    let ips = ips.iter().map(|ip| parse_ip(ip, interfaces.len())).collect::<Result<Vec<_>, _>>()?;
    Ok(AddResult { interfaces, ips, routes: parse_routes(node)?, dns: Dns::parse(node)? })
}

fn parse_interface(node: &Node<'_>) -> Result<Interface, Error> {
    let text = |key| Ok::<_, Error>(node.string(key)?.unwrap_or_default().to_owned());
    Ok(Interface {
        name: text("name")?,
        mac: text("mac")?,
        mtu: node.number("mtu", 0..=u32::MAX)?.unwrap_or_default(),
        sandbox: text("sandbox")?,
        socket_path: text("socketPath")?,
        pci_id: text("pciID")?,
    })
}

fn parse_ip(node: &Node<'_>, interface_count: usize) -> Result<Ip, Error> {
    let interface = node.number("interface", 0..=u32::MAX)?.map(|index| index as usize);
    if let Some(index) = interface.filter(|index| interface_count > 0 && *index >= interface_count) {
        let what = format!(
            "there is no interface {index} (counted from 0); the list `interfaces` has length {interface_count}"
        );
        return Err(node.key_error("interface", what));
    }
    Ok(Ip { address: node.required_cidr("address")?, gateway: node.ip("gateway")?, interface })
}

fn parse_routes(node: &Node<'_>) -> Result<Vec<Route>, Error> {
    node.list("routes")?.iter().map(Route::parse).collect()
}

impl Route {
    /// Parses a route of a result or of an `ipam` configuration. Unknown keys are ignored, such as the key `gateway`
    /// that nerdctl writes into routes.
    ///
    /// # Errors
    /// `Code::Decoding` or `Code::InvalidConfig`, with the path of the invalid value.
    pub fn parse(node: &Node<'_>) -> Result<Self, Error> {
        let number = |key| Ok::<_, Error>(node.number(key, 0..=u32::MAX)?.unwrap_or_default());
        Ok(Self {
            dst: node.required_cidr("dst")?,
            gw: node.ip("gw")?,
            mtu: number("mtu")?,
            advmss: number("advmss")?,
            priority: number("priority")?,
            table: node.number("table", 0..=u32::MAX)?,
            scope: node.number("scope", 0..=u8::MAX)?,
        })
    }
}
