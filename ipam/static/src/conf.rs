//! Parses and validates the configuration of the IPAM plugin `static`.
//!
//! The addresses normally come from `ipam.addresses` and from `CNI_ARGS`. If the runtime requests addresses in
//! `runtimeConfig.ips` or `args.cni.ips`, only the requested addresses are used.

use cni_protocol::address::{parse_cidr, parse_ip};
use cni_protocol::json::Node;
use cni_protocol::{AddResult, Code, Dns, Error, Ip, Request, Route, Version};
use model::keys::static_ipam as keys;

/// Reads `ipam`, `CNI_ARGS`, `args.cni` and `runtimeConfig`, and returns the result of ADD.
pub(crate) fn parse(request: &Request) -> Result<AddResult, Error> {
    let ipam = request.ipam()?.ok_or_else(|| {
        Error::config("IPAM config missing 'ipam' key").with_details(
            "the plugin `static` reads its settings from the object \"ipam\"; add that object to the network",
        )
    })?;
    let ips = match requested(request)? {
        Some(ips) => ips,
        None => {
            let mut ips = Vec::new();
            for entry in keys::ADDRESSES.read(&ipam)? {
                ips.push(ip(entry.required_cidr("address")?, entry.ip("gateway")?));
            }
            ips.extend(addresses_from_cni_args(request)?);
            ips
        }
    };
    let v4 = ips.iter().filter(|ip| ip.address.addr().is_ipv4()).count();
    if request.version < Version::V0_3_0 && (v4 > 1 || ips.len() - v4 > 1) {
        let msg = format!("CNI version {} does not support more than 1 address per family", request.version);
        return Err(Error::config(msg).with_details("set cniVersion to 0.3.0 or newer"));
    }
    let routes = keys::ROUTES.read(&ipam)?.iter().map(Route::parse).collect::<Result<_, _>>()?;
    Ok(AddResult { interfaces: Vec::new(), ips, routes, dns: Dns::parse(&ipam)? })
}

const fn ip(address: ipnet::IpNet, gateway: Option<std::net::IpAddr>) -> Ip {
    Ip { address, gateway, interface: None }
}

/// Returns the addresses in `runtimeConfig.ips`, or else in `args.cni.ips`. Returns `None` if both lists are empty.
fn requested(request: &Request) -> Result<Option<Vec<Ip>>, Error> {
    for source in request.runtime_config()?.into_iter().chain(request.args_cni()?) {
        let list = source.list("ips")?;
        if !list.is_empty() {
            let address = |entry: &Node<'_>| Ok(ip(entry.as_cidr()?, None));
            return list.iter().map(address).collect::<Result<_, Error>>().map(Some);
        }
    }
    Ok(None)
}

/// Returns the addresses in `CNI_ARGS`, for example `IP=10.1.2.3/24,fd00::3/64;GATEWAY=10.1.2.1`. `GATEWAY` can be a
/// list, too. Each gateway is assigned to the addresses whose subnet contains it.
fn addresses_from_cni_args(request: &Request) -> Result<Vec<Ip>, Error> {
    let arguments = request.cni_args(&["IP", "GATEWAY"])?;
    let list =
        |key: &str| arguments.get(key).unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty());
    let invalid = |key: &str, text: &str, expected: &str| {
        Error::new(Code::InvalidEnvironment, format!("CNI_ARGS: {key}: expected {expected}, got {text:?}"))
    };
    let mut ips = Vec::new();
    for text in list("IP") {
        let address = parse_cidr(text);
        ips.push(ip(address.ok_or_else(|| invalid("IP", text, "an address with prefix length"))?, None));
    }
    for text in list("GATEWAY") {
        let gateway = parse_ip(text).ok_or_else(|| invalid("GATEWAY", text, "an IP address"))?;
        ips.iter_mut().filter(|ip| ip.address.contains(&gateway)).for_each(|ip| ip.gateway = Some(gateway));
    }
    Ok(ips)
}
