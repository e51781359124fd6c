//! The parent interface of macvlan and ipvlan networks: how configurations name it, and how ADD creates a missing VLAN
//! interface.

use cni_protocol::Error;
use cni_protocol::json::Node;

use crate::configuration::{MAX_LINK_NAME, any_link_name};
use crate::keys::macvlan::{MASTER, PARENT};
use crate::{Host, LinkKind, LinkSpec, Netns, Parent, SharedResource};

impl Parent {
    /// Reads the name of the parent interface from a network configuration. The key is `master`, as in the reference
    /// plugins, or its synonym `parent`, as in Docker. Returns `None` if neither key is set.
    ///
    /// # Errors
    /// When the two keys name different interfaces, or a value is not a valid interface name.
    pub fn of_conf(conf: &Node<'_>, netns: Netns) -> Result<Option<Self>, Error> {
        let name = match (any_link_name(conf, &MASTER)?, any_link_name(conf, &PARENT)?) {
            (Some(master), Some(parent)) if master != parent => {
                let what = format!(
                    "this key is a synonym of `master`, but master is {master:?} and parent is \
                     {parent:?}; set only one of them"
                );
                return Err(conf.key_error(PARENT.name, what));
            }
            (master, parent) => master.or(parent),
        };
        Ok(name.map(|name| Self { name: name.to_owned(), netns }))
    }

    /// Returns the interface of the default route. It is the parent if the configuration names none.
    ///
    /// # Errors
    /// When there is no default route.
    pub fn of_default_route(host: &dyn Host, netns: Netns) -> Result<Self, Error> {
        match host.default_link(netns)? {
            Some(link) => Ok(Self { name: link.name, netns }),
            None => Err(Error::internal("no default route interface found")
                .with_details(format!("there is no default route {netns}: set `master` to the name of an interface"))),
        }
    }

    /// Returns the VLAN interface that ADD creates if the parent does not exist. For example, the name `eth0.10` means
    /// VLAN 10 on the trunk `eth0`.
    ///
    /// Returns `None` if the name does not have the form `TRUNK.VLAN_ID` or is too long for a new link, or if the
    /// configuration places the parent in the container's network namespace (`linkInContainer`).
    #[must_use]
    pub fn as_vlan(&self) -> Option<LinkSpec> {
        let (trunk, digits) = self.name.rsplit_once('.').filter(|(trunk, _)| !trunk.is_empty())?;
        let id: u16 = digits.parse().ok().filter(|id| (1..=4094).contains(id))?;
        if self.netns != Netns::Host || id.to_string() != digits || self.name.len() > MAX_LINK_NAME {
            return None;
        }
        let parent = Some(Self { name: trunk.to_owned(), netns: Netns::Host });
        Some(LinkSpec { up: true, parent, ..LinkSpec::new(&self.name, LinkKind::Vlan { id }) })
    }

    /// Returns the parent interface as a [`SharedResource`]. `mtu` is the MTU of the containers' links; the parent's
    /// MTU must be at least as large.
    #[must_use]
    pub fn resource(&self, mtu: Option<u32>) -> SharedResource {
        SharedResource::Parent { netns: self.netns, name: self.name.clone(), mtu, created_as: self.as_vlan() }
    }
}
