//! Upgrades from the resolver of 0.1.0, and downgrades to it.
//!
//! When its binary is replaced, a running resolver normally executes the new binary, and passes on its sockets. The
//! resolver of 0.1.0 can neither pass on nor inherit sockets. It also listens directly on port 53 of the gateways,
//! whereas later releases redirect that port.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

use dns_tables::{DnsMethod, GatewayRedirection};
use resolver_client::{Directory, UNKNOWN_REQUEST};
use system::daemon::NewBinary;
use system::file::file_names;
use system::log;
use system::running::{RunningProcess, Signal};
use system::socket::{self, Framing};
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::handler::Handler;
use crate::inherited_sockets::InheritedSockets;
use crate::listener::Sockets;
use crate::sandboxes::redirection::delete_rules;
use crate::upstream::DNS_PORT;

/// How long to wait for the running resolver's response to the request `version`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long this process keeps the sockets on port 53 that it has taken over from a resolver of 0.1.0.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Stops a running resolver of 0.1.0, which does not restart itself after an upgrade. Returns duplicates of its file
/// descriptors, so that this process can take over its sockets.
///
/// # Errors
/// If the old resolver does not exit.
pub(crate) fn replace_0_1_0(directory: &Directory) -> io::Result<Vec<OwnedFd>> {
    let Some(process) = find_0_1_0(directory) else { return Ok(Vec::new()) };
    let numbers = file_names(&process.path("fd")).unwrap_or_default();
    // Copying the old resolver's descriptors needs ptrace permission. Ignore failures: the new resolver binds its own
    // sockets if it cannot take over the old ones.
    let descriptors = numbers.iter().filter_map(|number| process.descriptor(number.parse().ok()?).ok()).collect();
    process.end(Signal::SIGTERM)?;
    Ok(descriptors)
}

/// Returns the running resolver's process if it is from release 0.1.0. That release is recognised by its response to
/// the request `version` on the control socket: unlike later releases, it rejects the request as unknown.
fn find_0_1_0(directory: &Directory) -> Option<RunningProcess> {
    let stream = UnixStream::connect(directory.socket()).ok()?;
    // `&[]` accepts a process with any command line.
    let process = RunningProcess::open(socket::peer(&stream)?, &[]);
    let response = socket::ask(&stream, "version", Framing::Shutdown, RESPONSE_TIMEOUT).ok()?;
    if response.starts_with(UNKNOWN_REQUEST) { process } else { None }
}

/// Closes the sockets on port 53 of `gateway` that this process has taken over from a resolver of 0.1.0. They first
/// stay open for [`DRAIN_TIME`], so that the queries that are queued in them still get a response.
pub(crate) fn drain_port_53(gateway: IpAddr, inherited: &mut InheritedSockets, handler: impl FnOnce() -> Rc<Handler>) {
    let address = (gateway, DNS_PORT).into();
    if inherited.has_socket_at(address) {
        let listener = Sockets::bind(address, inherited).and_then(|sockets| sockets.listen(handler()));
        spawn_local(async move {
            sleep(DRAIN_TIME).await;
            drop(listener);
        });
    }
}

/// Replaces this process with `binary` if that is the resolver of 0.1.0. `sandboxes` has the paths of the containers'
/// network namespaces.
///
/// First deletes two kinds of firewall rules that redirect DNS queries, because 0.1.0 does not know them:
///
/// - On the host, the rules for port 53 of the gateway addresses.
/// - In the containers, the stateless rules, which rewrite each packet's addresses instead of using DNAT.
///
/// No sockets are passed on: 0.1.0 cannot reuse them, and they would occupy the ports that it binds.
pub(crate) fn downgrade_if_0_1_0(binary: &NewBinary, sandboxes: impl Iterator<Item = String>) -> io::Result<()> {
    if !binary.version.starts_with("cnm-resolver 0.1.0:") {
        return Ok(());
    }

    GatewayRedirection::delete().unwrap_or_else(log::warn);
    for path in sandboxes {
        delete_rules(&path, |method| method == DnsMethod::Stateless).unwrap_or_else(log::warn);
    }
    Err(binary.execute(&[]))
}
