//! Performs the first steps of a plugin call: opens the sandbox and the netlink connection to the kernel, and parses
//! the configuration. While it parses, a plugin can query the host and `overlay-agent`.
//!
//! This module also derives from the request how thorough CHECK, STATUS and REPAIR must be.

use std::cell::RefCell;
use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use cni_protocol::{Code, Error, Request};
use lifecycle::{Failures, Problems, Scope};
use linux::{Linux, Sandbox, SandboxError};
use model::errno::is_temporary;
use model::{Context, Isolation, Kernel, OVERLAY_AGENT_SOCKET};
use resolver_client::HostDns;
use system::socket::{self, Framing};

use crate::delegate::refuse_to_be_ipam;
use crate::protections;

/// Opens the netlink connection to the kernel (`Linux`), and parses the configuration with `parse`.
///
/// # Errors
/// If either step fails, if another plugin has called this one as its IPAM plugin, or if a new container would lack
/// one of its network's protections.
pub(crate) fn open<T>(
    plugin_type: &str,
    request: &Request,
    sandbox: Option<Sandbox>,
    parse: impl FnOnce(&Context<'_>) -> Result<T, Error>,
) -> Result<(Linux, T), Error> {
    refuse_to_be_ipam(plugin_type)?;
    protections::check(plugin_type, request)?;
    // cnm's DNS server needs the sandbox's path, because it listens inside the sandbox.
    let dns_server = HostDns::new(sandbox.as_ref().map(Sandbox::path), request.is_host_only());
    let mut linux = Linux::open(sandbox)?.with_dns_server(dns_server);
    let shared = RefCell::new(&mut linux);
    let preferred_backend = || shared.borrow_mut().firewall().preferred();
    let can_use = |backend| shared.borrow_mut().firewall().usable(backend).is_ok();
    let parsed = parse(&Context {
        preferred_backend: &preferred_backend,
        can_use: &can_use,
        host: &shared,
        overlay_agent: &ask_overlay_agent,
        read_file: &|path| std::fs::read_to_string(path),
    })?;
    Ok((linux, parsed))
}

/// Timeout for a response from `overlay-agent`. The agent closes connections after the same time.
const OVERLAY_AGENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a line of JSON to `overlay-agent` on this host, and returns its response.
///
/// # Errors
/// If the agent does not run, or does not answer within five seconds.
pub fn ask_overlay_agent(request: &str) -> io::Result<String> {
    let stream = UnixStream::connect(OVERLAY_AGENT_SOCKET)?;
    match socket::ask(&stream, request, Framing::Line, OVERLAY_AGENT_TIMEOUT) {
        Ok(response) if response.is_empty() => Err(io::ErrorKind::UnexpectedEof.into()),
        outcome => outcome,
    }
}

/// Checks whether this host or its default gateway has `address`, in which case a container on the host's LAN must not
/// get it. Returns "the host" or "the host's router" for use in an error message, or `None` if neither has the address.
pub fn find_lan_user(address: IpAddr) -> Result<Option<&'static str>, Error> {
    Ok(linux::find_lan_user(address)?)
}

/// Opens the container's network namespace for ADD and CHECK. Returns `None` if the plugin attaches containers to the
/// host's network namespace.
///
/// # Errors
/// `Code::InvalidNetns` in these cases:
/// - `CNI_NETNS` cannot be opened as a network namespace.
/// - It is the host's namespace, but the plugin needs a separate one (`Isolation::Private`).
/// - It is a separate namespace, but the plugin needs the host's (`Isolation::Host`).
pub(crate) fn open_sandbox(
    request: &Request,
    isolation: Isolation,
    plugin_type: &str,
) -> Result<Option<Sandbox>, Error> {
    let path = request.netns.as_deref().unwrap_or_default();
    match (isolation, open_netns(request, path)) {
        (Isolation::Private, Ok(sandbox)) => Ok(Some(sandbox)),
        (Isolation::Private, Err(SandboxError::HostNetns)) => Err(same_netns_error()),
        (Isolation::Host, Err(SandboxError::HostNetns)) => Ok(None),
        (Isolation::Host, Ok(_)) => Err(Error::new(
            Code::InvalidNetns,
            format!(
                "networks of type {plugin_type} use the host's network namespace, but {path} is a different namespace"
            ),
        )
        .with_details("start the container in the host's network namespace, or give the container a bridge network")),
        (_, Err(error)) => Err(Error::new(Code::InvalidNetns, format!("failed to open netns {path:?}: {error}"))
            .with_details("CNI_NETNS must name a network namespace: /run/netns/… or /proc/<pid>/ns/net")),
    }
}

/// Opens the network namespace at `path`. It may be the host's namespace only with `CNI_NETNS_OVERRIDE`.
fn open_netns(request: &Request, path: &str) -> Result<Sandbox, SandboxError> {
    if request.netns_override { Sandbox::open_allowing_host(path) } else { Sandbox::open(path) }
}

/// Opens the sandbox for DEL. Returns `None` if it cannot be opened, which usually means that the namespace and its
/// links are already deleted.
///
/// If `CNI_NETNS` is the host's network namespace and the plugin needs a separate one, DEL must not delete links there.
/// It cleans up without a sandbox, and then fails with the error that this function adds to `failures`.
///
/// # Errors
/// If opening fails temporarily. A DEL without the sandbox would release the addresses of an interface that it has not
/// found, and would discard the settings that it must restore there.
pub(crate) fn open_sandbox_for_del(
    request: &Request,
    isolation: Isolation,
    failures: &mut Failures,
) -> Result<Option<Sandbox>, Error> {
    let Some(path) = request.netns.as_deref() else { return Ok(None) };
    match open_netns(request, path) {
        Ok(sandbox) => Ok(Some(sandbox)),
        Err(SandboxError::Unreadable(error)) if is_temporary(&error) => {
            Err(Error::new(Code::TryAgain, format!("failed to open netns {path:?}: {error}"))
                .with_details("the container is still connected; try again"))
        }
        Err(SandboxError::HostNetns) if isolation == Isolation::Private => {
            failures.add(Err(same_netns_error()));
            Ok(None)
        }
        Err(
            SandboxError::HostNetns | SandboxError::Missing | SandboxError::NotANetns | SandboxError::Unreadable(_),
        ) => Ok(None),
    }
}

/// Builds the error for a `CNI_NETNS` that is the host's namespace. Its code and message match the reference plugins.
fn same_netns_error() -> Error {
    Error::new(Code::InvalidNetns, "plugin's netns and netns from CNI_NETNS should not be the same").with_details(
        "this is the host's network namespace; give the container its own namespace, or use a network of type host",
    )
}

/// Returns which kernel objects a plugin examines in CHECK and in REPAIR.
///
/// Normally, a plugin examines all objects. Two callers get less:
///
/// - For `cnm repair --watch`, it examines only the objects on the host.
/// - For Nomad, it examines only the container's interface, addresses and published ports. Nomad passes the current
///   configuration even if that has changed since ADD. A full CHECK would then fail, and Nomad would kill the
///   container.
pub(crate) fn scope(request: &Request) -> Scope {
    if request.is_host_only() {
        Scope::Host
    } else if request.args.contains("NOMAD_ALLOC_ID=") && !request.asks_for_all_problems() {
        Scope::Essentials
    } else {
        Scope::All
    }
}

/// Returns which problems STATUS reports. `cnm` requests all problems; runtimes get only the problems that would make
/// every ADD fail.
pub(crate) fn problems(request: &Request) -> Problems {
    if request.asks_for_all_problems() { Problems::All } else { Problems::OfAdd }
}

/// Converts an error for STATUS: the code `Internal` becomes `NotAvailable`, which tells the runtime that ADD would
/// fail. Other errors stay as they are.
pub(crate) fn internal_to_not_available(error: Error) -> Error {
    match error.code {
        Code::Internal => Error { code: Code::NotAvailable, ..error },
        _ => error,
    }
}
