//! The addresses at which the resolver answers in a sandbox, and the rules that redirect them to its sockets.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use linux::{Linux, Sandbox};
use model::{Change, Kernel, KernelError, LinkName, Netns, Route};
use netfilter::DnsRedirection;
use nix::libc::{EEXIST, RT_SCOPE_HOST};

use crate::listener::{REDIRECTED_PORT, Sockets};
use crate::upgrade::Inherited;
use crate::upstream::PORT;

/// Where containers ask.
pub(crate) const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Where containers ask if another resolver has [`RESOLVER`]: the value of `docker run --dns` on every host.
const SECOND_RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 53, 53);
/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;

/// The queries that the resolver answers in one sandbox.
#[derive(Debug)]
pub(crate) struct Redirection {
    /// Another DNS server has [`RESOLVER`], like that of Docker.
    pub(crate) is_beside_other_resolver: bool,
    /// The host's addresses in the networks of the sandbox.
    pub(crate) gateways: BTreeSet<IpAddr>,
}

impl Redirection {
    fn addresses(&self) -> BTreeSet<IpAddr> {
        let resolver = if self.is_beside_other_resolver { SECOND_RESOLVER } else { RESOLVER };
        self.gateways.iter().copied().chain([resolver.into()]).collect()
    }

    /// Opens the sockets in the sandbox at `path`. Also returns whether the kernel redirects queries to them.
    pub(crate) fn open_sockets(&self, path: &str, inherited: &mut Inherited) -> Result<(Vec<Sockets>, bool), String> {
        if self.is_beside_other_resolver {
            add_route(path)?;
        }
        let mut opened = in_sandbox(path, || self.bind(inherited))?;
        if opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable) {
            // Container runtimes bring up `lo`, but `ip netns add` does not.
            apply(path, &[bring_up_loopback()])?.map_err(|error| error.to_string())?;
            opened = in_sandbox(path, || self.bind(inherited))?;
        }

        let (sockets, is_redirected) =
            opened.map_err(|error| format!("cannot listen on {RESOLVER} in {path}: {error}"))?;
        if self.is_beside_other_resolver && !is_redirected {
            delete_route(path)?;
        }
        Ok((sockets, is_redirected))
    }

    /// Opens the sockets and installs the rules in the network namespace of this thread.
    fn bind(&self, inherited: &mut Inherited) -> io::Result<(Vec<Sockets>, bool)> {
        let mut sockets = vec![Sockets::bind((RESOLVER, REDIRECTED_PORT).into(), inherited)?];
        // Without IPv6, no query arrives there.
        sockets.extend(Sockets::bind((Ipv6Addr::LOCALHOST, REDIRECTED_PORT).into(), inherited));
        if DnsRedirection::set(&self.addresses(), REDIRECTED_PORT).is_ok() {
            return Ok((sockets, true));
        }

        // Small kernels cannot redirect packets. Then a DNS server in the container cannot use port 53 of all
        // addresses.
        if self.is_beside_other_resolver {
            return Ok((Vec::new(), false));
        }
        Ok((vec![Sockets::bind((RESOLVER, PORT).into(), inherited)?], false))
    }

    /// Installs the rules and the route instead of those of `previous`.
    pub(crate) fn replace(&self, previous: &Self, path: &str) -> Result<(), String> {
        redirect(path, &self.addresses())?;
        match (self.is_beside_other_resolver, previous.is_beside_other_resolver) {
            (true, _) => add_route(path),
            (false, true) => delete_route(path),
            (false, false) => Ok(()),
        }
    }

    /// Deletes the rules and the route.
    pub(crate) fn remove(&self, path: &str) -> Result<(), String> {
        redirect(path, &BTreeSet::new())?;
        if self.is_beside_other_resolver { delete_route(path) } else { Ok(()) }
    }

    /// Whether the queries reach the sockets.
    pub(crate) fn exists(&self, path: &str) -> Result<bool, String> {
        // Any route will do. connect(2) of a UDP socket sends nothing.
        let has_route = || {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
                .and_then(|socket| socket.connect((SECOND_RESOLVER, PORT)))
                .is_ok()
        };
        let exists = in_sandbox(path, || {
            let has_rules = DnsRedirection::exists(&self.addresses());
            has_rules.map(|has_rules| has_rules && (!self.is_beside_other_resolver || has_route()))
        });
        exists?.map_err(|error| error.to_string())
    }
}

/// Runs `work` in the network namespace of a sandbox.
pub(crate) fn in_sandbox<T>(path: &str, work: impl FnOnce() -> T) -> Result<T, String> {
    open(path)?.run(work).map_err(|error| error.to_string())
}

fn open(path: &str) -> Result<Sandbox, String> {
    Sandbox::open(path, false).map_err(|error| format!("cannot open {path}: {error}"))
}

/// Redirects the queries to exactly these addresses in a sandbox.
fn redirect(path: &str, addresses: &BTreeSet<IpAddr>) -> Result<(), String> {
    let changed = in_sandbox(path, || DnsRedirection::set(addresses, REDIRECTED_PORT))?;
    let socket = changed.map_err(|error| error.to_string())?;
    // After rules were deleted, the kernel needs 10 to 20 ms to close the socket. Other containers need not wait for
    // that.
    std::thread::spawn(move || drop(socket));
    Ok(())
}

/// The route to [`SECOND_RESOLVER`]. The kernel needs one before it redirects a packet, and internal networks have no
/// default route.
fn route() -> Route {
    Route { link: LOOPBACK, scope: Some(RT_SCOPE_HOST), ..Route::new(IpAddr::V4(SECOND_RESOLVER).into(), None) }
}

fn add_route(path: &str) -> Result<(), String> {
    match apply(path, &[bring_up_loopback(), Change::AddRoute(route())])? {
        Err(error) if error.errno != EEXIST => Err(error.to_string()),
        _ => Ok(()),
    }
}

fn delete_route(path: &str) -> Result<(), String> {
    // Ignore the kernel's error: the container may have deleted the route.
    apply(path, &[Change::DeleteRoute(route())]).map(drop)
}

const fn bring_up_loopback() -> Change {
    Change::Up(LinkName::Index(LOOPBACK), true)
}

/// Makes changes in a sandbox. The inner result is the kernel's first refusal.
fn apply(path: &str, changes: &[Change]) -> Result<Result<(), KernelError>, String> {
    let mut kernel = Linux::open(Some(open(path)?)).map_err(|error| error.to_string())?;
    Ok(kernel.apply(Netns::Sandbox, changes).into_iter().collect())
}

/// Whether another DNS server listens on 127.0.0.11 in this network namespace, as Docker's does: a socket has this
/// address and no peer. Where queries are redirected to this resolver, such a socket is that of a client.
pub(crate) fn has_other_resolver(inherited: &Inherited) -> bool {
    let address = format!("{:08X}:", u32::from_ne_bytes(RESOLVER.octets()));
    let own = format!("{address}{REDIRECTED_PORT:04X}");
    let sockets = fs::read_to_string("/proc/thread-self/net/udp").unwrap_or_default();
    let has_socket = sockets.lines().any(|line| {
        let mut columns = line.split_whitespace().skip(1);
        columns.next().is_some_and(|local| local.starts_with(&address) && local != own)
            && columns.next() == Some("00000000:0000")
    });

    has_socket
        && !inherited.has_socket_at((RESOLVER, PORT).into())
        && !DnsRedirection::exists(&BTreeSet::from([RESOLVER.into()])).unwrap_or_default()
}
