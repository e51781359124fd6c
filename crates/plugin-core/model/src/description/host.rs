//! The trait [`Host`].

use std::cell::RefCell;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    ALL_LINKS, DefaultRoute, Kernel, KernelError, KernelFeature, Link, LinkName, LinkNetwork, Netns, PolicyRule, Route,
    RouteLookup, RoutingRule,
};

/// Read-only access to the host's links and routes. A plugin uses it to work out settings that depend on the host, such
/// as the default parent of a macvlan.
pub trait Host {
    /// Looks up a link of the host; `None` if it does not exist.
    fn link(&self, name: &LinkName) -> Result<Option<Link>, KernelError>;

    /// Lists all links of the host.
    fn links(&self) -> Result<Vec<Link>, KernelError>;

    /// Lists the IPv4 and IPv6 addresses of the host's link with this index.
    fn addresses(&self, link: u32) -> Result<Vec<IpNet>, KernelError>;

    /// Lists the IPv4 and IPv6 routes through the host's link with this index ([`Kernel::routes`]).
    fn routes(&self, link: u32) -> Result<Vec<Route>, KernelError>;

    /// Returns the route by which packets to the address `to` leave the host; `None` if there is no route.
    fn route_to(&self, to: IpAddr) -> Result<Option<RouteLookup>, KernelError>;

    /// Returns the link of the first default route in `netns`, preferring IPv4 to IPv6; `None` if there is no default
    /// route. This link is the default parent of a macvlan or ipvlan.
    ///
    /// Callers usually pass the host's namespace. They pass the container's namespace if the network's configuration
    /// sets `linkInContainer`.
    fn default_link(&self, netns: Netns) -> Result<Option<Link>, KernelError>;

    /// Lists the default routes of the host ([`Kernel::default_routes`]).
    fn default_routes(&self) -> Result<Vec<DefaultRoute>, KernelError>;

    /// Lists the policy routing rules that cnm or the kernel has created on the host ([`Kernel::rules`]).
    fn rules(&self) -> Result<Vec<RoutingRule>, KernelError>;

    /// Lists the host's policy routing rules of all programs ([`Kernel::policy_rules`]).
    fn policy_rules(&self) -> Result<Vec<PolicyRule>, KernelError>;

    /// Reads the configured addresses and routes of the host's link with this index.
    fn link_network(&self, link: u32) -> Result<LinkNetwork, KernelError>;

    /// Returns whether the kernel has a feature ([`Kernel::has_feature`]).
    fn has_feature(&self, feature: KernelFeature) -> Result<bool, KernelError>;
}

// The methods of `Kernel` need `&mut self`, but `Host` offers only `&self`, hence the `RefCell`.
impl<K: Kernel + ?Sized> Host for RefCell<&mut K> {
    fn link(&self, name: &LinkName) -> Result<Option<Link>, KernelError> {
        self.borrow_mut().link(Netns::Host, name)
    }

    fn links(&self) -> Result<Vec<Link>, KernelError> {
        self.borrow_mut().links(Netns::Host, ALL_LINKS)
    }

    fn addresses(&self, link: u32) -> Result<Vec<IpNet>, KernelError> {
        self.borrow_mut().addresses(Netns::Host, link)
    }

    fn routes(&self, link: u32) -> Result<Vec<Route>, KernelError> {
        self.borrow_mut().routes(Netns::Host, link)
    }

    fn route_to(&self, to: IpAddr) -> Result<Option<RouteLookup>, KernelError> {
        self.borrow_mut().route_to(Netns::Host, to)
    }

    fn default_link(&self, netns: Netns) -> Result<Option<Link>, KernelError> {
        self.borrow_mut().default_link(netns)
    }

    fn default_routes(&self) -> Result<Vec<DefaultRoute>, KernelError> {
        self.borrow_mut().default_routes(Netns::Host)
    }

    fn rules(&self) -> Result<Vec<RoutingRule>, KernelError> {
        self.borrow_mut().rules()
    }

    fn policy_rules(&self) -> Result<Vec<PolicyRule>, KernelError> {
        self.borrow_mut().policy_rules(Netns::Host)
    }

    fn link_network(&self, link: u32) -> Result<LinkNetwork, KernelError> {
        self.borrow_mut().link_network(link)
    }

    fn has_feature(&self, feature: KernelFeature) -> Result<bool, KernelError> {
        self.borrow_mut().has_feature(feature)
    }
}
