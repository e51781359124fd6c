//! Replaces the resolver of 22bfaad, and gives way to it after a downgrade.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

use dns::{Directory, UNKNOWN_REQUEST};
use netfilter::{DnsMethod, GatewayRedirection};
use system::daemon::NewBinary;
use system::file::file_names;
use system::log;
use system::running::{RunningProcess, Signal};
use system::socket::{self, Framing};
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::handler::Handler;
use crate::handover::Inherited;
use crate::listener::Sockets;
use crate::redirection::delete_rules;
use crate::upstream::PORT;

/// How long the running resolver may need for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the sockets at port 53 stay open, for the queries that they have received.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Ends a running resolver of 22bfaad, which does not notice an upgrade. Returns copies of its descriptors.
///
/// # Errors
/// If it does not end.
pub(crate) fn replace_22bfaad(directory: &Directory) -> io::Result<Vec<OwnedFd>> {
    let Some(process) = find_22bfaad(directory) else { return Ok(Vec::new()) };
    let numbers = file_names(&process.path("fd")).unwrap_or_default();
    // Without the right to trace the process, there are no copies, and the sockets are opened again.
    let descriptors = numbers.iter().filter_map(|number| process.descriptor(number.parse().ok()?).ok()).collect();
    process.end(Signal::SIGTERM)?;
    Ok(descriptors)
}

fn find_22bfaad(directory: &Directory) -> Option<RunningProcess> {
    let stream = UnixStream::connect(directory.socket()).ok()?;
    let process = RunningProcess::open(socket::peer(&stream)?, &[]);
    let response = socket::ask(&stream, "version", Framing::Shutdown, RESPONSE_TIMEOUT).ok()?;
    if response.starts_with(UNKNOWN_REQUEST) { process } else { None }
}

/// Answers the queries that wait in the sockets that 22bfaad had at port 53 of a gateway, and then closes these.
pub(crate) fn drain_port_53(gateway: IpAddr, inherited: &mut Inherited, handler: impl FnOnce() -> Rc<Handler>) {
    let address = (gateway, PORT).into();
    if inherited.has_socket_at(address) {
        let listener = Sockets::bind(address, inherited).and_then(|sockets| sockets.listen(handler()));
        spawn_local(async move {
            sleep(DRAIN_TIME).await;
            drop(listener);
        });
    }
}

/// If the binary is that of 22bfaad, executes it, and returns only the error. `sandboxes` has the paths of the network
/// namespaces.
///
/// That resolver listens on port 53 of the gateways, and cannot use stateless rules. It gets no sockets: it does not
/// take them over, and they would have its ports.
pub(crate) fn downgrade_if_22bfaad(binary: &NewBinary, sandboxes: impl Iterator<Item = String>) -> io::Result<()> {
    if !binary.version.starts_with("cnm-resolver 0.1.0:") {
        return Ok(());
    }

    GatewayRedirection::delete().unwrap_or_else(log::warn);
    for path in sandboxes {
        delete_rules(&path, |method| method == DnsMethod::Stateless).unwrap_or_else(log::warn);
    }
    Err(binary.execute(&[]))
}
