//! The network driver `ipvlan`: each container gets an interface with its own IP addresses and the MAC address of a
//! parent interface, such as the host's `eth0`.

#![forbid(unsafe_code)]

use std::str::FromStr;

use cni_protocol::json::Node;
use cni_protocol::{AddResult, Command, Dns, Error, Request};
use model::configuration::{has_slaac, ignore_error_on_delete, mtu};
use model::interface::{announced_link_resources, assign_interface, single_link_result, without_slaac};
use model::keys::types::Text;
use model::keys::{Key, ipvlan as keys};
use model::{
    AttachmentId, Context, Driver, Endpoint, IpvlanFlag, IpvlanMode, Join, LinkKind, LinkSpec, Mac, Netns, Network,
    Parent,
};

/// An ipvlan network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ipvlan {
    /// The parent interface. ADD always has one. For other commands, it can be `None` if the configuration names no
    /// valid parent.
    parent: Option<Parent>,
    mode: IpvlanMode,
    flag: IpvlanFlag,
    mtu: Option<u32>,
    /// Whether containers take IPv6 addresses from router advertisements.
    has_slaac: bool,
    ipam: Option<String>,
    /// The result of the plugins before this one. Its addresses are used if there is no IPAM plugin.
    previous: AddResult,
    dns: Dns,
}

impl Driver for Ipvlan {
    const TYPE: &'static str = "ipvlan";
    const HELP: &'static str = "\
ipvlan: gives each container its own IP address. All containers share the MAC address of a host
interface, the parent. It also reads the common keys ipam and dns.";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let command = request.command;
        let netns = if keys::LINK_IN_CONTAINER.read(&conf)? { Netns::Sandbox } else { Netns::Host };
        let previous = if command == Command::Add { request.prev_result()? } else { None };
        // Only ADD and STATUS look up the default route. With `linkInContainer`, the lookup must be done in the
        // container. STATUS has no container, so it then skips the lookup.
        let looks_up_default_route = command == Command::Add || (command == Command::Status && netns == Netns::Host);
        let parent = match (ignore_error_on_delete(command, Parent::of_conf(&conf, netns))?, &previous) {
            (Some(parent), _) => Some(parent),
            (None, Some(previous)) => Some(Parent { name: only_interface(previous)?, netns }),
            (None, None) if looks_up_default_route => Some(Parent::of_default_route(context.host, netns)?),
            (None, None) => None,
        };

        let network = Self {
            parent,
            mode: ignore_error_on_delete(command, parse_word(&conf, &keys::MODE))?.unwrap_or(IpvlanMode::L2),
            flag: ignore_error_on_delete(command, parse_word(&conf, &keys::FLAG))?.unwrap_or(IpvlanFlag::Bridge),
            mtu: ignore_error_on_delete(command, mtu(&conf, &keys::MTU))?,
            has_slaac: has_slaac(request)?,
            ipam: request.ipam_type()?.map(str::to_owned),
            previous: previous.unwrap_or_default(),
            dns: request.dns()?,
        };
        if command == Command::Add && network.ipam.is_none() && network.previous.ips.is_empty() {
            return Err(Error::config("ipam: an ipvlan interface needs an IP address")
                .with_details("add an IPAM plugin, or list ipvlan after a plugin whose result has addresses"));
        }
        Ok(network)
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn network(&self) -> Network {
        Network::in_sandboxes("ipvlan", self.parent.iter().map(|parent| parent.resource(self.mtu)).collect())
    }

    fn endpoint(&self, attachment: &AttachmentId, _mac: Mac) -> Endpoint {
        let link = LinkSpec {
            parent: self.parent.clone(),
            mtu: self.mtu,
            ..LinkSpec::in_sandbox(attachment, LinkKind::Ipvlan { mode: self.mode, flag: self.flag })
        };
        Endpoint { link: Some(link), resources: Vec::new() }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let ipam_result =
            if ipam_result.ips.is_empty() && self.ipam.is_none() { self.previous.clone() } else { ipam_result };
        let mut result = single_link_result(attachment, sandbox, &self.dns, ipam_result);
        assign_interface(&mut result, self.ipam.as_deref(), 0)?;
        let mut endpoint = if self.has_slaac { Vec::new() } else { vec![without_slaac(&attachment.ifname)] };
        endpoint.extend(announced_link_resources(&attachment.ifname, &result));
        Ok(Join { endpoint, result, ..Join::default() })
    }
}

fn parse_word<T: FromStr>(conf: &Node<'_>, key: &Key<Text>) -> Result<Option<T>, Error> {
    let text = key.read(conf)?;
    text.parse().map(Some).map_err(|_| {
        conf.key_error(key.name, format!("unknown ipvlan {}: {text:?}", key.name))
            .with_details(format!("{text:?} is not one of {}", key.declaration.words.join(", ")))
    })
}

/// Returns the name of the only interface in prevResult.
fn only_interface(previous: &AddResult) -> Result<String, Error> {
    match &previous.interfaces[..] {
        [only] if !only.name.is_empty() => Ok(only.name.clone()),
        _ => Err(Error::config("chained master failure. PrevResult lacks a single named interface").with_details(
            "the parent is unknown, because the previous plugins did not report exactly one named interface; \
             set the key `master` to the parent interface",
        )),
    }
}
