//! `cnm connect`, `cnm disconnect` and `cnm check`.

use std::net::IpAddr;
use std::path::Path;

use cni::json::Node;
use cni::{AddResult, Code, Error};
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::arguments::{AttachmentArguments, ConnectArguments, DisconnectArguments};
use crate::cache::{Attachment, NetnsState, attached_to};
use crate::commands::endpoint_options::DriverOptions;
use crate::commands::gateway_order::GatewayOrder;
use crate::commands::host_addresses::check_host_addresses;
use crate::commands::host_ports::check_host_ports;
use crate::commands::refused_packets::check_forwarding;
use crate::commands::remove::container_text;
use crate::commands::request::{DEFAULT_IFNAME, Request};
use crate::configuration::Network;
use crate::container::POD_NAME;
use crate::docker::{driver, endpoint_json};
use crate::new_network::options::INTERFACE_PREFIX;
use crate::output::{Output, Style};
use crate::plugin_chain::{PluginChain, attach, detach, network_of, parse_result};
use crate::runtime::Runtime;
use crate::sandbox::lock;
use crate::unknown_keys;

/// `cnm connect NETWORK SANDBOX`: calls ADD and saves the result.
///
/// # Errors
/// Any failure. Then everything that was done is undone.
pub(crate) fn connect(runtime: &Runtime, arguments: &ConnectArguments, style: Style) -> Result<Output, Error> {
    let options = DriverOptions::parse(&arguments.driver_opt.concat())?;
    let mut arguments = arguments.clone();
    arguments.attachment.ifname = arguments.attachment.ifname.or_else(|| options.ifname.clone());
    arguments.mac_address = arguments.mac_address.or(options.mac);
    let arguments = &arguments;
    let request = Request::new(runtime, &arguments.attachment)?;
    let (network, _network_lock) = runtime.lock_network(&request.network)?;
    let network = options.apply(runtime, network, arguments)?;
    let version = network.known_version()?;
    // Find all plugins first, so that ADD does not fail in the middle because one is missing.
    network.plugins.iter().try_for_each(|plugin| runtime.find(plugin).map(drop))?;
    unknown_keys::warn(runtime, &network);
    request.check_container()?;
    let _lock = lock(&request.sandbox.path)?;
    let mut attachments = runtime.attachments()?;
    let options = network.metadata().options;
    let prefix = options.get(INTERFACE_PREFIX).map_or(DEFAULT_PREFIX, String::as_str);
    let ifname = choose_ifname(&request, &attachments, prefix)?;
    let has_interface = request.sandbox.has_interface(&ifname)?;
    if let Some(earlier) = request.find_by_interface(&attachments, &ifname).cloned() {
        remove_earlier_attachment(runtime, &request, &earlier, has_interface, prefix)?;
        // The addresses of the earlier one are free now.
        attachments = runtime.attachments()?;
    }
    check_none(runtime, &request, &network, &attachments)?;
    let mut attachment = Attachment { config: network.bytes.clone(), ..request.attachment(&ifname) };
    add_settings(&network, arguments, request.container_name.as_deref(), &mut attachment)?;
    check_addresses(&network, arguments, &attachments)?;
    if let Some(mappings) = attachment.capabilities.get("portMappings") {
        check_host_ports(mappings, default_host_ip(&network))?;
    }
    let result = attach(runtime, &network, &attachment, has_interface)?;
    GatewayOrder::of(&attachment, &attachments).map_or(Ok(()), |order| order.apply()).or_else(|error| {
        detach(runtime, &attachment)?;
        Err(error)
    })?;
    let sandbox = &arguments.attachment.sandbox;
    let heading = format!("{ifname} of {sandbox} is connected to {} ({})", network.name, driver(&network));
    let text = result_text(style, &heading, &request.sandbox.path, &parse_result(&result, version)?);
    Ok(Output::new(text, Value::Object(result)))
}

/// The first part of the names of interfaces, if the network has no other.
const DEFAULT_PREFIX: &str = "eth";

/// Chooses the name of the interface: that of `--ifname`, that by which the sandbox is already connected to the network, or the first
/// of eth0, eth1, … that does not exist. The network can have another `prefix` than `eth`.
fn choose_ifname(request: &Request<'_>, attachments: &[Attachment], prefix: &str) -> Result<String, Error> {
    let saved = request.find_attachments(attachments);
    match request.arguments.ifname.as_ref().or(saved.first().map(|saved| &saved.ifname)) {
        Some(ifname) => Ok(ifname.clone()),
        None => free_ifname(request, prefix),
    }
}

/// The first of eth0, eth1, … that does not exist in the sandbox.
fn free_ifname(request: &Request<'_>, prefix: &str) -> Result<String, Error> {
    let mut number = 0;
    while request.sandbox.has_interface(&format!("{prefix}{number}"))? {
        number += 1;
    }
    Ok(format!("{prefix}{number}"))
}

/// The address at which the network publishes ports for which the user names none.
fn default_host_ip(network: &Network) -> Option<IpAddr> {
    let portmap = network.plugins.iter().find(|plugin| plugin.kind == "portmap")?;
    Node::root(&portmap.conf).ip("defaultHostIP").ok().flatten()
}

/// Checks that a container of the network `none` gets no other network, like Docker.
fn check_none(
    runtime: &Runtime,
    request: &Request<'_>,
    network: &Network,
    attachments: &[Attachment],
) -> Result<(), Error> {
    let is_none = |network: &Network| driver(network) == "null";
    let mut others =
        attachments.iter().filter(|other| other.network != network.name && request.sandbox.is_at(&other.netns));
    let conflict =
        others.find(|other| is_none(network) || network_of(runtime, other).is_ok_and(|other| is_none(&other)));
    let Some(Attachment { network: other, .. }) = conflict else { return Ok(()) };
    let sandbox = &request.arguments.sandbox;
    let msg = format!("{sandbox} is connected to network {other}, which cannot be combined with {}", network.name);
    Err(Error::new(Code::InvalidEnvironment, msg)
        .with_details(format!("disconnect it first with `cnm disconnect {other} {sandbox}`")))
}

/// Checks that the addresses on the command line are in a subnet of the network, and no container on this host has them.
fn check_addresses(network: &Network, arguments: &ConnectArguments, attachments: &[Attachment]) -> Result<(), Error> {
    let name = &network.name;
    let subnets: Vec<IpNet> = network.subnets().iter().filter_map(|subnet| subnet.parse().ok()).collect();
    let ips = arguments.ip.map(IpAddr::V4).into_iter().chain(arguments.ip6.map(IpAddr::V6));
    for ip in ips {
        // Another IPAM plugin than host-local may have its subnets elsewhere.
        if !subnets.is_empty() && !subnets.iter().any(|subnet| subnet.contains(&ip)) {
            let msg = format!("{ip} is not in a subnet of network {name} ({})", network.subnets().join(", "));
            return Err(Error::config(msg));
        }
        let has_ip = |other: &&Attachment| {
            let addresses = other.addresses().into_iter().filter_map(|address| address.parse::<IpNet>().ok());
            other.netns_state() != NetnsState::Deleted && addresses.into_iter().any(|address| address.addr() == ip)
        };
        if let Some(other) = attached_to(attachments, name).find(has_ip) {
            return Err(Error::config(format!("{} has the address {ip} already", container_text(other))));
        }
    }
    Ok(())
}

/// Adds the addresses and names of the command line to the settings for the plugins. `name` is the name of the container.
fn add_settings(
    network: &Network,
    arguments: &ConnectArguments,
    name: Option<&str>,
    attachment: &mut Attachment,
) -> Result<(), Error> {
    let accepts = |capability: &str| {
        network.plugins.iter().any(|plugin| plugin.capabilities.iter().any(|accepted| accepted == capability))
    };
    let Attachment { args, capabilities, .. } = attachment;
    for capability in capabilities.keys().filter(|capability| !accepts(capability)) {
        let advice = if capability == "portMappings" {
            "to publish ports, use a network with the plugin portmap, as `cnm network create NAME` creates it"
                .to_owned()
        } else {
            format!("a plugin that supports it needs \"capabilities\": {}", json!({capability: true}))
        };
        eprintln!(
            "warning: --cap: {capability} has no effect, because no plugin of network {} accepts it; {advice}",
            network.name
        );
    }
    let mut add_argument = |key: &str, value: &str| {
        // Without IgnoreUnknown, plugins that do not know the key fail.
        for (key, value) in [(key, value), ("IgnoreUnknown", "1")] {
            if args.iter().all(|(known, _)| known != key) {
                args.push((key.to_owned(), value.to_owned()));
            }
        }
    };
    let ips = arguments.ip.iter().map(ToString::to_string).chain(arguments.ip6.iter().map(ToString::to_string));
    let ips: Vec<String> = ips.collect();
    match &ips[..] {
        [] => {}
        _ if accepts("ips") => {
            capabilities.insert("ips".into(), json!(ips));
        }
        [ip] => add_argument("IP", ip),
        _ => {
            let msg = format!("network {} accepts only one IP address for a container", network.name);
            return Err(Error::config(msg).with_details("add \"capabilities\": {\"ips\": true} to its first plugin"));
        }
    }
    match &arguments.mac_address {
        Some(mac) if accepts("mac") => {
            capabilities.insert("mac".into(), json!(mac.to_string()));
        }
        Some(mac) => add_argument("MAC", &mac.to_string()),
        None => {}
    }
    if accepts("aliases") {
        name.into_iter().for_each(|name| add_argument(POD_NAME, name));
        if !arguments.alias.is_empty() {
            capabilities.insert("aliases".into(), json!({&network.name: arguments.alias}));
        }
    } else if !arguments.alias.is_empty() {
        let msg = format!("--alias: containers of network {} do not find each other by name", network.name);
        return Err(Error::config(msg).with_details("add the plugin dnsname to the network, or create a new network"));
    }
    Ok(())
}

/// Checks that an interface does not belong to the attachment `earlier`, or detaches it if its interface no longer exists, for example
/// after a reboot.
///
/// Without this check, plugins would refuse the existing interface, and some of them would delete it when the failed ADD is undone.
fn remove_earlier_attachment(
    runtime: &Runtime,
    request: &Request<'_>,
    earlier: &Attachment,
    has_interface: bool,
    prefix: &str,
) -> Result<(), Error> {
    let (Attachment { network, ifname, .. }, sandbox) = (earlier, &request.arguments.sandbox);
    if has_interface {
        let msg = format!("{ifname} of {sandbox} is already connected to network {network}");
        let free = free_ifname(request, prefix)?;
        return Err(Error::new(Code::InvalidEnvironment, msg).with_details(format!(
            "disconnect it with `cnm disconnect {network} {sandbox} --ifname {ifname}`, or use another interface: --ifname {free}"
        )));
    }
    if *network == request.network {
        detach(runtime, earlier)?;
        eprintln!("note: replaced an earlier connection to {network}, whose interface {ifname} no longer exists");
    }
    Ok(())
}

/// `cnm disconnect NETWORK SANDBOX`: calls DEL. Succeeds if the sandbox is not connected.
///
/// # Errors
/// If there is no container or sandbox with this name, unless it `may_be_deleted`, or a plugin fails. After a failure, the attachment
/// stays saved, so that the command can be repeated. With `--force`, it is removed.
pub(crate) fn disconnect(
    runtime: &Runtime,
    arguments: &DisconnectArguments,
    may_be_deleted: bool,
    style: Style,
) -> Result<Output, Error> {
    let request = Request::new(runtime, &arguments.attachment)?;
    let _lock = lock(&request.sandbox.path)?;
    let attachments = runtime.attachments()?;
    let saved = request.find_attachment(&attachments, "disconnect")?;
    let is_known = saved.is_some();
    if !is_known && !arguments.force && !may_be_deleted {
        // An error if there is no such network.
        runtime.network(&request.network)?;
    }
    let ifname = request.arguments.ifname.as_deref().unwrap_or(DEFAULT_IFNAME);
    if !is_known && let Some(other) = request.find_by_interface(&attachments, ifname) {
        // The plugins would delete the interface.
        return Err(request.not_connected(ifname).with_details(format!("it is connected to {}", other.network)));
    }
    let sandbox = &arguments.attachment.sandbox;
    // A path may be that of a deleted namespace. A name is probably misspelt.
    let must_exist = !is_known && !arguments.force && !may_be_deleted;
    if must_exist && !sandbox.contains('/') && !Path::new(&request.sandbox.path).exists() {
        return Err(Error::new(Code::UnknownContainer, format!("there is no container or sandbox {sandbox}"))
            .with_details("`cnm prune` removes what is left of deleted ones"));
    }
    let attachment = saved.unwrap_or_else(|| request.attachment(ifname));
    match detach(runtime, &attachment) {
        Err(error) if arguments.force => {
            eprintln!("warning: {error}");
            runtime.cache.remove(&attachment)?;
        }
        detached => detached?,
    }
    let Attachment { network, ifname, .. } = &attachment;
    let text = if is_known {
        style.green(&format!("{ifname} of {sandbox} is disconnected from {network}"))
    } else {
        format!(
            "{ifname} of {sandbox} was not connected to {network}; called the plugins to remove anything that is left"
        )
    };
    let mut json = endpoint_json(&attachment);
    json["known"] = is_known.into();
    Ok(Output::new(format!("{text}\n"), json))
}

/// `cnm check NETWORK SANDBOX`: calls CHECK.
///
/// # Errors
/// The first difference that a plugin finds. Code 3 if the sandbox is not connected.
pub(crate) fn check(runtime: &Runtime, arguments: &AttachmentArguments, style: Style) -> Result<Output, Error> {
    let request = Request::new(runtime, arguments)?;
    let (network, sandbox) = (&request.network, &arguments.sandbox);
    let attachments = runtime.attachments()?;
    let Some(attachment) = request.find_attachment(&attachments, "check")? else {
        let ifname = arguments.ifname.as_deref().unwrap_or(DEFAULT_IFNAME);
        let command = format!("cnm connect {network} {sandbox} --ifname {ifname}");
        return Err(request.not_connected(ifname).with_details(format!("connect it with `{command}`")));
    };
    let connected_to = network_of(runtime, &attachment)?;
    let is_checked = PluginChain::new(runtime, &connected_to, &attachment)?.check()?;
    if is_checked
        && let Some(order) = GatewayOrder::of(&attachment, &attachments)
        && let Some(difference) = order.find_difference()?
    {
        return Err(difference.with_details("`cnm repair` restores the order"));
    }
    check_forwarding(&connected_to)?;
    check_host_addresses(&connected_to)?;
    let ifname = &attachment.ifname;
    let text = if is_checked {
        style.green(&format!("{ifname} of {sandbox} is connected to {network}, and nothing has changed"))
    } else {
        format!("nothing was checked: the configuration of {network} has disableCheck")
    };
    let json = json!({"network": network, "ifname": ifname, "sandbox": request.sandbox.path, "checked": is_checked});
    Ok(Output::new(format!("{text}\n"), json))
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
        let remark = route.gw.or(default).map_or_else(String::new, |gateway| format!("via {gateway}"));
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
    use cni::{Interface, Ip, Route};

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
