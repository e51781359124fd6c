//! The network driver `dummy`: each container gets an interface that drops all packets. The container has an IP
//! address, but is not connected to anything.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Dns, Error, Request};
use model::configuration::is_deleting;
use model::interface::{Dad, assign_interface, link_resources, single_link_result};
use model::{AttachmentId, Context, Driver, Endpoint, Join, LinkKind, LinkSpec, Mac, Network};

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
        Network::in_sandboxes("dummy", Vec::new())
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let link = LinkSpec { mac: Some(mac), ..LinkSpec::in_sandbox(attachment, LinkKind::Dummy) };
        Endpoint { link: Some(link), resources: Vec::new() }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let mut result = single_link_result(attachment, sandbox, &self.dns, ipam_result);
        assign_interface(&mut result, self.ipam.as_deref(), 0)?;

        // Skip IPv6 duplicate address detection: a dummy interface has no neighbours that could have the address.
        Ok(Join { endpoint: link_resources(&attachment.ifname, &result, Dad::Disabled), result, ..Join::default() })
    }
}
