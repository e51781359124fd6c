//! The network driver `dummy`: each container gets an interface that drops all packets. The container has an IP
//! address, but is not connected to anything.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Dns, Error, Interface, Request};
use model::configuration::is_deleting;
use model::interface::{Dad, assign_interface, link_resources};
use model::{
    AttachmentId, Context, Driver, Endpoint, EndpointLinks, Join, LinkKind, LinkSpec, Mac, Netns, Network,
    network_group,
};

/// A dummy network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dummy {
    ipam: Option<String>,
    dns: Dns,
}

impl Driver for Dummy {
    const TYPE: &'static str = "dummy";
    const HELP: &'static str = "\
dummy: gives the container an interface that has an IP address, but drops all packets sent through
it. It reads the common keys ipam (required) and dns.";

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        let ipam = request.ipam_type()?.map(str::to_owned);
        let dns = request.dns()?;
        if !is_deleting(request.command) && ipam.is_none() {
            return Err(Error::config("dummy interface requires an IPAM configuration").with_details(
                "add an IPAM plugin, for example: \"ipam\": {\"type\": \"host-local\", \"subnet\": \"10.1.0.0/24\"}",
            ));
        }
        Ok(Self { ipam, dns })
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn network(&self) -> Network {
        Network { endpoint_links: EndpointLinks::InSandboxes { kind: "dummy" }, ..Network::default() }
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let link = LinkSpec {
            netns: Netns::Sandbox,
            mac: Some(mac),
            group: network_group(&attachment.network),
            ..LinkSpec::new(&attachment.ifname, LinkKind::Dummy)
        };
        Endpoint { link: Some(link), resources: Vec::new() }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let interface =
            Interface { name: attachment.ifname.clone(), sandbox: sandbox.to_owned(), ..Interface::default() };
        let mut result = AddResult { interfaces: vec![interface], dns: self.dns.clone(), ..ipam_result };
        assign_interface(&mut result, self.ipam.as_deref(), 0)?;

        // Skip IPv6 duplicate address detection: a dummy interface has no neighbours that could have the address.
        Ok(Join { endpoint: link_resources(&attachment.ifname, &result, Dad::Disabled), result, ..Join::default() })
    }
}
