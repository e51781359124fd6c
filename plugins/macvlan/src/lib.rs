//! The network driver `macvlan`: each container gets an interface with its own MAC address on the LAN of a parent
//! interface, such as the host's `eth0`. The configuration calls the parent `master`.

#![forbid(unsafe_code)]

mod conf;
mod host_access;

use cni_protocol::{AddResult, Error, Request};
pub use conf::Macvlan;
use conf::Uplink;
use model::interface::{
    announced_link_resources, assign_interface, remove_external_routes, sandbox_sysctl, single_link_result,
    without_slaac,
};
use model::{
    AttachmentId, Context, Driver, Endpoint, Join, LinkKind, LinkSpec, Mac, Netns, Network, OwnerTag, Parent, Resource,
    SharedResource, internal_parent,
};

const SANDBOX_INTERFACE: usize = 0;

impl Driver for Macvlan {
    const TYPE: &'static str = "macvlan";
    const HELP: &'static str = "\
macvlan: connects containers to the LAN of a host interface, the parent; each container has its own
MAC address. It also reads the common keys ipam and dns.";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        Self::of_request(request, context)
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn network(&self) -> Network {
        let mut resources = match &self.uplink {
            Uplink::Parent(parent) => vec![parent.resource(self.mtu)],
            Uplink::Internal => {
                let dummy = LinkSpec::new(internal_parent(&self.name), LinkKind::Dummy);
                vec![SharedResource::Link(LinkSpec { mtu: self.mtu, up: true, ..dummy })]
            }
            Uplink::Unknown => Vec::new(),
        };
        if self.host_access {
            resources.push(SharedResource::Link(host_access::link(&self.host_macvlan(), self)));
        }

        Network {
            // The option `hostAccess` creates a macvlan for the host, and `internal` creates a dummy parent. List the
            // names of these two links even if the options are off. The options may have been on during ADD, and then
            // DEL and GC must still find the links and their routes.
            access_link: Some(self.host_macvlan()),
            optional_links: vec![internal_parent(&self.name), self.host_macvlan()],
            ..Network::in_sandboxes("macvlan", resources)
        }
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let Self { mode, broadcast_queue, broadcast_cutoff, .. } = *self;
        let kind = LinkKind::Macvlan { mode, broadcast_queue, broadcast_cutoff };
        let link = LinkSpec {
            parent: self.parent(),
            mtu: self.mtu,
            mac: Some(self.mac.unwrap_or(mac)),
            ..LinkSpec::in_sandbox(attachment, kind)
        };
        Endpoint { link: Some(link), resources: Vec::new() }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let link = &attachment.ifname;
        let mut result = single_link_result(attachment, sandbox, &self.dns, ipam_result);
        let mut join = Join::default();
        if self.uplink == Uplink::Internal {
            // Ignore router advertisements: an internal network has no router, so only another container could send
            // them.
            join.endpoint.push(sandbox_sysctl(&format!("net/ipv6/conf/{link}/accept_ra"), "0"));
        } else if !self.has_slaac {
            join.endpoint.push(without_slaac(link));
        }
        if let Some(ipam) = &self.ipam {
            assign_interface(&mut result, Some(ipam), SANDBOX_INTERFACE)?;
            if self.uplink == Uplink::Internal {
                remove_external_routes(&mut result);
            }
            // Unlike a bridge port, a macvlan passes frames as soon as it is up, so the gratuitous ARP is not lost.
            join.endpoint.extend(announced_link_resources(link, &result));
            if self.host_access {
                host_access::add_addresses_and_routes(&mut join, self, attachment, &result.ips)?;
            }
        } else {
            join.endpoint.push(Resource::Up { netns: Netns::Sandbox, link: link.clone() });
        }
        Ok(Join { result, ..join })
    }
}

impl Macvlan {
    fn parent(&self) -> Option<Parent> {
        match &self.uplink {
            Uplink::Parent(parent) => Some(parent.clone()),
            Uplink::Internal => Some(Parent { name: internal_parent(&self.name), netns: Netns::Host }),
            Uplink::Unknown => None,
        }
    }

    /// Returns the name of the macvlan that the option `hostAccess` creates on the host.
    fn host_macvlan(&self) -> String {
        format!("mv-{}", &OwnerTag::short_hash(&self.name)[..12])
    }
}
