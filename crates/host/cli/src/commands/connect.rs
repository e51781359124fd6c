//! `cnm connect`, `cnm disconnect` and `cnm check`, which run the CNI commands ADD, DEL and CHECK for a sandbox.
//! `networks::connect` calls the plugins; this file passes the arguments and formats the output.

use cni_protocol::{AddResult, AttachmentId, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::Locator;
use cni_runtime::plugin_chain::parse_result;
use cni_runtime::port_mapping::{PortMapping, PortRange};
use cni_runtime::runtime::Runtime;
use networks::connect::target::Selector;
use networks::connect::{self, Checked, ConnectOptions, DisconnectOptions, Disconnected, mistakes};
use networks::default_drop::advise_opening_ports;
use networks::properties::driver;
use serde_json::{Value, json};

use crate::arguments::{AttachmentArguments, ConnectArguments, DisconnectArguments};
use crate::inspect::endpoint_json;
use crate::output::{Output, Style};

/// Runs `cnm connect NETWORK SANDBOX`.
pub(crate) fn connect(runtime: &Runtime, arguments: ConnectArguments, style: Style) -> Result<Output, Error> {
    let sandbox = arguments.attachment.sandbox.clone();
    let has_ports = !arguments.publish.is_empty();
    let options = ConnectOptions {
        ips: arguments.ip.map(Into::into).into_iter().chain(arguments.ip6.map(Into::into)).collect(),
        mac: arguments.mac_address,
        aliases: arguments.alias,
        gw_priority: arguments.gw_priority,
        driver_options: arguments.driver_opt.concat(),
        publish: arguments.publish,
    };
    let selector = Selector::from(arguments.attachment);
    let (network, saved) = connect::connect(runtime, selector.clone(), options)
        .map_err(|error| mistakes::explain(runtime, &selector, "connect", error))?;

    let published = saved.published_ports(&network);
    let mut ports = if has_ports { ports_text(style, &published) } else { String::new() };
    if !published.is_empty() {
        // Ignore a failure to read the firewall rules: the sandbox is already connected, and `cnm status` reports such
        // a failure.
        ports += &advise_opening_ports(std::slice::from_ref(&saved)).unwrap_or_default();
    }
    let result = saved.result.unwrap_or_default();
    let heading = format!("{} of {sandbox} is connected to {} ({})", saved.id.ifname, network.name, driver(&network));
    let text = result_text(style, &heading, &saved.netns, &parse_result(&result, network.known_version()?)?);
    Ok(Output::new(text + &ports, Value::Object(result)))
}

/// Runs `cnm disconnect NETWORK SANDBOX`.
pub(crate) fn disconnect(runtime: &Runtime, arguments: DisconnectArguments, style: Style) -> Result<Output, Error> {
    let options = DisconnectOptions { force: arguments.force, may_be_deleted: false };
    run_disconnect(runtime, &arguments.attachment.into(), options, style)
}

/// Runs `cnm del`, the counterpart of `cnitool del`. It works like [`disconnect`], but does not require the network and
/// the sandbox to exist, even without `--force`.
pub(crate) fn del(runtime: &Runtime, arguments: DisconnectArguments, style: Style) -> Result<Output, Error> {
    let options = DisconnectOptions { force: arguments.force, may_be_deleted: true };
    run_disconnect(runtime, &arguments.attachment.into(), options, style)
}

fn run_disconnect(
    runtime: &Runtime,
    selector: &Selector,
    options: DisconnectOptions,
    style: Style,
) -> Result<Output, Error> {
    let Disconnected { saved, is_saved } = connect::disconnect(runtime, selector, options)
        .map_err(|error| mistakes::explain(runtime, selector, "disconnect", error))?;

    let AttachmentId { network, ifname, .. } = &saved.id;
    let sandbox = &selector.sandbox;
    let text = if is_saved {
        style.green(&format!("{ifname} of {sandbox} is disconnected from {network}"))
    } else {
        format!("{ifname} of {sandbox} was not connected to {network}; the plugins have removed any stale state")
    };
    let mut json = endpoint_json(&Locator::default(), &saved);
    json["known"] = is_saved.into();
    Ok(Output::new(format!("{text}\n"), json))
}

/// Runs `cnm check NETWORK SANDBOX`.
pub(crate) fn check(runtime: &Runtime, arguments: AttachmentArguments, style: Style) -> Result<Output, Error> {
    let selector = arguments.into();
    let Checked { saved, network, is_checked } =
        connect::check(runtime, &selector).map_err(|error| mistakes::explain(runtime, &selector, "check", error))?;
    diagnosis::probes::check_attachment(runtime, &network, &saved)?;
    let SavedResult { id: AttachmentId { network, ifname, .. }, netns, .. } = saved;

    let text = if is_checked {
        style.green(&format!("{ifname} of {} is connected to {network}, and passes all checks", selector.sandbox))
    } else {
        format!("nothing was checked: the configuration of {network} has disableCheck")
    };
    let json = json!({"network": network, "ifname": ifname, "sandbox": netns, "checked": is_checked});
    Ok(Output::new(format!("{text}\n"), json))
}

/// Returns a line for each published port or range, like `port 8080/tcp  to port 80`.
fn ports_text(style: Style, mappings: &[PortMapping]) -> String {
    let line = |range: PortRange<'_>| {
        let ports = format!("{}/{}", range.host_ports(), range.first.protocol);
        let address = range.first.host_ip.as_ref().map(|address| format!("at {address}, ")).unwrap_or_default();
        style.field("port", &ports, &format!("{address}to port {}", range.container_ports()))
    };
    PortRange::join(mappings).into_iter().map(line).collect()
}

/// Describes a result of ADD: interfaces, addresses, routes and DNS.
fn result_text(style: Style, heading: &str, sandbox: &str, result: &AddResult) -> String {
    let mut text = format!("{}\n", style.green(heading));
    let mut add = |label: &str, value: &str, remark: &str| text.push_str(&style.field(label, value, remark));
    for interface in &result.interfaces {
        let place = match interface.sandbox.as_str() {
            "" => "on the host",
            path if path == sandbox => "in the sandbox",
            path => path,
        };
        let mac = if interface.mac.is_empty() { String::new() } else { format!(" {}", interface.mac) };
        let mtu = if interface.mtu == 0 { String::new() } else { format!(" mtu {}", interface.mtu) };
        add("interface", &format!("{}{mac}{mtu}", interface.name), place);
    }

    for ip in &result.ips {
        let remark = result.interface_of(ip).map_or_else(String::new, |interface| format!("on {}", interface.name));
        add("address", &ip.address.to_string(), &remark);
        if let Some(gateway) = ip.gateway {
            add("gateway", &gateway.to_string(), "");
        }
    }
    for route in &result.routes {
        // Routes without a gateway use the first gateway of their address family.
        let is_same_family = |gateway: &std::net::IpAddr| gateway.is_ipv4() == route.dst.addr().is_ipv4();
        let default = result.ips.iter().filter_map(|ip| ip.gateway).find(is_same_family);
        let gateway = route.gw.or(default).filter(|gateway| !gateway.is_unspecified());
        let remark = gateway.map_or_else(String::new, |gateway| format!("via {gateway}"));
        add("route", &route.dst.to_string(), &remark);
    }

    if !result.dns.nameservers.is_empty() {
        add("name server", &result.dns.nameservers.join(", "), "");
    }
    if !result.dns.search.is_empty() {
        add("search", &result.dns.search.join(" "), "");
    }
    text
}

#[cfg(test)]
mod tests {
    use cni_protocol::{Interface, Ip, Route};

    use super::*;

    #[test]
    fn a_result_is_described() {
        let interface = |name: &str, sandbox: &str| Interface {
            name: name.into(),
            mac: "02:00:00:00:00:01".into(),
            sandbox: sandbox.into(),
            ..Interface::default()
        };
        let result = AddResult {
            interfaces: vec![interface("cni0", ""), interface("eth0", "/run/netns/web")],
            ips: vec![Ip {
                address: "10.0.0.2/24".parse().unwrap(),
                gateway: Some("10.0.0.1".parse().unwrap()),
                interface: Some(1),
            }],
            routes: vec![Route::new("0.0.0.0/0".parse().unwrap(), None)],
            ..AddResult::default()
        };
        let text = result_text(Style::PLAIN, "eth0 of web is connected to net1", "/run/netns/web", &result);
        let expected = "\
eth0 of web is connected to net1
  interface    cni0 02:00:00:00:00:01  on the host
  interface    eth0 02:00:00:00:00:01  in the sandbox
  address      10.0.0.2/24  on eth0
  gateway      10.0.0.1
  route        0.0.0.0/0  via 10.0.0.1
";
        assert_eq!(text, expected);
    }
}
