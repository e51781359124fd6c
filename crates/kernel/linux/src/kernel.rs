//! [`Linux`], the implementation of [`model::Kernel`] for the running kernel. Most methods only delegate to other
//! modules of this crate.

use std::fmt;
use std::fs::File;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::AsFd;
use std::path::Path;

use ipnet::IpNet;
use model::{
    AddressState, Change, CreatedLink, DefaultRoute, DnsServer, FdbEntry, Firewall, IngressTarget, Kernel, KernelError,
    KernelFeature, Link, LinkInOtherNetns, LinkKind, LinkName, LinkNetwork, LinkSpec, LockMode, LockableKernel, Mac,
    Neighbour, Netns, PolicyRule, PortVlan, Qdiscs, Route, RouteLookup, RoutingRule, SearchResult, SourceRule,
    StateFiles,
};
use netfilter::HostFirewall;
use nix::libc;
use system::file::file_names;
use system::lock::lock_host;

use crate::link::netns_id;
use crate::netns::{Sandbox, SandboxError, netns_paths_of_processes};
use crate::sockets::Sockets;
use crate::state_files::HostStateFiles;
use crate::{address, change, kernel_feature, link, named_netns, neighbour, route, rule, sysctl, tc};

/// Access to the running kernel.
pub struct Linux {
    pub(crate) sockets: Sockets,
    firewall: HostFirewall,
    state_files: HostStateFiles,
    dns_server: Option<Box<dyn DnsServer + Send + Sync>>,
    /// The open file `/run/cnm.lock` while the host lock is held, otherwise `None`.
    lock: Option<File>,
}

/// Returns the host's firewall, which can look up the host's addresses, links and routing rules.
pub fn host_firewall() -> HostFirewall {
    HostFirewall::new(route::is_own_address)
        .with_links(link::list_all)
        .with_routing_rules(|| rule::list(&mut Sockets::open(None)?))
}

impl Linux {
    /// Opens the netlink connection to the kernel for one call of a plugin. The calling thread must be in the host's
    /// network namespace.
    pub fn open(sandbox: Option<Sandbox>) -> Result<Self, KernelError> {
        let sockets = Sockets::open(sandbox)?;
        Ok(Self { sockets, firewall: host_firewall(), state_files: HostStateFiles, dns_server: None, lock: None })
    }

    /// Like [`Kernel::firewall`], with the methods that only the host's firewall has.
    pub const fn host_firewall(&mut self) -> &mut HostFirewall {
        &mut self.firewall
    }

    /// Like [`Kernel::routes`], but includes the unicast routes of the table `local`.
    pub fn routes_with_local_table(&mut self, netns: Netns, link: u32) -> Result<Vec<Route>, KernelError> {
        route::list_with_local_table(&mut self.sockets, netns, link)
    }

    /// Returns the sandbox's rules for only some ports of an address, which [`Kernel::source_rules`] omits.
    pub fn port_rules(&mut self) -> Result<Vec<SourceRule>, KernelError> {
        let mut rules = rule::list_for_sources(&mut self.sockets)?;
        rules.retain(|rule| rule.ports.is_some());
        Ok(rules)
    }

    /// Returns the permanent addresses in the network namespace with this id (nsid), each with the index of its link.
    pub fn addresses_in_other_netns(&mut self, netns_id: i32) -> Result<Vec<(u32, IpAddr)>, KernelError> {
        address::list_in_other_netns(&mut self.sockets, netns_id)
    }

    /// Whether the host's neighbour table has a MAC address for `ip` on the link with this index.
    pub fn has_neighbour(&mut self, link: u32, ip: IpAddr) -> Result<bool, KernelError> {
        neighbour::exists(&mut self.sockets, link, ip)
    }

    /// Runs `work` in the sandbox's network namespace.
    pub fn run_in_sandbox<T>(&mut self, work: impl FnOnce() -> T) -> Result<T, KernelError> {
        self.sockets.run_in(Netns::Sandbox, work)
    }

    /// Calls `read` with the network namespace at `path` as the sandbox. Returns `None` if the namespace is gone, is
    /// the host's, or may not be entered by this user.
    ///
    /// # Errors
    /// If a [temporary error](KernelError::is_temporary) hides what is in the namespace.
    pub fn read_netns<T>(
        path: &str,
        read: impl FnOnce(&mut Self) -> Result<T, KernelError>,
    ) -> Result<Option<T>, KernelError> {
        let content = match Sandbox::open(path) {
            Ok(sandbox) => Self::open(Some(sandbox)).and_then(|mut kernel| read(&mut kernel)),
            Err(SandboxError::Unreadable(error)) => Err(KernelError::io(format!("open {path}"), &error)),
            Err(_) => return Ok(None),
        };
        match content {
            Err(error) if !error.is_temporary() => Ok(None),
            content => content.map(Some),
        }
    }

    /// Sets the container DNS server that [`Kernel::dns_server`] returns.
    #[must_use]
    pub fn with_dns_server(mut self, server: impl DnsServer + Send + Sync + 'static) -> Self {
        self.dns_server = Some(Box::new(server));
        self
    }

    /// Assigns a netns ID on the host to the sandbox's namespace, if it has no ID yet.
    ///
    /// # Errors
    /// If there is no sandbox.
    pub fn assign_sandbox_id(&mut self) -> Result<(), KernelError> {
        let sandbox = self.sockets.sandbox_fd()?;
        netns_id::ensure(&mut self.sockets, sandbox, "set the container's netns ID")
    }
}

impl fmt::Debug for Linux {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Linux").field("sockets", &self.sockets).field("lock", &self.lock).finish_non_exhaustive()
    }
}

impl Kernel for Linux {
    fn has_sandbox(&self) -> bool {
        self.sockets.has_sandbox()
    }

    fn sandbox_id(&mut self) -> Result<Option<i32>, KernelError> {
        let sandbox = self.sockets.sandbox_fd()?;
        netns_id::get(&mut self.sockets, sandbox, "look up the container's netns ID")
    }

    fn is_netns_alive(&mut self, id: i32) -> Result<bool, KernelError> {
        link::netns_id::is_alive(&mut self.sockets, id)
    }

    fn random_mac(&mut self) -> Mac {
        let mut bytes = [0u8; 6];
        // SAFETY: the pointer and the length describe `bytes`, which outlives the call; getrandom(2) writes nothing
        // else.
        let length = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
        if length != 6 {
            // A seccomp filter may forbid getrandom(2). Fall back to the process id and the clock: a MAC address has to
            // be unique, but not unpredictable.
            let clock = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
            let mixed = u64::from(clock.subsec_nanos()) ^ (u64::from(std::process::id()) << 24);
            bytes.copy_from_slice(&mixed.to_le_bytes()[..6]);
        }
        Mac::local(bytes)
    }

    fn create(&mut self, spec: &LinkSpec) -> Result<CreatedLink, KernelError> {
        link::create(&mut self.sockets, spec)
    }

    fn move_link(&mut self, from: Netns, index: u32, name: &str) -> Result<(), KernelError> {
        link::move_link(&mut self.sockets, from, index, name)
    }

    fn apply(&mut self, netns: Netns, changes: &[Change]) -> Vec<Result<(), KernelError>> {
        change::apply(&mut self.sockets, netns, changes)
    }

    fn link(&mut self, netns: Netns, name: &LinkName) -> Result<Option<Link>, KernelError> {
        link::get(&mut self.sockets, netns, name)
    }

    fn links(&mut self, netns: Netns, master: u32) -> Result<Vec<Link>, KernelError> {
        link::list(&mut self.sockets, netns, master)
    }

    fn select_links(&mut self, is_selected: &dyn Fn(&Link) -> bool) -> Result<Vec<Link>, KernelError> {
        link::select(&mut self.sockets, is_selected)
    }

    fn find_link_of_group(&mut self, master: u32, group: u32) -> Result<Option<Link>, KernelError> {
        link::find_in_group(&mut self.sockets, master, group)
    }

    fn find_in_other_netns(
        &mut self,
        kind: Option<&str>,
        wanted: &mut dyn FnMut(&LinkInOtherNetns) -> bool,
    ) -> Result<SearchResult, KernelError> {
        link::find_in_other_netns(&mut self.sockets, kind, wanted)
    }

    fn find_links_by_address(&mut self, addresses: &[IpAddr]) -> Result<Vec<(IpAddr, Link)>, KernelError> {
        let names = file_names(Path::new(named_netns::DIRECTORY))
            .map_err(|error| KernelError::io(format!("list {}", named_netns::DIRECTORY), &error))?;
        let mut paths = netns_paths_of_processes()?;
        paths.extend(names.iter().map(|name| format!("{}/{name}", named_netns::DIRECTORY)));

        let mut links = Vec::new();
        for path in paths {
            Self::read_netns(&path, |kernel| {
                for (index, address) in kernel.all_addresses(Netns::Sandbox)? {
                    if addresses.contains(&address.addr())
                        && let Some(link) = kernel.link(Netns::Sandbox, &LinkName::Index(index))?
                        && (link.kind != LinkKind::Veth || kernel.sandbox_id()?.is_some())
                    {
                        links.push((address.addr(), link));
                    }
                }
                Ok(())
            })?;
        }
        Ok(links)
    }

    fn default_routes(&mut self, netns: Netns) -> Result<Vec<DefaultRoute>, KernelError> {
        route::list_default(&mut self.sockets, netns)
    }

    fn rules(&mut self) -> Result<Vec<RoutingRule>, KernelError> {
        rule::list(&mut self.sockets)
    }

    fn source_rules(&mut self) -> Result<Vec<SourceRule>, KernelError> {
        let mut rules = rule::list_for_sources(&mut self.sockets)?;
        rules.retain(|rule| rule.ports.is_none());
        Ok(rules)
    }

    fn policy_rules(&mut self, netns: Netns) -> Result<Vec<PolicyRule>, KernelError> {
        rule::list_policies(&mut self.sockets, netns)
    }

    fn link_network(&mut self, link: u32) -> Result<LinkNetwork, KernelError> {
        let addresses = address::list_configured(&mut self.sockets, link)?;
        Ok(LinkNetwork { addresses, routes: route::list_configured(&mut self.sockets, link)? })
    }

    fn addresses(&mut self, netns: Netns, link: u32) -> Result<Vec<IpNet>, KernelError> {
        address::list(&mut self.sockets, netns, link)
    }

    fn all_addresses(&mut self, netns: Netns) -> Result<Vec<(u32, IpNet)>, KernelError> {
        address::list_all(&mut self.sockets, netns)
    }

    fn routes(&mut self, netns: Netns, link: u32) -> Result<Vec<Route>, KernelError> {
        route::list(&mut self.sockets, netns, link)
    }

    fn fdb(&mut self, netns: Netns, link: u32) -> Result<Vec<FdbEntry>, KernelError> {
        neighbour::list_fdb(&mut self.sockets, netns, link)
    }

    fn neighbours(&mut self, netns: Netns, link: u32) -> Result<Vec<Neighbour>, KernelError> {
        neighbour::list(&mut self.sockets, netns, link)
    }

    fn vlans(&mut self, netns: Netns, link: u32) -> Result<Vec<PortVlan>, KernelError> {
        link::bridge_port::list_vlans(&mut self.sockets, netns, link)
    }

    fn route_to(&mut self, netns: Netns, to: IpAddr) -> Result<Option<RouteLookup>, KernelError> {
        route::lookup(&mut self.sockets, netns, to)
    }

    fn wait_up(&mut self, name: &LinkName) -> Result<Link, KernelError> {
        link::wait_up(&mut self.sockets, name)
    }

    fn wait_for_address(&mut self, netns: Netns, link: u32, ip: Ipv6Addr) -> Result<AddressState, KernelError> {
        address::wait_for(&mut self.sockets, netns, link, ip)
    }

    fn qdiscs(&mut self, link: u32) -> Result<Qdiscs, KernelError> {
        tc::qdiscs(&mut self.sockets, link)
    }

    fn has_feature(&mut self, feature: KernelFeature) -> Result<bool, KernelError> {
        kernel_feature::is_available(&mut self.sockets, feature)
    }

    fn sysctl(&mut self, netns: Netns, key: &str) -> Result<Option<String>, KernelError> {
        sysctl::read(&mut self.sockets, netns, key)
    }

    fn set_sysctl(&mut self, netns: Netns, key: &str, value: &str) -> Result<(), KernelError> {
        sysctl::write(&mut self.sockets, netns, key, value)
    }

    fn set_ingress_target(&mut self, target: &IngressTarget) -> Result<(), KernelError> {
        self.sockets.run_in(Netns::Sandbox, || netfilter::ingress_target::set(target))?
    }

    fn has_ingress_target(&mut self, target: &IngressTarget) -> Result<bool, KernelError> {
        self.sockets.run_in(Netns::Sandbox, || netfilter::ingress_target::exists(target))?
    }

    fn state_files(&mut self) -> &mut dyn StateFiles {
        &mut self.state_files
    }

    fn firewall(&mut self) -> &mut dyn Firewall {
        &mut self.firewall
    }

    fn dns_server(&mut self) -> Result<&mut dyn DnsServer, KernelError> {
        let advice = "only CNI plugins can use container DNS; this is a bug in cnm, please report it";
        let server = self.dns_server.as_deref_mut().ok_or_else(|| KernelError::other("use the DNS server", advice))?;
        // Pass the cookie (`SO_NETNS_COOKIE`) of the container's network namespace to the DNS server. The server needs
        // this unique id because a new namespace can get the inode number of a deleted one. The cookie is read from a
        // socket in the namespace, so it is `None` if this call has no container.
        let socket = self.sockets.socket(Netns::Sandbox).ok();
        server.set_netns_cookie(socket.and_then(|socket| crate::netns_cookie(socket.socket().as_fd())));
        Ok(server)
    }
}

impl LockableKernel for Linux {
    fn acquire_host_lock(&mut self, mode: LockMode) -> Result<(), KernelError> {
        self.lock = Some(lock_host(mode)?);
        Ok(())
    }

    fn release_host_lock(&mut self) {
        self.lock = None;
    }
}
