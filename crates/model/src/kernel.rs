//! The trait of a Linux kernel that can be read and changed. `linux::Linux` is the real one, and
//! `fake_kernel::FakeKernel` one for tests.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    Change, CreatedLink, DnsServer, Family, Firewall, IngressTarget, KernelError, KernelFeature, Link, LinkName,
    LinkSpec, Mac, Netns, PortVlan, Qdiscs, RoutingRule, SourceRule, StateFiles,
};

/// The route that the kernel chooses for one destination (`RTM_GETROUTE`, `ip route get`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteLookup {
    /// The destination is an address of this namespace itself (`RTN_LOCAL`).
    pub local: bool,
    /// Index of the link by which the packets leave. For a local address, the link that has the address, or lo.
    pub link: u32,
    /// Next hop; `None` if the destination is on the link.
    pub gateway: Option<IpAddr>,
    /// Indices of the other links, if the route has several next hops.
    pub others: Vec<u32>,
    /// Path MTU of the route in bytes; 0 if not set.
    pub mtu: u32,
}

/// A default route of the main table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRoute {
    /// Index of the link.
    pub link: u32,
    /// Next hop; `None` if the route has none, as on point-to-point links.
    pub gateway: Option<IpAddr>,
    /// It is an IPv6 route.
    pub family: Family,
    /// The metric. The kernel takes the route with the lowest one.
    pub priority: u32,
}

/// A link in another namespace than the host's and the sandbox of this call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherNetns {
    /// The id that the host's kernel has for the namespace (`RTM_GETNSID`).
    pub netns_id: i32,
    /// The link. Its [`Link::parent_netns`] is `None` if its parent is a link of the host.
    pub link: Link,
}

/// The result of [`Kernel::find_in_other_netns`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchResult {
    /// The link that was searched for.
    Found(OtherNetns),
    /// There is no such link.
    NotFound,
    /// No such link was found, but the links of some namespace could not be listed. A container can cause that by
    /// changing its links all the time.
    Unknown,
}

/// The kernel during one call of a plugin, with the network namespaces of the host and of at most one sandbox.
///
/// Methods that list objects (*dumps* in netlink) take longer the more objects there are, so ADD avoids them.
pub trait Kernel {
    /// Whether the call has a sandbox. DEL may be called after the namespace was deleted.
    fn has_sandbox(&self) -> bool;

    /// The id that the host's kernel has for the sandbox's namespace (`RTM_GETNSID`), to compare with
    /// [`Link::parent_netns`] of the host's links. `None` if it has no id: then no link of the host has its other end
    /// in the sandbox.
    ///
    /// # Errors
    /// When the sandbox does not exist any more.
    fn sandbox_id(&mut self) -> Result<Option<i32>, KernelError>;

    /// A random MAC address ([`Mac::local`]).
    fn random_mac(&mut self) -> Mac;

    /// Creates a link. If the name is taken, the error is `EEXIST` (17).
    ///
    /// # Errors
    /// When the kernel refuses the link. Then nothing was created.
    fn create(&mut self, spec: &LinkSpec) -> Result<CreatedLink, KernelError>;

    /// Moves the link with this index from a network namespace into the other one, under the name `name`. The link is
    /// down afterwards.
    ///
    /// # Errors
    /// `EEXIST` (17) if the name is taken there. Then nothing was changed.
    fn move_link(&mut self, from: Netns, index: u32, name: &str) -> Result<(), KernelError>;

    /// Sends several changes together, and returns one answer for each, in the same order. If one fails, the others are
    /// made nevertheless.
    fn apply(&mut self, netns: Netns, changes: &[Change]) -> Vec<Result<(), KernelError>>;

    /// Looks up a link; `None` if it does not exist.
    ///
    /// # Errors
    /// When the kernel does not answer.
    fn link(&mut self, netns: Netns, name: &LinkName) -> Result<Option<Link>, KernelError>;

    /// Lists the ports of the master with this index, or all links if `master` is 0.
    ///
    /// # Errors
    /// When the kernel does not list the links.
    fn links(&mut self, netns: Netns, master: u32) -> Result<Vec<Link>, KernelError>;

    /// Lists the links of the host that are selected. A kernel that keeps the list copies only these.
    ///
    /// # Errors
    /// When the kernel does not list the links.
    fn select_links(&mut self, is_selected: &dyn Fn(&Link) -> bool) -> Result<Vec<Link>, KernelError> {
        Ok(self.links(Netns::Host, 0)?.into_iter().filter(is_selected).collect())
    }

    /// Whether a link of the host has the group `group`: a port of the master with this index, or any link if `master`
    /// is 0.
    ///
    /// Every DEL calls this, so implementations should stop listing at the first such link.
    ///
    /// # Errors
    /// When the kernel does not list the links.
    fn has_link_of_group(&mut self, master: u32, group: u32) -> Result<bool, KernelError> {
        Ok(self.links(Netns::Host, master)?.iter().any(|link| link.group == group))
    }

    /// Searches the links of `kind` (`IFLA_INFO_KIND`; `None` is all kinds) in other namespaces for the first one that
    /// is `wanted`.
    ///
    /// It searches all namespaces for which the host's kernel has an id. [`Kernel::create`] gives a namespace its id
    /// when it creates a link there.
    ///
    /// # Errors
    /// When the ids cannot be listed. A namespace whose links cannot be listed is no error, so that one container
    /// cannot prevent the DEL of others.
    fn find_in_other_netns(
        &mut self,
        kind: Option<&str>,
        wanted: &mut dyn FnMut(&OtherNetns) -> bool,
    ) -> Result<SearchResult, KernelError>;

    /// Lists the default routes of the main table: IPv4 before IPv6, then by metric. A route with several next hops is
    /// listed once for each.
    ///
    /// # Errors
    /// When the kernel does not list the routes.
    fn default_routes(&mut self, netns: Netns) -> Result<Vec<DefaultRoute>, KernelError>;

    /// The link of the first of [`Kernel::default_routes`]; `None` if there is no default route.
    ///
    /// # Errors
    /// When the kernel does not list the routes.
    fn default_link(&mut self, netns: Netns) -> Result<Option<Link>, KernelError> {
        match self.default_routes(netns)?.first() {
            Some(route) => self.link(netns, &LinkName::Index(route.link)),
            None => Ok(None),
        }
    }

    /// Lists the policy routing rules of the host, IPv4 and IPv6. Only those that the kernel or [`Change::AddRule`] has
    /// created.
    ///
    /// # Errors
    /// When the kernel does not list the rules.
    fn rules(&mut self) -> Result<Vec<RoutingRule>, KernelError>;

    /// Lists the sandbox's policy routing rules for packets from one address, IPv4 and IPv6.
    ///
    /// # Errors
    /// When the kernel does not list the rules.
    fn source_rules(&mut self) -> Result<Vec<SourceRule>, KernelError>;

    /// Lists the IPv4 and IPv6 addresses of the link with this index.
    ///
    /// # Errors
    /// When the kernel does not list the addresses.
    fn addresses(&mut self, netns: Netns, link: u32) -> Result<Vec<IpNet>, KernelError>;

    /// Lists the IPv4 and IPv6 addresses of all links, each with the index of its link.
    ///
    /// # Errors
    /// When the kernel does not list the addresses.
    fn all_addresses(&mut self, netns: Netns) -> Result<Vec<(u32, IpNet)>, KernelError>;

    /// Lists the IPv4 and IPv6 routes by the link with this index, of all tables except `local`. With the index 0,
    /// those of type `unreachable`.
    ///
    /// # Errors
    /// When the kernel does not list the routes.
    fn routes(&mut self, netns: Netns, link: u32) -> Result<Vec<crate::Route>, KernelError>;

    /// Lists the static forwarding entries of the bridge port with this index: those of its bridge, and its own if it
    /// is a VXLAN device.
    ///
    /// # Errors
    /// When the kernel does not list the entries.
    fn fdb(&mut self, netns: Netns, link: u32) -> Result<Vec<crate::FdbEntry>, KernelError>;

    /// Lists the permanent IPv4 and IPv6 neighbours of the link with this index.
    ///
    /// # Errors
    /// When the kernel does not list the neighbours.
    fn neighbours(&mut self, netns: Netns, link: u32) -> Result<Vec<crate::Neighbour>, KernelError>;

    /// Lists the VLANs of the bridge port with this index, sorted by VLAN id. Empty for index 0, on kernels with VLAN
    /// filtering.
    ///
    /// # Errors
    /// `EOPNOTSUPP` (95) if the kernel has no VLAN filtering. Also when the link is no bridge port.
    fn vlans(&mut self, netns: Netns, link: u32) -> Result<Vec<PortVlan>, KernelError>;

    /// The route by which packets to the address `to` leave the namespace; `None` if there is no route.
    ///
    /// # Errors
    /// When the kernel does not answer.
    fn route_to(&mut self, netns: Netns, to: IpAddr) -> Result<Option<RouteLookup>, KernelError>;

    /// Waits until the operational state of a link of the host is up, for at most two seconds. Returns the link, also
    /// if it is still not up.
    ///
    /// # Errors
    /// When the link does not exist any more.
    fn wait_up(&mut self, name: &LinkName) -> Result<Link, KernelError>;

    /// The queueing disciplines, classes and filters of the host's link with this index.
    ///
    /// # Errors
    /// When the link does not exist, or the kernel does not list them.
    fn qdiscs(&mut self, link: u32) -> Result<Qdiscs, KernelError>;

    /// Whether the kernel has a feature, or has a module with it that it would load. Also `true` if that cannot be
    /// found out.
    ///
    /// This creates no link and no queueing discipline.
    ///
    /// # Errors
    /// When the kernel does not answer, for example without root.
    fn has_feature(&mut self, feature: KernelFeature) -> Result<bool, KernelError>;

    /// Reads a sysctl, without the newline. `key` is the path below `/proc/sys`. `None` if the kernel does not have it.
    ///
    /// # Errors
    /// When it cannot be read.
    fn sysctl(&mut self, netns: Netns, key: &str) -> Result<Option<String>, KernelError>;

    /// Writes a sysctl. `key` is the path below `/proc/sys`.
    ///
    /// # Errors
    /// `ENOENT` (2) if the kernel does not have it. Also when it refuses the value.
    fn set_sysctl(&mut self, netns: Netns, key: &str, value: &str) -> Result<(), KernelError>;

    /// In the sandbox, redirects packets to ingress addresses to the link's own addresses. Without addresses, it
    /// deletes that.
    ///
    /// # Errors
    /// When the kernel refuses the rules.
    fn set_ingress_target(&mut self, target: &IngressTarget) -> Result<(), KernelError>;

    /// Whether the sandbox has all rules of [`Kernel::set_ingress_target`].
    ///
    /// # Errors
    /// When the kernel does not list the rules.
    fn has_ingress_target(&mut self, target: &IngressTarget) -> Result<bool, KernelError>;

    /// Files for state that cannot be stored in the kernel.
    fn state_files(&mut self) -> &mut dyn StateFiles;

    /// The firewall of the host's namespace.
    fn firewall(&mut self) -> &mut dyn Firewall;

    /// The DNS server of the host's container networks.
    ///
    /// # Errors
    /// When the kernel was opened without one.
    fn dns_server(&mut self) -> Result<&mut dyn DnsServer, KernelError>;
}

/// A kernel whose host lock this process does not hold.
///
/// The host lock protects objects that endpoints share from concurrent calls of plugins. Code that runs under the lock
/// gets a [`Kernel`], which has no method to take it. So a process cannot wait for itself.
pub trait LockableKernel: Kernel {
    /// Takes the host lock; [`HostLock`] calls this.
    ///
    /// # Errors
    /// When another process holds it for more than 30 seconds.
    fn acquire_host_lock(&mut self, mode: LockMode) -> Result<(), KernelError>;

    /// Releases the host lock; [`HostLock`] calls this.
    fn release_host_lock(&mut self);
}

/// How a process holds the host lock, as in flock(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockMode {
    /// Other processes can hold it shared at the same time.
    Shared,
    /// No other process can hold it at the same time.
    Exclusive,
}

/// The host lock while this process holds it. Dropping it releases the lock.
pub struct HostLock<'k>(&'k mut dyn LockableKernel);

impl<'k> HostLock<'k> {
    /// Waits for the host lock and takes it.
    ///
    /// # Errors
    /// When another process holds it for more than 30 seconds.
    pub fn take(kernel: &'k mut dyn LockableKernel, mode: LockMode) -> Result<Self, KernelError> {
        kernel.acquire_host_lock(mode)?;
        Ok(Self(kernel))
    }

    /// The kernel, for code that needs the lock.
    pub fn kernel(&mut self) -> &mut dyn Kernel {
        &mut *self.0
    }
}

impl Drop for HostLock<'_> {
    fn drop(&mut self) {
        self.0.release_host_lock();
    }
}
