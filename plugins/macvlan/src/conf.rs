//! Parses and checks the configuration of a macvlan network.

use std::net::IpAddr;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Command, Dns, Error, Request};
use model::configuration::{MacSource, has_slaac, ignore_error_on_delete, is_deleting, mtu, wanted_mac};
use model::keys::macvlan as keys;
use model::{Context, Mac, MacvlanMode, Netns, Parent};

/// Where a request can specify the container's MAC address. Later sources override earlier ones.
const MAC_SOURCES: &[MacSource] = &[MacSource::Conf(keys::MAC.name), MacSource::Arguments, MacSource::RuntimeConfig];

/// The parent interface on which the containers' macvlan links are created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Uplink {
    /// The interface that the key `master` or `parent` names, or else the interface with the default route. It either
    /// exists already, or is a VLAN interface that ADD creates.
    Parent(Parent),
    /// A dummy interface that ADD creates for the network (`internal`).
    Internal,
    /// The configuration names no parent, and the default parent was not looked up. This happens in two cases:
    /// - The command is DEL or GC, which need no parent.
    /// - The command is STATUS, which has no container, but the parent is inside the container (`linkInContainer`).
    Unknown,
}

/// A macvlan network: a checked configuration, with defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Macvlan {
    /// The network's name. The names of links that ADD creates on the host are derived from it.
    pub(crate) name: String,
    pub(crate) uplink: Uplink,
    pub(crate) mode: MacvlanMode,
    pub(crate) mtu: Option<u32>,
    pub(crate) mac: Option<Mac>,
    /// `bcqueuelen`: the length of the broadcast queue; `None` is the kernel's default.
    pub(crate) broadcast_queue: Option<u32>,
    /// `bclim`: if a multicast frame has more receivers than this number, the kernel queues it instead of delivering it
    /// at once. `None` is the kernel's default.
    pub(crate) broadcast_cutoff: Option<i32>,
    /// `slaac`: whether containers take IPv6 addresses from router advertisements.
    pub(crate) has_slaac: bool,
    /// `hostAccess`: whether the host gets an address on the network. The reference plugin does not have this key.
    pub(crate) host_access: bool,
    /// `hostAddress`: the addresses that the host gets on the network if `hostAccess` is set. The key is optional for
    /// an internal network, where the host uses the gateway address by default.
    pub(crate) host_addresses: Vec<IpAddr>,
    /// `ipam.type`: the name of the IPAM plugin, or `None` if containers get no IP addresses.
    pub(crate) ipam: Option<String>,
    pub(crate) dns: Dns,
}

impl Macvlan {
    /// Parses and checks a configuration.
    pub(crate) fn of_request(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let command = request.command;
        let netns = if keys::LINK_IN_CONTAINER.read(&conf)? { Netns::Sandbox } else { Netns::Host };
        let network = Self {
            name: request.network.clone(),
            uplink: Uplink::Unknown,
            mode: ignore_error_on_delete(command, mode(&conf))?.unwrap_or(MacvlanMode::Bridge),
            mtu: ignore_error_on_delete(command, mtu(&conf, &keys::MTU))?,
            mac: ignore_error_on_delete(command, wanted_mac(request, MAC_SOURCES))?,
            broadcast_queue: ignore_error_on_delete(command, keys::BCQUEUELEN.get_in(&conf, 0..=u32::MAX))?
                .filter(|&length| length != 0),
            broadcast_cutoff: ignore_error_on_delete(command, keys::BCLIM.get_in(&conf, -1..=i32::MAX))?,
            has_slaac: has_slaac(request)?,
            host_access: keys::HOST_ACCESS.read(&conf)?,
            host_addresses: ignore_error_on_delete(command, host_addresses(&conf))?,
            ipam: request.ipam_type()?.map(str::to_owned),
            dns: request.dns()?,
        };

        let internal = keys::INTERNAL.read(&conf)?;
        let parent = ignore_error_on_delete(command, Parent::of_conf(&conf, netns))?;
        if !is_deleting(command) {
            network.check(&conf, internal, parent.as_ref(), netns)?;
        }

        let uplink = match parent {
            Some(parent) => Uplink::Parent(parent),
            None if internal => Uplink::Internal,
            None if is_deleting(command) || (command == Command::Status && netns == Netns::Sandbox) => Uplink::Unknown,
            None => Uplink::Parent(Parent::of_default_route(context.host, netns)?),
        };
        Ok(Self { uplink, ..network })
    }

    /// Checks keys that depend on each other.
    fn check(&self, conf: &Node<'_>, internal: bool, parent: Option<&Parent>, netns: Netns) -> Result<(), Error> {
        if internal && (parent.is_some() || netns == Netns::Sandbox) {
            return Err(conf
                .key_error(keys::INTERNAL.name, "an internal network creates its own dummy parent interface")
                .with_details("leave out internal, or leave out master, parent and linkInContainer"));
        }
        if !self.host_access && !self.host_addresses.is_empty() {
            return Err(conf.key_error(keys::HOST_ADDRESS.name, "it is only used with \"hostAccess\": true"));
        }
        if !self.host_access {
            return Ok(());
        }

        if self.mode != MacvlanMode::Bridge || netns == Netns::Sandbox {
            let why = "works only in mode `bridge`, and only if the master interface is on the host";
            return Err(conf
                .key_error(keys::HOST_ACCESS.name, why)
                .with_details("use mode `bridge` without linkInContainer"));
        }
        if self.ipam.is_none() {
            return Err(conf.key_error(
                keys::HOST_ACCESS.name,
                "containers need addresses, so that the host can reach them: add ipam",
            ));
        }
        if self.host_addresses.is_empty() && !internal {
            return Err(conf
                .key_error(keys::HOST_ADDRESS.name, "hostAccess needs an address for the host on this network")
                .with_details(
                    "set hostAddress to an unused address in the containers' subnet. The IPAM plugin must never assign \
                     it (for host-local: choose one below rangeStart or above rangeEnd)",
                ));
        }
        let ipv6_count = self.host_addresses.iter().filter(|address| address.is_ipv6()).count();
        if ipv6_count > 1 || self.host_addresses.len() - ipv6_count > 1 {
            return Err(conf.invalid_value(keys::HOST_ADDRESS.name, "expected at most one IPv4 and one IPv6 address"));
        }
        Ok(())
    }
}

fn mode(conf: &Node<'_>) -> Result<Option<MacvlanMode>, Error> {
    let text = keys::MODE.read(conf)?;
    match text.parse() {
        Ok(MacvlanMode::Source) | Err(_) => Err(conf
            .key_error(keys::MODE.name, format!("unknown macvlan mode: {text:?}"))
            .with_details(format!("{text:?} is not one of bridge, private, vepa, passthru"))),
        Ok(mode) => Ok(Some(mode)),
    }
}

/// Parses the key `hostAddress`: one address, or a list of addresses.
fn host_addresses(conf: &Node<'_>) -> Result<Vec<IpAddr>, Error> {
    let Some(node) = keys::HOST_ADDRESS.node(conf)? else { return Ok(Vec::new()) };
    match node.value() {
        Json::String(_) => Ok(keys::HOST_ADDRESS.get(conf)?.into_iter().collect()),
        _ => node.as_list()?.iter().map(Node::as_ip).collect(),
    }
}
