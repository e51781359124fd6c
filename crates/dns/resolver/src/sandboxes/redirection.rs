//! Opens the resolver's sockets in a sandbox, and redirects the sandbox's DNS queries to them.
//!
//! The resolver normally does not bind port 53, so that the container can run its own DNS server on that port. Instead,
//! nftables rules in the sandbox redirect the queries to another port, for example from 127.0.0.11:53 to
//! 127.0.0.11:253. They also redirect queries that are sent to a gateway.
//!
//! There are two methods:
//! - Stateless rules are preferred. They rewrite the destination of each query, and the source of each response. A
//!   response must seem to come from the address that the client has queried. So each redirected address gets a socket
//!   with its own port, and the response's source port tells the rules which address to restore.
//! - NAT is the fallback. It needs conntrack, which slows all connections of the sandbox.
//!
//! A *foreign resolver* is another DNS server that already uses 127.0.0.11 in the sandbox, such as Docker's. In such a
//! sandbox, cnm's resolver is reached at the alternative address 169.254.53.53. If the runtime asks for it, the rules
//! also *intercept* the queries for the foreign resolver.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;

use dns_tables::{DnsMethod, DnsRedirection, DnsTargets};
use linux::{Linux, Sandbox};
use model::errno::is_temporary;
use model::{Change, Kernel, KernelError, LinkName, Netns, Route};
use nix::libc::{EEXIST, RT_SCOPE_HOST};

use resolver_client::{ALTERNATIVE_ADDRESS, RESOLVER_ADDRESS};

use super::Failure;
use crate::inherited_sockets::InheritedSockets;
use crate::listener::{INTERCEPTION_PORT, REDIRECTED_PORT, Sockets};
use crate::podman::PodmanNetworks;
use crate::upstream::DNS_PORT;

/// The ports on which the resolver listens inside a container, instead of port 53. It uses the highest port first, and
/// the lower ports if it needs more sockets. IANA has reserved these ports, so no other program uses them.
const LISTEN_PORTS: RangeInclusive<u16> = 249..=REDIRECTED_PORT;
/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;

/// Describes which destination addresses of DNS queries are redirected to the resolver in one sandbox.
#[derive(Debug, Clone)]
pub(crate) struct Redirection {
    /// Whether another DNS server, such as Docker's, uses 127.0.0.11 in the sandbox.
    pub(crate) has_foreign_resolver: bool,
    /// Whether the queries for the foreign resolver are redirected, too.
    pub(crate) intercepts: bool,
    /// The host's addresses in the networks of the sandbox, or the addresses that take their place.
    pub(crate) gateways: BTreeSet<IpAddr>,
    /// The networks of podman's own driver, whose gateways are redirected, too.
    pub(crate) podman_networks: PodmanNetworks,
}

/// The addresses of the sockets that are already open in a sandbox.
pub(crate) type OpenSockets = BTreeSet<SocketAddr>;

/// The result of [`Redirection::install`]: the resolver's sockets in a sandbox, and whether queries are redirected to
/// them.
pub(crate) struct Installed {
    /// The addresses of all sockets that the resolver needs in the sandbox, including those that were already open.
    ///
    /// Empty if the resolver cannot serve the sandbox. That happens when the kernel cannot redirect queries while
    /// another DNS server occupies 127.0.0.11.
    pub(crate) needed_addresses: BTreeSet<SocketAddr>,
    /// The newly opened sockets, by address.
    pub(crate) new_sockets: BTreeMap<SocketAddr, Sockets>,
    /// How nftables rules redirect DNS queries from port 53 to the resolver's sockets. `None` if they do not.
    pub(crate) method: Option<DnsMethod>,
}

impl Redirection {
    /// Returns the address at which the sandbox's processes query this resolver.
    fn resolver(&self) -> IpAddr {
        if self.has_foreign_resolver { ALTERNATIVE_ADDRESS } else { RESOLVER_ADDRESS }.into()
    }

    fn intercepted(&self) -> Option<IpAddr> {
        self.intercepts.then_some(RESOLVER_ADDRESS.into())
    }

    /// Opens the rules of the calling thread's network namespace.
    fn open_rules(&self) -> Result<DnsRedirection, KernelError> {
        let mut rules = DnsRedirection::open()?;
        rules.intercepted = self.intercepted();
        rules.outside_servers = self.podman_networks.servers().collect();
        Ok(rules)
    }

    /// Maps each address that the sandbox may query (the resolver's address and the gateways) to the address of the
    /// socket that receives these queries. Returns `None` if `method` needs more ports than [`LISTEN_PORTS`] has.
    fn targets(&self, method: DnsMethod) -> Option<DnsTargets> {
        let mut v4_ports = LISTEN_PORTS.rev();
        let mut v6_ports = LISTEN_PORTS.rev();
        let mut gateways = self.gateways.clone();
        gateways.extend(self.podman_networks.servers());
        gateways.remove(&self.resolver());
        let target = |address: IpAddr| {
            let port = match method {
                DnsMethod::Stateless if address.is_ipv6() => v6_ports.next()?,
                DnsMethod::Stateless => v4_ports.next()?,
                DnsMethod::Nat => REDIRECTED_PORT,
            };
            let ip = if address.is_ipv6() { IpAddr::from(Ipv6Addr::LOCALHOST) } else { RESOLVER_ADDRESS.into() };
            Some((address, SocketAddr::new(ip, port)))
        };
        let mut targets: DnsTargets =
            std::iter::once(self.resolver()).chain(gateways).map(target).collect::<Option<_>>()?;
        targets.extend(self.intercepted().map(|server| (server, SocketAddr::new(server, INTERCEPTION_PORT))));
        Some(targets)
    }

    /// Opens the resolver's sockets in the sandbox at `path`, and installs the rules that redirect DNS queries to them.
    /// If another DNS server occupies 127.0.0.11, also adds a route to [`ALTERNATIVE_ADDRESS`].
    ///
    /// Existing sockets are reused:
    ///
    /// - If the resolver already serves the sandbox, pass the current redirection and the addresses of the open sockets
    ///   as `previous`.
    /// - After an upgrade, sockets are taken from `inherited`, which holds the sockets of the old resolver process.
    pub(crate) fn install(
        &self,
        path: &str,
        previous: Option<(&Self, &OpenSockets)>,
        inherited: &mut InheritedSockets,
    ) -> Result<Installed, Failure> {
        if self.has_foreign_resolver {
            add_route(path)?;
        }
        let sandbox = open_sandbox(path)?;
        let no_sockets = OpenSockets::new();
        let existing_sockets = previous.map_or(&no_sockets, |(_, existing_sockets)| existing_sockets);
        // Use NAT in a user namespace: there, the kernel refuses nftables rules that rewrite packet headers directly.
        let preferred = if sandbox.is_in_user_namespace() { DnsMethod::Nat } else { DnsMethod::Stateless };
        let mut install = || sandbox.run(|| self.install_in_current_netns(existing_sockets, preferred, inherited));

        let mut installed = install()?;
        if installed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable) {
            // Binding 127.0.0.11 has failed because `lo` is down, as it is after `ip netns add`. Bring it up and retry.
            apply(path, &[bring_up_loopback()])??;
            installed = install()?;
        }
        let installed = installed.map_err(|error| format!("cannot listen on {RESOLVER_ADDRESS} in {path}: {error}"))?;

        // Delete the route to the alternative address if no rule redirects queries for that address. There are two such
        // cases:
        // - The route was added above, but the rules could not be installed.
        // - The route is left from the `previous` redirection, and the new redirection uses 127.0.0.11.
        let had_route =
            self.has_foreign_resolver || previous.is_some_and(|(previous, _)| previous.has_foreign_resolver);
        let needs_route = self.has_foreign_resolver && installed.method.is_some();
        if had_route && !needs_route {
            delete_route(path)?;
        }
        Ok(installed)
    }

    /// Opens the resolver's sockets in the calling thread's network namespace, and installs the rules that redirect DNS
    /// queries to them.
    ///
    /// If the `preferred` kind of rules cannot be installed, falls back to NAT rules. If NAT fails too, the resolver
    /// listens on port 53 itself, where possible.
    fn install_in_current_netns(
        &self,
        existing_sockets: &OpenSockets,
        preferred: DnsMethod,
        inherited: &mut InheritedSockets,
    ) -> io::Result<Installed> {
        let mut new_sockets = BTreeMap::new();
        let mut bind = |address: SocketAddr| -> io::Result<()> {
            if !existing_sockets.contains(&address) && !new_sockets.contains_key(&address) {
                new_sockets.insert(address, Sockets::bind(address, inherited)?);
            }
            Ok(())
        };
        // Both kinds of rules, stateless and NAT, send queries to this socket.
        let main_address = SocketAddr::from((RESOLVER_ADDRESS, REDIRECTED_PORT));
        bind(main_address)?;

        let redirected = self.open_rules().and_then(|mut rules| {
            let previous_method = rules.method();
            // Do not switch a sandbox from NAT to stateless rules: conntrack already has NAT entries for its queries.
            let method = if previous_method == Some(DnsMethod::Nat) { DnsMethod::Nat } else { preferred };
            let targets = self.set_rules(&mut rules, method, &mut bind);
            let rules_method = rules.method();
            // If the sandbox already had rules, `set_rules` may have deleted them to install new ones.
            if previous_method.is_some() {
                close_in_background(rules);
            }
            Ok((rules_method, targets?))
        });

        let needed_addresses = match &redirected {
            Ok((_, targets)) => targets.values().copied().collect(),
            // Do not fall back to port 53 if another attempt may succeed. That includes a sandbox in which the rules
            // have worked before, as the open socket at `main_address` shows.
            Err(error) if existing_sockets.contains(&main_address) || error.is_temporary() => {
                return Err(io::Error::other(error.to_string()));
            }
            Err(_) if self.has_foreign_resolver => BTreeSet::new(),
            // The kernel lacks the features to redirect packets, so listen on port 53 directly. The drawback is that a
            // DNS server in the container cannot bind `0.0.0.0:53`.
            Err(_) => {
                let address = SocketAddr::from((RESOLVER_ADDRESS, DNS_PORT));
                bind(address)?;
                BTreeSet::from([address])
            }
        };
        // Close the sockets that were opened for a kind of rules that could not be installed.
        new_sockets.retain(|address, _| needed_addresses.contains(address));
        Ok(Installed { needed_addresses, new_sockets, method: redirected.ok().and_then(|(method, _)| method) })
    }

    /// Opens the resolver's sockets with `bind`, and installs the rules that redirect DNS queries to them.
    fn set_rules(
        &self,
        rules: &mut DnsRedirection,
        method: DnsMethod,
        bind: &mut impl FnMut(SocketAddr) -> io::Result<()>,
    ) -> Result<DnsTargets, KernelError> {
        let bind_error = |error: io::Error| KernelError::io("open a DNS socket", &error);
        if method == DnsMethod::Stateless
            && let Some(targets) = self.targets(DnsMethod::Stateless)
        {
            let bound = targets.values().try_for_each(|socket| bind(*socket)).map_err(bind_error);
            match bound.and_then(|()| rules.set(DnsMethod::Stateless, &targets)) {
                Ok(()) => return Ok(targets),
                Err(error) if error.is_temporary() => return Err(error),
                Err(_) => {}
            }
        }

        let targets = self.targets(DnsMethod::Nat).unwrap_or_default();
        for socket in targets.values() {
            // Ignore lasting errors: `::1` cannot be bound in a sandbox without IPv6, which sends no IPv6 queries.
            if let Err(error) = bind(*socket)
                && is_temporary(&error)
            {
                return Err(bind_error(error));
            }
        }
        rules.set(DnsMethod::Nat, &targets)?;
        Ok(targets)
    }

    /// Deletes the DNS redirection rules from the sandbox at `path`. Also deletes the route to the resolver's
    /// alternative address, if the sandbox uses that address.
    pub(crate) fn remove(&self, path: &str) -> Result<(), Failure> {
        let mut rules = in_sandbox(path, DnsRedirection::open)??;
        if rules.method().is_some() {
            rules.delete()?;
            close_in_background(rules);
        }
        if self.has_foreign_resolver { delete_route(path) } else { Ok(()) }
    }

    /// Whether the sandbox at `path` still has its DNS redirection rules. If the sandbox uses the resolver's
    /// alternative address, also checks that it has a route to that address.
    pub(crate) fn exists(&self, path: &str) -> Result<bool, Failure> {
        // connect(2) on a UDP socket checks that some route exists, without sending a packet.
        let has_route = || {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
                .and_then(|socket| socket.connect((ALTERNATIVE_ADDRESS, DNS_PORT)))
                .is_ok()
        };
        in_sandbox(path, || {
            let mut rules = self.open_rules()?;
            let Some(method) = rules.method() else { return Ok(false) };
            let Some(targets) = self.targets(method) else { return Ok(false) };
            Ok(rules.is_intact(method, &targets)? && (!self.has_foreign_resolver || has_route()))
        })?
    }
}

/// Runs `work` in the network namespace of a sandbox.
pub(crate) fn in_sandbox<T>(path: &str, work: impl FnOnce() -> T) -> Result<T, Failure> {
    Ok(open_sandbox(path)?.run(work)?)
}

fn open_sandbox(path: &str) -> Result<Sandbox, Failure> {
    Sandbox::open(path).map_err(|error| format!("cannot open {path}: {error}").into())
}

/// Closes the netfilter socket in another thread. After rules were deleted, close(2) blocks for 10 to 20 ms, which
/// would delay all queries.
fn close_in_background(rules: DnsRedirection) {
    // If no thread can be started, the socket is closed here.
    let _ = std::thread::Builder::new().spawn(move || drop(rules));
}

/// Returns the route to [`ALTERNATIVE_ADDRESS`] through `lo`. A container in an internal network has no default route,
/// so without this route its queries would fail before they reach the redirection rules.
fn route() -> Route {
    Route { link: LOOPBACK, scope: Some(RT_SCOPE_HOST), ..Route::new(IpAddr::V4(ALTERNATIVE_ADDRESS).into(), None) }
}

fn add_route(path: &str) -> Result<(), Failure> {
    match apply(path, &[bring_up_loopback(), Change::AddRoute(route())])? {
        Err(error) if error.errno != EEXIST => Err(error.into()),
        _ => Ok(()),
    }
}

fn delete_route(path: &str) -> Result<(), Failure> {
    // Ignore the kernel's error: the container may have deleted the route.
    apply(path, &[Change::DeleteRoute(route())]).map(drop)
}

const fn bring_up_loopback() -> Change {
    Change::Up(LinkName::Index(LOOPBACK), true)
}

/// Applies changes to the links and routes of the sandbox at `path`.
///
/// The outer `Result` is an error if the sandbox cannot be opened. The inner `Result` is an error if the kernel refuses
/// a change; only the first refusal is returned.
fn apply(path: &str, changes: &[Change]) -> Result<Result<(), KernelError>, Failure> {
    let mut kernel = Linux::open(Some(open_sandbox(path)?))?;
    Ok(kernel.apply(Netns::Sandbox, changes).into_iter().collect())
}

/// Whether another DNS server, such as Docker's, listens on 127.0.0.11 in the calling thread's network namespace.
///
/// Looks for an unconnected UDP socket on 127.0.0.11, and ignores the ports of cnm's own resolver (`LISTEN_PORTS`).
/// Such a socket is assumed to belong to another DNS server, except in these cases:
///
/// - `inherited` has a socket on 127.0.0.11:53. This is the resolver's own socket from before an upgrade.
/// - cnm's rules already redirect the queries for 127.0.0.11. cnm's resolver then serves that address, so the socket is
///   assumed to belong to a DNS client.
pub(crate) fn detect_foreign_resolver(inherited: &InheritedSockets) -> Result<bool, KernelError> {
    let is_foreign = |local: SocketAddr| {
        local.ip() == RESOLVER_ADDRESS && !LISTEN_PORTS.contains(&local.port()) && local.port() != INTERCEPTION_PORT
    };
    let has_socket = linux::list_sockets("udp")?.iter().any(|socket| !socket.has_peer() && is_foreign(socket.local));

    if !has_socket || inherited.has_socket_at((RESOLVER_ADDRESS, DNS_PORT).into()) {
        return Ok(false);
    }

    match DnsRedirection::open().and_then(|mut rules| rules.redirects(RESOLVER_ADDRESS.into())) {
        Ok(is_redirected) => Ok(!is_redirected),
        Err(error) if error.is_temporary() => Err(error),
        // A kernel without nf_tables has no rules.
        Err(_) => Ok(true),
    }
}
