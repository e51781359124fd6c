//! Parses the configuration of the plugin `firewall`.

use std::path::Path;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Command, Error, Request};
use model::configuration::{container_name, is_deleting};
use model::keys::firewall as keys;
use model::{AllowLists, Context, ForwardingBackend, Ingress};

/// The longest name of an iptables chain, in bytes: `XT_EXTENSION_MAXNAMELEN` without the terminating zero.
const MAX_CHAIN_NAME: usize = 28;

/// The plugin `firewall`, with its parsed and validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Firewall {
    /// `backend`: how the rules that accept the containers' traffic are written.
    pub(crate) forwarding_backend: ForwardingBackend,
    /// `ingressPolicy`: which other containers may reach the network's containers.
    pub(crate) ingress: Ingress,
    /// `acceptPublishedPorts`: see [`model::Forwarding::accepts_published`].
    pub(crate) accepts_published: Option<bool>,
    /// `iptablesAdminChainName`: the chain for the administrator's own rules, which is evaluated first.
    pub(crate) admin_chain: String,
    /// `firewalldZone`: the firewalld zone to which the containers' subnets are added.
    pub(crate) zone: String,
    pub(crate) foreign_port: ForeignPort,
    /// `allowTo` and `allowFrom`. Empty for DEL and GC, which find the rules without them.
    pub(crate) allow_lists: AllowLists,
    pub(crate) is_add: bool,
    /// Set only for DEL.
    pub(crate) container_name: Option<String>,
}

/// Whether a bridge port that another project's plugin has created needs the flag `isolated`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForeignPort {
    Unchanged,
    /// The port needs the flag if `prevResult` names the port.
    IsolatedIfKnown,
    /// Only the flag can isolate the container, so the port must be known.
    Isolated,
}

pub(crate) fn parse(request: &Request, context: &Context<'_>) -> Result<Firewall, Error> {
    let parsed = parse_keys(&request.conf());
    // DEL and GC fall back to the defaults, because an invalid configuration must not prevent the cleanup.
    if is_deleting(request.command) {
        let container_name = container_name(request).unwrap_or_default();
        let firewall = parsed.or_else(|_| parse_keys(&Node::root(&Json::Null)))?;
        return Ok(Firewall { container_name, ..firewall });
    }

    let mut firewall = parsed?;
    firewall.allow_lists = AllowLists::read(&request.conf())?;
    firewall.is_add = request.command == Command::Add;
    if firewall.ingress == Ingress::Isolated {
        firewall.foreign_port = match (request.command, filters_bridged_packets(context)) {
            (Command::Add, false) => ForeignPort::Isolated,
            (Command::Add, true) | (_, false) => ForeignPort::IsolatedIfKnown,
            // The reference plugin sets no flag. Its containers pass CHECK as long as the
            // firewall rules isolate them.
            (_, true) => ForeignPort::Unchanged,
        };
    }
    Ok(firewall)
}

/// Whether the firewall is known to see the IPv4 and IPv6 packets between two ports of a bridge.
fn filters_bridged_packets(context: &Context<'_>) -> bool {
    ["bridge-nf-call-iptables", "bridge-nf-call-ip6tables"].iter().all(|name| {
        (context.read_file)(&Path::new("/proc/sys/net/bridge").join(name)).is_ok_and(|value| value.trim() == "1")
    })
}

fn parse_keys(conf: &Node<'_>) -> Result<Firewall, Error> {
    let zone = keys::FIREWALLD_ZONE.read(conf)?;
    if zone.contains(char::is_control) {
        return Err(conf.invalid_value(keys::FIREWALLD_ZONE.name, "expected the name of a firewalld zone"));
    }
    Ok(Firewall {
        forwarding_backend: parse_backend(conf)?,
        ingress: parse_ingress(conf)?,
        accepts_published: keys::ACCEPT_PUBLISHED_PORTS.get(conf)?,
        admin_chain: parse_admin_chain(conf)?.to_owned(),
        zone: zone.to_owned(),
        foreign_port: ForeignPort::Unchanged,
        allow_lists: AllowLists::default(),
        is_add: false,
        container_name: None,
    })
}

/// Parses the key `backend`. An unknown backend is an error, whereas the reference plugin ignores it.
fn parse_backend(conf: &Node<'_>) -> Result<ForwardingBackend, Error> {
    let Some(name) = keys::BACKEND.get(conf)? else { return Ok(ForwardingBackend::Auto) };
    name.parse().map_err(|_| {
        conf.key_error(keys::BACKEND.name, format!("unknown backend {name:?}; use nftables, iptables or firewalld"))
    })
}

fn parse_ingress(conf: &Node<'_>) -> Result<Ingress, Error> {
    let name = keys::INGRESS_POLICY.read(conf)?;
    name.parse().map_err(|_| {
        let what = format!("unknown ingress policy: {name:?}; use open, same-bridge or isolated");
        conf.key_error(keys::INGRESS_POLICY.name, what)
    })
}

fn parse_admin_chain<'a>(conf: &Node<'a>) -> Result<&'a str, Error> {
    let name = keys::IPTABLES_ADMIN_CHAIN_NAME.read(conf)?;
    let is_invalid = |character: char| !character.is_ascii_graphic() || matches!(character, '"' | '\'' | '\\');
    if name.len() > MAX_CHAIN_NAME || name.starts_with(['-', '!']) || name.contains(is_invalid) {
        let what = format!("expected the name of an iptables chain: at most {MAX_CHAIN_NAME} printable characters");
        return Err(conf.invalid_value(keys::IPTABLES_ADMIN_CHAIN_NAME.name, what).with_details(
            "the name must be ASCII without spaces, quotes or backslashes, and must not begin with - or !",
        ));
    }
    Ok(name)
}
