//! The network driver `host-device`: gives an interface of the host to a container, for example a network card or one
//! of its virtual functions (SR-IOV). DEL gives it back.

#![forbid(unsafe_code)]

mod device;
mod interface_network;

use cni_protocol::{AddResult, Command, Dns, Error, Request};
use device::Device;
use interface_network::InterfaceNetwork;
use model::configuration::is_deleting;
use model::interface::{Dad, assign_interface, link_resources, single_link_result};
use model::keys::host_device as keys;
use model::{AttachmentId, Context, Driver, Endpoint, Join, LinkKind, LinkSpec, Mac, Netns, Resource, Route};

/// The plugin `host-device`, with its parsed configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostDevice {
    /// The name of the host interface that ADD moves into the container. Empty if the command is not ADD, or if the
    /// device uses DPDK and therefore has no interface.
    name: String,
    /// A program in the container drives the card (DPDK), so the kernel has no interface for it.
    uses_dpdk: bool,
    /// `None` without `useInterfaceNetwork`. Empty if the command is not ADD: prevResult then has the addresses.
    interface_network: Option<InterfaceNetwork>,
    ipam: Option<String>,
    dns: Dns,
}

impl Driver for HostDevice {
    const TYPE: &'static str = "host-device";
    const HELP: &'static str = "\
host-device: moves an interface of the host into a container. DEL moves it back, and restores its
name. Select the interface with device, hwaddr, kernelpath or pciBusID. The runtime can select it
instead, in runtimeConfig.deviceID (a PCI address or the name of an auxiliary device).
It also reads the common keys ipam and dns.";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        // DEL and GC need no configured device: they find the interface by the alias that ADD has set.
        let device = if is_deleting(request.command) { None } else { Some(Device::of_request(request)?) };
        // For a PCI device, its kernel driver shows whether DPDK is used. For any other device, the configuration key
        // `DPDKMode` decides.
        let dpdk_mode = keys::DPDK_MODE.read(&request.conf())?;
        let uses_dpdk = device.as_ref().is_some_and(|device| device.has_dpdk_driver().unwrap_or(dpdk_mode));
        let name = match device {
            Some(device) if request.command == Command::Add && !uses_dpdk => device.find(context.host)?,
            _ => String::new(),
        };
        let interface_network = match request.command {
            _ if !keys::USE_INTERFACE_NETWORK.read(&request.conf())? => None,
            Command::Add if uses_dpdk => {
                return Err(Error::config("useInterfaceNetwork: a DPDK device has no addresses on the host")
                    .with_details("remove that key"));
            }
            Command::Add => Some(InterfaceNetwork::read(context.host, &name)?),
            _ => Some(InterfaceNetwork::default()),
        };
        let ipam = request.ipam_type()?.map(str::to_owned);
        Ok(Self { name, uses_dpdk, interface_network, ipam, dns: request.dns()? })
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn endpoint(&self, attachment: &AttachmentId, _mac: Mac) -> Endpoint {
        let kind = LinkKind::Moved { from: self.name.clone() };
        let link = LinkSpec { netns: Netns::Sandbox, ..LinkSpec::new(&attachment.ifname, kind) };
        Endpoint { link: (!self.uses_dpdk).then_some(link), resources: Vec::new() }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let link = &attachment.ifname;
        let mut result = single_link_result(attachment, sandbox, &self.dns, ipam_result);
        if let Some(network) = &self.interface_network {
            // The IPAM plugin may return only routes.
            result.ips.iter_mut().for_each(|ip| ip.interface = Some(0));
            // A prevResult has the routes to the gateways after the IPAM plugin's routes, which may need them.
            result.routes.sort_by_key(|route| route.scope != Some(Route::SCOPE_LINK));
            let endpoint = [network.resources(link), link_resources(link, &result, Dad::Enabled)].concat();
            network.add_to(&mut result);
            return Ok(Join { endpoint, result, ..Join::default() });
        }

        if self.ipam.is_some() {
            assign_interface(&mut result, self.ipam.as_deref(), 0)?;
        }
        let endpoint = match &self.ipam {
            _ if self.uses_dpdk => Vec::new(),
            Some(_) => link_resources(link, &result, Dad::Enabled),
            None => vec![Resource::Up { netns: Netns::Sandbox, link: link.clone() }],
        };
        Ok(Join { endpoint, result, ..Join::default() })
    }
}
