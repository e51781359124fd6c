//! The network driver `tap`: each container gets a tap device, which a program in the container opens. A virtual
//! machine in the container uses the tap as its network card.
//!
//! This crate only describes kernel objects, which the crate `lifecycle` creates, checks and deletes:
//!
//! - `endpoint` describes the tap device in the container's network namespace (the *sandbox*).
//! - `join` adds the addresses and routes from the IPAM plugin's result.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Dns, Error, Interface, Request};
use model::configuration::{MacSource, ignore_error_on_delete, link_name, mtu, wanted_mac};
use model::interface::{announced_link_resources, assign_interface};
use model::{
    AttachmentId, Context, Driver, Endpoint, EndpointLinks, Join, LinkKind, LinkSpec, Mac, Netns, Network, Resource,
    Tap, network_group,
};

/// Where a request can specify the tap's MAC address. Later sources override earlier ones.
const MAC_SOURCES: &[MacSource] = &[MacSource::Conf, MacSource::Arguments, MacSource::RuntimeConfig];

/// A network of taps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TapNetwork {
    tap: Tap,
    /// The name of a bridge inside the container, from the configuration key `bridge`. The tap becomes a port of that
    /// bridge.
    bridge: Option<String>,
    mac: Option<Mac>,
    mtu: Option<u32>,
    ipam: Option<String>,
    dns: Dns,
}

impl Driver for TapNetwork {
    const TYPE: &'static str = "tap";
    const HELP: &'static str = "\
tap: creates a tap device as the container's interface. A program in the container, usually a virtual machine, opens the
device to send and receive packets.
Keys:
  owner, group  ids of the user and the group that may open the device
  bridge        attach the device to this bridge in the container
Other keys: multiQueue, mac, mtu, selinuxContext, ipam, dns";
    const KEYS: &'static [&'static str] = &["owner", "group", "multiQueue", "mac", "mtu", "bridge", "selinuxContext"];

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let command = request.command;
        let id = |key| ignore_error_on_delete(command, conf.number(key, 0..=u32::MAX));
        Ok(Self {
            tap: Tap {
                multi_queue: conf.flag("multiQueue")?,
                owner: id("owner")?,
                group: id("group")?,
                selinux_context: conf.text("selinuxContext")?.map(str::to_owned),
            },
            bridge: ignore_error_on_delete(command, link_name(&conf, "bridge"))?.map(str::to_owned),
            mac: ignore_error_on_delete(command, wanted_mac(request, MAC_SOURCES))?,
            mtu: ignore_error_on_delete(command, mtu(&conf))?,
            ipam: request.ipam_type()?.map(str::to_owned),
            dns: request.dns()?,
        })
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn network(&self) -> Network {
        // The kernel lists taps with the link kind `tun`.
        Network { endpoint_links: EndpointLinks::InSandboxes { kind: "tun" }, ..Network::default() }
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let link = LinkSpec {
            netns: Netns::Sandbox,
            master: self.bridge.clone(),
            // Prefer the MAC address that the user has requested (`self.mac`). The parameter `mac` is only a default.
            mac: Some(self.mac.unwrap_or(mac)),
            mtu: self.mtu,
            group: network_group(&attachment.network),
            ..LinkSpec::new(&attachment.ifname, LinkKind::Tap(self.tap.clone()))
        };
        Endpoint { link: Some(link), resources: Vec::new() }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let link = &attachment.ifname;
        let interface = Interface { name: link.clone(), sandbox: sandbox.to_owned(), ..Interface::default() };
        let mut result = AddResult { interfaces: vec![interface], dns: self.dns.clone(), ..ipam_result };
        let resources = if self.ipam.is_some() {
            // All addresses belong to the tap, which has the index 0 in `result.interfaces`.
            assign_interface(&mut result, self.ipam.as_deref(), 0)?;
            // The tap gets the addresses and routes in `result`. The kernel announces the addresses to the tap's
            // neighbours when the link comes up.
            announced_link_resources(link, &result)
        } else {
            vec![Resource::Up { netns: Netns::Sandbox, link: link.clone() }]
        };
        Ok(Join { endpoint: resources, result, ..Join::default() })
    }
}
