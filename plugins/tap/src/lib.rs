//! The network driver `tap`: each container gets a tap device, which a program in the container opens. A virtual
//! machine in the container uses the tap as its network card.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Dns, Error, Request};
use model::configuration::{MacSource, any_link_name, ignore_error_on_delete, mtu, wanted_mac};
use model::interface::{join_single_link, single_link_result};
use model::keys::tap as keys;
use model::{AttachmentId, Context, Driver, Endpoint, Join, LinkKind, LinkSpec, Mac, Network, Tap};

/// Where a request can specify the tap's MAC address. Later sources override earlier ones.
const MAC_SOURCES: &[MacSource] = &[MacSource::Conf(keys::MAC.name), MacSource::Arguments, MacSource::RuntimeConfig];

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
tap: creates a tap device as the container's interface. A program in the container, usually a
virtual machine, opens the device to send and receive packets.
It also reads the common keys ipam and dns.";

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let command = request.command;
        Ok(Self {
            tap: Tap {
                multi_queue: keys::MULTI_QUEUE.read(&conf)?,
                owner: ignore_error_on_delete(command, keys::OWNER.get_in(&conf, 0..=u32::MAX))?,
                group: ignore_error_on_delete(command, keys::GROUP.get_in(&conf, 0..=u32::MAX))?,
                selinux_context: keys::SELINUX_CONTEXT.get(&conf)?.map(str::to_owned),
            },
            bridge: ignore_error_on_delete(command, any_link_name(&conf, &keys::BRIDGE))?.map(str::to_owned),
            mac: ignore_error_on_delete(command, wanted_mac(request, MAC_SOURCES))?,
            mtu: ignore_error_on_delete(command, mtu(&conf, &keys::MTU))?,
            ipam: request.ipam_type()?.map(str::to_owned),
            dns: request.dns()?,
        })
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn network(&self) -> Network {
        // The kernel lists taps with the link kind `tun`.
        Network::in_sandboxes("tun", Vec::new())
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let link = LinkSpec {
            master: self.bridge.clone(),
            mac: Some(self.mac.unwrap_or(mac)),
            mtu: self.mtu,
            ..LinkSpec::in_sandbox(attachment, LinkKind::Tap(self.tap.clone()))
        };
        Endpoint { link: Some(link), resources: Vec::new() }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let result = single_link_result(attachment, sandbox, &self.dns, ipam_result);
        join_single_link(&attachment.ifname, self.ipam(), result)
    }
}
