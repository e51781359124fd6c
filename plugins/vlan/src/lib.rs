//! The network driver `vlan`: the container gets an IEEE 802.1Q VLAN interface on a parent interface (the key
//! `master`), with the parent's MAC address. The kernel allows only one interface per parent and VLAN id, so a network
//! can have only one container on each host.

#![forbid(unsafe_code)]

use cni_protocol::{AddResult, Dns, Error, Request};
use model::configuration::{any_link_name, ignore_error_on_delete, is_deleting, mtu};
use model::interface::{join_single_link, single_link_result};
use model::keys::vlan as keys;
use model::{
    AttachmentId, Context, Driver, Endpoint, Join, LinkKind, LinkSpec, Mac, Netns, Network, Parent, SharedResource,
};

/// A parsed `vlan` configuration: one VLAN on a parent interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vlan {
    /// The parent interface. `None` only for DEL and GC, if the key `master` is missing or invalid.
    master: Option<Parent>,
    id: u16,
    mtu: Option<u32>,
    ipam: Option<String>,
    dns: Dns,
}

impl Driver for Vlan {
    const TYPE: &'static str = "vlan";
    const HELP: &'static str = "\
vlan: gives the container a VLAN interface on top of a host interface, the parent. Both have the
same MAC address. Only one container per host can join each VLAN; for more, use macvlan with
\"master\": \"eth0.10\". It also reads the common keys ipam and dns.";

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let command = request.command;
        let netns = if keys::LINK_IN_CONTAINER.read(&conf)? { Netns::Sandbox } else { Netns::Host };
        let master = ignore_error_on_delete(command, any_link_name(&conf, &keys::MASTER))?;
        if master.is_none() && !is_deleting(command) {
            let msg = "\"master\" field is required. It specifies the host interface name to create the VLAN for";
            return Err(Error::config(msg).with_details("set it to the name of an interface, see: ip link show"));
        }
        Ok(Self {
            master: master.map(|name| Parent { name: name.to_owned(), netns }),
            id: ignore_error_on_delete(command, keys::VLAN_ID.get_in(&conf, 0..=4094))?
                .unwrap_or(keys::VLAN_ID.default()),
            mtu: ignore_error_on_delete(command, mtu(&conf, &keys::MTU))?,
            ipam: request.ipam_type()?.map(str::to_owned),
            dns: request.dns()?,
        })
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn network(&self) -> Network {
        let master = |Parent { name, netns }| SharedResource::Parent { netns, name, mtu: self.mtu, created_as: None };
        Network::in_sandboxes("vlan", self.master.iter().cloned().map(master).collect())
    }

    fn endpoint(&self, attachment: &AttachmentId, _mac: Mac) -> Endpoint {
        let link = LinkSpec {
            parent: self.master.clone(),
            mtu: self.mtu,
            ..LinkSpec::in_sandbox(attachment, LinkKind::Vlan { id: self.id })
        };
        Endpoint { link: Some(link), resources: Vec::new() }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let result = single_link_result(attachment, sandbox, &self.dns, ipam_result);
        join_single_link(&attachment.ifname, self.ipam(), result)
    }
}
