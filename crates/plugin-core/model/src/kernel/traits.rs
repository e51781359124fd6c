//! The trait [`Kernel`], through which plugins read and change the network configuration. `linux::Linux` implements it
//! for the real kernel, and `fake_kernel::FakeKernel` for tests.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use crate::{
    Change, CreatedLink, DnsServer, Family, Firewall, IngressTarget, KernelError, KernelFeature, Link, LinkName,
    LinkNetwork, LinkSpec, Mac, Netns, PolicyRule, PortVlan, Qdiscs, RoutingRule, SourceRule, StateFiles,
};

/// The `master` argument of [`Kernel::links`] that selects all links, instead of the ports of one bridge or VRF.
pub const ALL_LINKS: u32 = 0;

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

/// The result of [`Kernel::wait_for_address`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressState {
    /// The address receives packets.
    Usable,
    /// The address is not usable yet, for example because duplicate address detection waits for the link's carrier.
    Pending,
    /// Another machine has the address, so the kernel does not use it.
    Duplicate,
}

/// A default route of the main table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRoute {
    /// Index of the link.
    pub link: u32,
    /// Next hop; `None` if the route has none, as on point-to-point links.
    pub gateway: Option<IpAddr>,
    /// The route's address family.
    pub family: Family,
    /// The metric. The kernel takes the route with the lowest one.
    pub priority: u32,
}

/// A link in another network namespace: neither the host's, nor the sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkInOtherNetns {
    /// The id (nsid) by which the host refers to the link's namespace, as in `ip netns list-id` (`RTM_GETNSID`).
    pub netns_id: i32,
    /// The link. Its [`Link::parent_netns`] is `None` if its parent is a link of the host.
    pub link: Link,
}

/// The result of [`Kernel::find_in_other_netns`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchResult {
    /// The link that was searched for.
    Found(LinkInOtherNetns),
    /// There is no such link.
    NotFound,
    /// No such link was found, but the links of some namespace could not be listed. So the link may exist. A container
    /// can make the listing fail by changing its links all the time.
    Unknown,
}

/// Reads and changes the kernel's network configuration, on the host and in at most one sandbox.
///
/// Methods that list objects (*dumps* in netlink) take longer the more objects there are, so ADD avoids them.
pub trait Kernel {
    /// Returns whether the sandbox is available. It may be missing in DEL, which a runtime can call after it has
    /// deleted the namespace.
    fn has_sandbox(&self) -> bool;

    /// Returns the id (nsid) by which the host refers to the container's network namespace (`RTM_GETNSID`). A host link
    /// whose veth peer is in that namespace has this id in [`Link::parent_netns`].
    ///
    /// Returns `None` if the namespace has no id. In that case, no host link has its peer there.
    ///
    /// # Errors
    /// When the sandbox does not exist any more.
    fn sandbox_id(&mut self) -> Result<Option<i32>, KernelError>;

    /// Returns whether anything still holds the network namespace with this id (nsid), such as a process or a mount.
    ///
    /// The kernel deletes the links of a dead namespace in the background. Until then, the host lists its veths.
    fn is_netns_alive(&mut self, id: i32) -> Result<bool, KernelError>;

    /// Returns a random MAC address ([`Mac::local`]).
    fn random_mac(&mut self) -> Mac;

    /// Creates a link. If the name is taken, the error is `EEXIST` (17).
    ///
    /// # Errors
    /// When the kernel refuses the link. Then nothing was created.
    fn create(&mut self, spec: &LinkSpec) -> Result<CreatedLink, KernelError>;

    /// Moves the link with this index from the host to the sandbox or back, and renames it to `name`. The link is down
    /// afterwards.
    ///
    /// # Errors
    /// `EEXIST` (17) if the name is taken in the target namespace. Then nothing was changed.
    fn move_link(&mut self, from: Netns, index: u32, name: &str) -> Result<(), KernelError>;

    /// Sends several changes in one batch, and returns one result for each, in the same order. A change that fails does
    /// not stop the others.
    fn apply(&mut self, netns: Netns, changes: &[Change]) -> Vec<Result<(), KernelError>>;

    /// Looks up a link; `None` if it does not exist.
    fn link(&mut self, netns: Netns, name: &LinkName) -> Result<Option<Link>, KernelError>;

    /// Looks up a link by its name; `None` if it does not exist.
    fn link_named(&mut self, netns: Netns, name: &str) -> Result<Option<Link>, KernelError> {
        self.link(netns, &LinkName::Name(name.to_owned()))
    }

    /// Lists the ports of the master with this index, or all links if `master` is [`ALL_LINKS`].
    fn links(&mut self, netns: Netns, master: u32) -> Result<Vec<Link>, KernelError>;

    /// Lists the host's links for which `is_selected` returns true. An implementation with a link cache can override
    /// this method to avoid cloning all links.
    fn select_links(&mut self, is_selected: &dyn Fn(&Link) -> bool) -> Result<Vec<Link>, KernelError> {
        Ok(self.links(Netns::Host, ALL_LINKS)?.into_iter().filter(is_selected).collect())
    }

    /// Returns the first host link that is in the link group `group` (`IFLA_GROUP`). Unless `master` is [`ALL_LINKS`],
    /// only the ports of the bridge or VRF with that index count.
    ///
    /// Every DEL calls this, so implementations should stop listing at the first such link.
    fn find_link_of_group(&mut self, master: u32, group: u32) -> Result<Option<Link>, KernelError> {
        Ok(self.links(Netns::Host, master)?.into_iter().find(|link| link.group == group))
    }

    /// Searches other network namespaces for a link for which `wanted` returns true. `kind` limits the search to one
    /// link type, such as `macvlan`.
    ///
    /// The search covers all namespaces that have an id (nsid) on the host. [`Kernel::create`] gives a namespace its id
    /// when it creates a link there.
    ///
    /// # Errors
    /// When the ids cannot be listed. A namespace whose links cannot be listed is not an error, so that one container
    /// cannot prevent the DEL of others.
    fn find_in_other_netns(
        &mut self,
        kind: Option<&str>,
        wanted: &mut dyn FnMut(&LinkInOtherNetns) -> bool,
    ) -> Result<SearchResult, KernelError>;

    /// Finds the links outside the host's network namespace that have one of the `addresses`. Returns each link with
    /// that address.
    ///
    /// This search is slow, because it enters every namespace that has a name or a process. It omits the veths in
    /// namespaces without an id (nsid), which belong to the containers of a nested host.
    fn find_links_by_address(&mut self, _addresses: &[IpAddr]) -> Result<Vec<(IpAddr, Link)>, KernelError> {
        Ok(Vec::new())
    }

    /// Lists the default routes of the main table: IPv4 before IPv6, then by metric. A route with several next hops is
    /// listed once for each.
    fn default_routes(&mut self, netns: Netns) -> Result<Vec<DefaultRoute>, KernelError>;

    /// Returns the link that the default route uses, or `None` if there is no default route. If there are several, the
    /// first route in [`Kernel::default_routes`] counts.
    fn default_link(&mut self, netns: Netns) -> Result<Option<Link>, KernelError> {
        match self.default_routes(netns)?.first() {
            Some(route) => self.link(netns, &LinkName::Index(route.link)),
            None => Ok(None),
        }
    }

    /// Lists the host's IPv4 and IPv6 policy routing rules that the kernel or [`Change::AddRule`] has created. Rules of
    /// other programs are left out.
    fn rules(&mut self) -> Result<Vec<RoutingRule>, KernelError>;

    /// Lists the container's IPv4 and IPv6 policy routing rules that match a single source address, like
    /// `from 10.1.2.3 lookup 100`.
    fn source_rules(&mut self) -> Result<Vec<SourceRule>, KernelError>;

    /// Lists the IPv4 and IPv6 policy routing rules of all programs that select a table.
    fn policy_rules(&mut self, netns: Netns) -> Result<Vec<PolicyRule>, KernelError>;

    /// Reads the configured addresses and routes of the host's link with this index.
    fn link_network(&mut self, link: u32) -> Result<LinkNetwork, KernelError>;

    /// Lists the IPv4 and IPv6 addresses of the link with this index. Omits IPv6 link-local addresses.
    ///
    /// Temporary, deprecated, tentative and duplicate IPv6 addresses come last.
    fn addresses(&mut self, netns: Netns, link: u32) -> Result<Vec<IpNet>, KernelError>;

    /// Lists the IPv4 and IPv6 addresses of all links, each with the index of its link. Omits and orders them like
    /// [`Kernel::addresses`].
    fn all_addresses(&mut self, netns: Netns) -> Result<Vec<(u32, IpNet)>, KernelError>;

    /// Lists the IPv4 and IPv6 routes through the link with this index, from all tables except `local`. Index 0 lists
    /// the routes of type `unreachable`.
    fn routes(&mut self, netns: Netns, link: u32) -> Result<Vec<crate::Route>, KernelError>;

    /// Lists the static FDB entries of the bridge port with this index: the bridge's entries for the port and, for a
    /// VXLAN device, the device's own entries.
    fn fdb(&mut self, netns: Netns, link: u32) -> Result<Vec<crate::FdbEntry>, KernelError>;

    /// Lists the permanent IPv4 and IPv6 neighbours of the link with this index.
    fn neighbours(&mut self, netns: Netns, link: u32) -> Result<Vec<crate::Neighbour>, KernelError>;

    /// Lists the VLANs of the bridge port with this index, sorted by VLAN id. Index 0 only tests whether the kernel
    /// supports VLAN filtering, and returns an empty list.
    ///
    /// # Errors
    /// `EOPNOTSUPP` (95) if the kernel has no VLAN filtering. Also when the link is not a bridge port.
    fn vlans(&mut self, netns: Netns, link: u32) -> Result<Vec<PortVlan>, KernelError>;

    /// Returns the route by which packets to the address `to` leave the namespace; `None` if there is no route.
    fn route_to(&mut self, netns: Netns, to: IpAddr) -> Result<Option<RouteLookup>, KernelError>;

    /// Waits at most two seconds for a host link to reach the operational state UP, and as long again until its bridge
    /// can send. Returns the link, even if it has not reached that state.
    ///
    /// # Errors
    /// When the link does not exist any more.
    fn wait_up(&mut self, name: &LinkName) -> Result<Link, KernelError>;

    /// Waits at most five seconds until a new IPv6 address of the link with this index receives packets.
    fn wait_for_address(&mut self, netns: Netns, link: u32, ip: Ipv6Addr) -> Result<AddressState, KernelError>;

    /// Returns the queueing disciplines, classes and filters of the host's link with this index. Fails if the link does
    /// not exist.
    fn qdiscs(&mut self, link: u32) -> Result<Qdiscs, KernelError>;

    /// Returns whether a kernel feature is built in or available as a module. Also returns `true` if that cannot be
    /// determined.
    ///
    /// This creates no link and no queueing discipline.
    ///
    /// # Errors
    /// When the kernel does not answer, for example without root.
    fn has_feature(&mut self, feature: KernelFeature) -> Result<bool, KernelError>;

    /// Reads a sysctl, without the newline. `key` is the path below `/proc/sys`. `None` if the kernel does not have it.
    fn sysctl(&mut self, netns: Netns, key: &str) -> Result<Option<String>, KernelError>;

    /// Writes a sysctl. `key` is the path below `/proc/sys`.
    ///
    /// # Errors
    /// `ENOENT` (2) if the kernel does not have the sysctl. Another error if the kernel refuses the value.
    fn set_sysctl(&mut self, netns: Netns, key: &str, value: &str) -> Result<(), KernelError>;

    /// Creates the DNAT rules that let a container receive connections from an overlay's routing mesh. The rules are in
    /// the container's network namespace.
    ///
    /// If `target` has no addresses, the rules are deleted.
    fn set_ingress_target(&mut self, target: &IngressTarget) -> Result<(), KernelError>;

    /// Returns whether all the NAT rules that [`Kernel::set_ingress_target`] would create for `target` exist in the
    /// container's network namespace.
    fn has_ingress_target(&mut self, target: &IngressTarget) -> Result<bool, KernelError>;

    /// Files for state that cannot be stored in the kernel.
    fn state_files(&mut self) -> &mut dyn StateFiles;

    /// Returns the firewall of the host's namespace.
    fn firewall(&mut self) -> &mut dyn Firewall;

    /// Returns the DNS server of the host's container networks.
    ///
    /// # Errors
    /// When this `Kernel` was created without a DNS server.
    fn dns_server(&mut self) -> Result<&mut dyn DnsServer, KernelError>;
}

/// A [`Kernel`] that can also take the host lock.
///
/// Code that runs under the lock gets a plain [`Kernel`], so it cannot deadlock by taking the lock again.
pub trait LockableKernel: Kernel {
    /// Takes the host lock; [`HostLock`] calls this.
    fn acquire_host_lock(&mut self, mode: LockMode) -> Result<(), KernelError>;

    /// Releases the host lock; [`HostLock`] calls this.
    fn release_host_lock(&mut self);
}

/// How a process holds the host lock, as in flock(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockMode {
    /// Other processes can hold the lock in shared mode at the same time.
    Shared,
    /// No other process can hold the lock at the same time.
    Exclusive,
}

/// A guard that holds the *host lock*, the file lock `/run/cnm.lock`, until the guard is dropped.
///
/// The lock keeps concurrent plugin calls from interfering with each other at shared links and rules.
pub struct HostLock<'k>(&'k mut dyn LockableKernel);

impl<'k> HostLock<'k> {
    /// Waits for the host lock and takes it.
    ///
    /// # Errors
    /// When another process holds the lock for more than 30 seconds.
    pub fn take(kernel: &'k mut dyn LockableKernel, mode: LockMode) -> Result<Self, KernelError> {
        kernel.acquire_host_lock(mode)?;
        Ok(Self(kernel))
    }

    /// Returns the [`Kernel`] through which to read and change the network configuration while the lock is held.
    pub fn kernel(&mut self) -> &mut dyn Kernel {
        &mut *self.0
    }
}

impl Drop for HostLock<'_> {
    fn drop(&mut self) {
        self.0.release_host_lock();
    }
}
