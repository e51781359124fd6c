//! Recognises the link of an attachment in a sandbox, by its mark or by what the saved result says about it.

use linux::Linux;
use model::{Kernel, KernelError, Link, LinkKind, LinkName, Mac, Netns, OwnerTag};

use super::namespace::Namespace;
use super::{Endpoint, LinkState, is_path_of_process, recorded_veths};
use crate::cache::Attachment;
use crate::configuration::saved_plugin_kinds;

/// What the saved attachment says about its link.
pub(super) struct Traces<'a> {
    attachment: &'a Attachment,
    /// The MAC address in the sandbox.
    mac: Option<Mac>,
    /// The network has a driver that always creates a link.
    needs_link: bool,
    /// The network has only drivers that create no link.
    pub(super) needs_no_link: bool,
    /// The result lists a veth that cnm or the reference plugins have created on the host.
    pub(super) had_veth: bool,
}

impl<'a> Traces<'a> {
    pub(super) fn of(attachment: &'a Attachment) -> Self {
        let kinds = saved_plugin_kinds(&attachment.config);
        let needs_link = kinds.iter().any(|kind| kind.always_creates_link());
        let inner = attachment.interfaces().find(|(name, _, path)| *name == attachment.ifname && !path.is_empty());
        let mac = inner.and_then(|(_, mac, _)| mac).filter(|mac| mac.is_assignable());
        Self {
            attachment,
            mac,
            needs_link,
            needs_no_link: !needs_link && kinds.first().is_some_and(|kind| kind.never_creates_link()),
            had_veth: recorded_veths(attachment).any(|name| needs_link || name == attachment.owner().host_link()),
        }
    }

    /// The endpoint, if a namespace has a link with its mark.
    pub(super) fn find_marked(&self, namespace: &Namespace) -> Option<Endpoint> {
        // ADD gives the namespace an id. Without one, it may belong to a host in a container, like a node of kind.
        let link = namespace.links.iter().find(|link| namespace.id.is_some() && self.has_mark(link))?;
        Some(namespace.endpoint(LinkState::Marked, Some(link)))
    }

    /// The endpoint, if the namespace at the saved path has a link that looks like its link. A container can change its
    /// name, its MAC address and its addresses, and another container can have each of them.
    pub(super) fn find_unmarked(&self, kernel: &mut Linux, saved: &Namespace) -> Result<Option<Endpoint>, KernelError> {
        let is_named = !is_path_of_process(&saved.path);
        let mut similar = None;
        for link in &saved.links {
            let has_address = self.has_address(saved, link);
            let has_mac_and_name = self.has_mac(link) && is_named && link.name == self.attachment.ifname;
            let is_likely = has_address || self.has_own_mac(link);
            if !(is_likely || has_mac_and_name) || self.is_of_other(kernel, link, saved.id)? {
                continue;
            }

            let has_no_addresses = self.attachment.ips().next().is_none();
            if (self.has_mac(link) && has_address) || (has_mac_and_name && (is_likely || has_no_addresses)) {
                return Ok(Some(saved.endpoint(LinkState::Foreign, Some(link))));
            }
            let netns = if is_named && is_likely { saved.path.clone() } else { String::new() };
            similar = Some(Endpoint { netns, ..saved.endpoint(LinkState::Foreign, None) });
        }
        Ok(similar)
    }

    /// Whether a link in the sandbox `id`, or its veth peer, has another attachment's mark. With Multus such a mark
    /// proves nothing, because Multus calls cnm with another network name.
    fn is_of_other(&self, kernel: &mut Linux, link: &Link, id: Option<i32>) -> Result<bool, KernelError> {
        let outer =
            if link.kind == LinkKind::Veth { kernel.link(Netns::Host, &LinkName::Index(link.parent))? } else { None };
        let outer = outer.filter(|outer| outer.parent == link.index && outer.parent_netns == id);
        let link = outer.as_ref().unwrap_or(link);
        Ok((self.needs_link || self.had_veth) && OwnerTag::read(&link.alias).is_some() && !self.has_mark(link))
    }

    /// The endpoint, if a namespace to which the saved path does not lead may have the link: the container has moved
    /// it, or the path is deleted or in the runtime's own mount namespace.
    pub(super) fn find_hidden(&self, namespace: &Namespace) -> Option<Endpoint> {
        let path = &self.attachment.netns;
        let is_private = !is_path_of_process(path) && !path.contains("/run/");
        let may_be_it = |link: &&Link| match OwnerTag::read(&link.alias) {
            Some(_) if self.has_mark(link) => true,
            Some(_) if self.needs_link => false,
            _ => self.has_address(namespace, link) || (is_private && self.has_own_mac(link)),
        };
        namespace.links.iter().filter(|link| self.has_mac(link)).find(may_be_it)?;
        // DEL gets no path, because the link may belong to a newer container with the same addresses.
        Some(Endpoint { netns: String::new(), ..namespace.endpoint(LinkState::Foreign, None) })
    }

    /// The endpoint if no link was found. `saved` is the namespace at the saved path.
    pub(super) fn without_link(&self, saved: Option<&Namespace>, mut endpoint: Endpoint) -> Endpoint {
        // The endpoint of another driver may be no link at all, like a device for DPDK.
        let is_process = is_path_of_process(&self.attachment.netns);
        let is_described = self.mac.is_some() || self.attachment.ips().next().is_some();
        if !(is_described && (self.needs_link || self.had_veth || is_process)) {
            return endpoint;
        }

        endpoint.link_state = LinkState::Missing;
        // A link without an end on the host may be in a namespace of the container that has no process.
        endpoint.is_in_use = !is_process && !self.had_veth;
        match saved.map(|saved| saved.links.iter().any(|link| link.name == self.attachment.ifname)) {
            Some(false) => {}
            Some(true) if !is_process => {
                endpoint.netns = String::new();
                endpoint.is_in_use = false;
            }
            Some(true) | None => endpoint.forget_netns(),
        }
        endpoint
    }

    fn has_mark(&self, link: &Link) -> bool {
        OwnerTag::read(&link.alias).is_some_and(|tag| tag == self.attachment.owner().tag())
    }

    fn has_mac(&self, link: &Link) -> bool {
        self.mac.is_some() && link.mac == self.mac
    }

    /// An ipvlan or a VLAN has the MAC address of its parent, like all its siblings.
    fn has_own_mac(&self, link: &Link) -> bool {
        self.has_mac(link) && !["ipvlan", "vlan"].contains(&link.kind.name())
    }

    fn has_address(&self, namespace: &Namespace, link: &Link) -> bool {
        let mut of_link = namespace.addresses.iter().filter(|(index, _)| *index == link.index);
        of_link.any(|(_, address)| self.attachment.ips().any(|recorded| recorded == address.addr()))
    }
}
