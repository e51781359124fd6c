//! Finds the link that an earlier ADD has created inside a container's network namespace.
//!
//! A container with a veth pair is normally found through the pair's end on the host. This module handles the
//! containers without such an end: for example, the link is a macvlan, or the veth pair has been deleted.
//!
//! The *saved path* is the `CNI_NETNS` of that ADD (`saved.netns`). It can be outdated.
//!
//! The caller tries these steps in order:
//!
//! 1. `find_marked` looks for cnm's mark.
//! 2. `find_unmarked` compares the links at the saved path with the saved interface name, MAC address and IP addresses.
//! 3. `find_relocated` searches the other namespaces for the saved MAC address.
//! 4. `record_missing_link` handles the case that no link was found.

use linux::Linux;
use model::{Kernel, KernelError, KernelNames, Link, LinkKind, LinkName, Mac, Netns, OwnerTag};

use super::namespace::NetnsSnapshot;
use super::{EndpointState, LinkState, is_path_of_process, saved_veths};
use crate::cache::SavedResult;
use crate::configuration::saved_plugin_kinds;

/// The facts that identify a container's link, taken from the saved configuration and result of its ADD.
pub(super) struct ExpectedLink<'a> {
    saved: &'a SavedResult,
    mac: Option<Mac>,
    /// Whether the network has a plugin that always creates a link, such as `bridge`.
    needs_link: bool,
    /// Whether the container is known to have no link: the main plugin never creates one (`host`, `none`), and no other
    /// plugin of the network is known to create one.
    pub(super) needs_no_link: bool,
    /// Whether the container was connected by a veth pair of cnm or the reference plugins, according to ADD's saved
    /// result.
    pub(super) had_veth: bool,
}

impl<'a> ExpectedLink<'a> {
    pub(super) fn from_saved_result(saved: &'a SavedResult) -> Self {
        let kinds = saved_plugin_kinds(&saved.config);
        let needs_link = kinds.iter().any(|kind| kind.always_creates_link());
        let saved_mac = saved.sandbox_interface().and_then(|interface| interface.mac());
        let mac = saved_mac.filter(|mac| mac.is_assignable());
        Self {
            saved,
            mac,
            needs_link,
            needs_no_link: !needs_link && kinds.first().is_some_and(|kind| kind.never_creates_link()),
            had_veth: saved_veths(saved).any(|name| needs_link || name == saved.id.host_link()),
        }
    }

    /// Searches `namespace` for the link whose alias identifies this attachment, and returns it as an `EndpointState`.
    pub(super) fn find_marked(&self, namespace: &NetnsSnapshot) -> Option<EndpointState> {
        // Accept only a namespace that has an id (nsid) on this host. cnm's ADD assigns an nsid to every container's
        // namespace, so this excludes none of this host's containers. It does exclude the containers of a nested host,
        // like a kind node, whose own cnm may use the same link names and aliases.
        let link = namespace.links.iter().find(|link| namespace.id.is_some() && self.has_mark(link))?;
        Some(namespace.endpoint_state(LinkState::Marked, Some(link)))
    }

    /// Searches `at_saved_path` for a link that resembles ADD's saved result.
    ///
    /// No single attribute is proof: a container can change its link's name, MAC address and IP addresses, and another
    /// container can reuse each of them. So the returned endpoint includes the link only if several attributes match.
    pub(super) fn find_unmarked(
        &self,
        kernel: &mut Linux,
        at_saved_path: &NetnsSnapshot,
    ) -> Result<Option<EndpointState>, KernelError> {
        let is_named_netns = !is_path_of_process(&at_saved_path.path);
        let mut partial_match = None;
        for link in &at_saved_path.links {
            let has_ip_address = self.has_ip_address(at_saved_path, link);
            let has_mac_and_name = self.has_mac(link) && is_named_netns && link.name == self.saved.id.ifname;
            let has_identifying_address = has_ip_address || self.has_identifying_mac(link);
            if !(has_identifying_address || has_mac_and_name) || self.has_other_owner(kernel, link, at_saved_path.id)? {
                continue;
            }

            // For an ipvlan or VLAN link, the MAC address and the name suffice only if ADD has assigned no IP address.
            let has_no_addresses = self.saved.ips().next().is_none();
            let has_mac_and_ip = self.has_mac(link) && has_ip_address;
            let is_certain = has_mac_and_ip || (has_mac_and_name && (has_identifying_address || has_no_addresses));
            if is_certain {
                return Ok(Some(at_saved_path.endpoint_state(LinkState::Foreign, Some(link))));
            }
            // The link matches ADD's saved result only in part, so it may belong to another container. Keep the
            // namespace's path, which lets DEL delete the link, only if an address identifies the link and the path
            // does not depend on a PID.
            let netns =
                if is_named_netns && has_identifying_address { at_saved_path.path.clone() } else { String::new() };
            partial_match = Some(EndpointState { netns, ..at_saved_path.endpoint_state(LinkState::Foreign, None) });
        }
        Ok(partial_match)
    }

    /// Whether `link` certainly belongs to another attachment, judging by its alias. For a veth whose peer is on the
    /// host, the peer's alias is used. `id` is the nsid of the namespace that contains `link`.
    fn has_other_owner(&self, kernel: &mut Linux, link: &Link, id: Option<i32>) -> Result<bool, KernelError> {
        let host_end =
            if link.kind == LinkKind::Veth { kernel.link(Netns::Host, &LinkName::Index(link.parent))? } else { None };
        // An ifindex is unique only within one namespace, so check that the host's link points back to `link`.
        let host_end = host_end.filter(|host_end| host_end.parent == link.index && host_end.parent_netns == id);
        let link = host_end.as_ref().unwrap_or(link);
        // cnm derives a link's alias from the network name and the container. A meta plugin like Multus calls cnm with
        // a different network name, so the attachment's own link then seems to have another attachment's alias.
        // Therefore trust the alias only if no meta plugin has created the link: the network's own configuration has a
        // plugin like `bridge` (`needs_link`), or ADD's result lists the attachment's veth (`had_veth`).
        Ok((self.needs_link || self.had_veth) && OwnerTag::read(&link.alias).is_some() && !self.has_mark(link))
    }

    /// Searches `namespace` for a link with the attachment's saved MAC address. The caller tries this on the namespaces
    /// of all processes, after the link was not found at the path `saved.netns`.
    ///
    /// That happens if the container has moved its link, if the path is deleted, or if the path exists only in the
    /// runtime's mount namespace.
    pub(super) fn find_relocated(&self, namespace: &NetnsSnapshot) -> Option<EndpointState> {
        let path = &self.saved.netns;
        // A link with the saved MAC address normally needs one of the saved IP addresses, too, to count as a match. The
        // MAC address alone is enough if the saved path is private to the runtime's mount namespace, as with Apptainer,
        // because cnm can never reach the container through such a path. Every path outside of `/proc` and `/run` is
        // assumed to be private.
        let is_private_mount = !is_path_of_process(path) && !path.contains("/run/");
        let is_candidate = |link: &&Link| match OwnerTag::read(&link.alias) {
            Some(_) if self.has_mark(link) => true,
            // The alias names another attachment, so reject the link. This is safe only if the network's own plugin
            // creates the link (`needs_link`): see `has_other_owner`.
            Some(_) if self.needs_link => false,
            _ => self.has_ip_address(namespace, link) || (is_private_mount && self.has_identifying_mac(link)),
        };
        namespace.links.iter().filter(|link| self.has_mac(link)).find(is_candidate)?;
        // A matching link exists, but it may belong to a newer container that has got the same addresses. DEL must not
        // delete such a link, so return the endpoint with an empty namespace path.
        Some(EndpointState { netns: String::new(), ..namespace.endpoint_state(LinkState::Foreign, None) })
    }

    /// Records in `endpoint` that the container's link was not found in any namespace.
    pub(super) fn record_missing_link(
        &self,
        at_saved_path: Option<&NetnsSnapshot>,
        mut endpoint: EndpointState,
    ) -> EndpointState {
        // Another project's plugin may create no link at all, as for a DPDK device.
        let is_process_path = is_path_of_process(&self.saved.netns);
        let result_has_address = self.mac.is_some() || self.saved.ips().next().is_some();
        let is_link_expected = result_has_address && (self.needs_link || self.had_veth || is_process_path);
        if !is_link_expected {
            return endpoint;
        }

        endpoint.link_state = LinkState::Missing;
        // A link like a macvlan may still exist in a namespace without a process, which the search cannot see. So
        // assume that the container still uses its addresses, except in two cases:
        // - The link was a veth. It is certainly deleted, because its end on the host is gone.
        // - The saved path is like `/proc/PID/ns/net`.
        endpoint.is_in_use = !is_process_path && !self.had_veth;
        let Some(at_saved_path) = at_saved_path else {
            endpoint.forget_netns();
            return endpoint;
        };

        let is_ifname_reused = at_saved_path.links.iter().any(|link| link.name == self.saved.id.ifname);
        if is_ifname_reused && is_process_path {
            // Another process has probably reused the PID in `/proc/PID/ns/net`, so treat the container's namespace as
            // deleted. This also clears the path, so that DEL cannot delete the unrelated link.
            endpoint.forget_netns();
        } else if is_ifname_reused {
            // Clear the path that DEL gets as `CNI_NETNS`, so that DEL cannot delete the unrelated link.
            endpoint.netns = String::new();
            endpoint.is_in_use = false;
        }
        endpoint
    }

    fn has_mark(&self, link: &Link) -> bool {
        OwnerTag::read(&link.alias).is_some_and(|tag| tag == self.saved.id.tag())
    }

    fn has_mac(&self, link: &Link) -> bool {
        self.mac.is_some() && link.mac == self.mac
    }

    /// Whether a link has the saved MAC address, and that address identifies the link. It does not identify an ipvlan
    /// or VLAN link, because these links share their parent's MAC address.
    fn has_identifying_mac(&self, link: &Link) -> bool {
        self.has_mac(link) && !["ipvlan", "vlan"].contains(&link.kind.name())
    }

    fn has_ip_address(&self, namespace: &NetnsSnapshot, link: &Link) -> bool {
        let mut link_addresses = namespace.addresses.iter().filter(|(index, _)| *index == link.index);
        link_addresses.any(|(_, address)| self.saved.ips().any(|ip| ip == address.addr()))
    }
}
