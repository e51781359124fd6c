//! The IPAM plugin `dhcp`: containers get their addresses from a DHCP server, like other machines of the LAN.
//!
//! The plugin is short-lived, but leases must be renewed. So a daemon holds the leases, and saves each one in a file.
//! The plugin starts the daemon on demand, and sends it requests through a Unix socket.

#![forbid(unsafe_code)]

mod binding;
mod client;
mod clock;
mod command;
mod conf;
mod daemon;
mod daemon_client;
mod formats;
mod interface;
mod lease;
mod leases;
mod message;
mod protocol;
mod renewal;
mod routes;
mod settings;
mod socket;
mod store;

use std::path::PathBuf;

use cni_protocol::json::{Json, Node};
use cni_protocol::{AddResult, AttachmentId, Code, Error, Ip, Plugin, Request, Version};
use ipnet::IpNet;
use model::interface::addresses_of;

use crate::conf::DhcpConf;
use crate::daemon_client::DaemonClient;
use crate::protocol::{DaemonRequest, LeaseRequest, RepairRequest, ValidAttachment};

pub use command::run as run_daemon;
pub use conf::default_socket;

/// A request without side effects that the DHCP daemons of all releases understand.
pub const PING: &str = r#"{"command":"STATUS"}"#;

/// Whether the daemon at the default socket has saved any lease. True if that is unknown.
#[must_use]
pub fn has_leases() -> bool {
    store::may_have_leases(&default_socket())
}

/// Returns the paths that only cnm's daemon creates beside the default socket.
#[must_use]
pub fn own_files() -> [PathBuf; 3] {
    let socket = default_socket();
    [socket::log_file(&socket), socket::lock_path(&socket), socket::leases_directory(&socket)]
}

/// The IPAM plugin `dhcp`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Dhcp;

fn lease_request(request: &Request, conf: &DhcpConf) -> Result<LeaseRequest, Error> {
    let path = request.netns.as_deref().unwrap_or_default();
    // Make the path absolute, because the daemon has another working directory.
    let netns = std::path::absolute(path).map_err(|error| Error::internal(format!("CNI_NETNS {path:?}: {error}")))?;

    Ok(LeaseRequest {
        attachment: request.attachment(),
        netns: netns.to_string_lossy().into_owned(),
        options: conf.options.clone(),
        priority: conf.priority,
    })
}

/// Returns the IPv4 addresses that the request's `prevResult` lists for the container's interface.
fn previous_addresses(request: &Request) -> Result<Vec<Ip>, Error> {
    let mut ips = addresses_of(&request.prev_result()?.unwrap_or_default(), &request.ifname);
    ips.retain(|ip| ip.address.addr().is_ipv4());
    Ok(ips)
}

/// Fails if the leased address in the daemon's response is not among the addresses in prevResult.
fn compare_address(response: &Json, previous_ips: &[Ip], ifname: &str) -> Result<(), Error> {
    let address = Node::root(response).ip("address")?;
    let address = address.ok_or_else(|| Error::internal("dhcp: the daemon has responded without an address"))?;
    let Some(first) = previous_ips.first() else { return Ok(()) };
    if previous_ips.iter().any(|ip| ip.address.addr() == address) {
        return Ok(());
    }
    let msg =
        format!("dhcp: the server has changed the address of {ifname} from {} to {address}", first.address.addr());
    Err(Error::new(Code::DRIFT, msg)
        .with_details("the runtime still has the old address; run `cnm repair`, or restart the container"))
}

/// Returns an attachment's current address and routes, if the DHCP server has changed them since ADD.
///
/// `socket` is the path of the daemon's socket (`daemonSocketPath` in the IPAM configuration), or `None` for the
/// default. This path determines where the daemon saves its lease files.
///
/// # Errors
/// If reading the lease's file fails. A damaged file is no error, because REPAIR replaces it.
pub fn read_changed_lease(socket: Option<&str>, attachment: &AttachmentId) -> Result<Option<AddResult>, Error> {
    let socket = socket.map_or_else(default_socket, Into::into);
    match store::read(&store::path(&socket, attachment)) {
        Ok(Some(lease)) if lease.has_changed => Ok(Some(lease.binding.result(lease.priority))),
        Err(error) if error.code == Code::TryAgain => Err(error),
        Ok(_) | Err(_) => Ok(None),
    }
}

impl Plugin for Dhcp {
    fn name(&self) -> &'static str {
        "dhcp"
    }

    fn help(&self) -> &'static str {
        "dhcp: gets each container's address from a DHCP server. A daemon, started on demand, renews the\n\
         leases. Its keys are in \"ipam\". Give each DHCP option by its number, or by one of these names:\n\
         dhcp-client-identifier, subnet-mask, routers, host-name, user-class, vendor-class-identifier."
    }

    fn add(&self, request: &Request) -> Result<AddResult, Error> {
        let conf = DhcpConf::parse(request)?;
        let daemon = DaemonClient::new(request)?;
        let add = DaemonRequest::Add(lease_request(request, &conf)?);
        let response = daemon.ask(&add)?;
        let mut result = AddResult::parse(&Node::named("response of the DHCP daemon", &response), Version::V1_1_0)?;
        result.routes.iter_mut().for_each(|route| route.priority = conf.priority);
        Ok(result)
    }

    fn del(&self, request: &Request) -> Result<(), Error> {
        let daemon = DaemonClient::new(request)?;
        if !daemon.may_have_leases() {
            return Ok(());
        }
        if daemon.connect().is_err() {
            // The daemon cannot start, for example on a full disk. Delete the lease's file without releasing the lease,
            // which then expires on the DHCP server.
            return store::remove(&daemon.socket, &request.attachment());
        }
        daemon.ask(&DaemonRequest::Del(request.attachment())).map(drop)
    }

    fn check(&self, request: &Request) -> Result<(), Error> {
        let daemon = DaemonClient::new(request)?;
        let response = daemon.ask(&DaemonRequest::Check(request.attachment()))?;
        compare_address(&response, &previous_addresses(request)?, &request.ifname)
    }

    /// Restores a lost lease: the daemon asks the DHCP server for the address that `prevResult` lists. No request is
    /// needed if the attachment still has a valid lease.
    ///
    /// This function normally waits for the DHCP server's reply. It does not wait if the caller has asked to repair
    /// only the host's network namespace (`is_host_only`), as `cnm repair --watch` does.
    fn repair(&self, request: &Request) -> Result<(), Error> {
        let conf = DhcpConf::parse(request)?;
        let daemon = DaemonClient::new(request)?;
        let previous_ips = previous_addresses(request)?;
        let Some(&Ip { address: IpNet::V4(address), gateway, .. }) = previous_ips.first() else {
            return Err(Error::config("prevResult has no IPv4 address").with_details(
                "dhcp cannot tell which address to request again; restart the container to get a new lease",
            ));
        };

        let repair =
            RepairRequest { lease: lease_request(request, &conf)?, address, gateway, wait: !request.is_host_only() };
        let response = daemon.ask(&DaemonRequest::Repair(repair))?;
        compare_address(&response, &previous_ips, &request.ifname)
    }

    fn gc(&self, request: &Request, valid: &[AttachmentId]) -> Result<(), Error> {
        let daemon = DaemonClient::new(request)?;
        if !daemon.may_have_leases() {
            return Ok(());
        }
        let valid = valid.iter().cloned().map(|id| ValidAttachment { container: id.container, ifname: id.ifname });
        daemon.ask(&DaemonRequest::Gc { network: request.network.clone(), valid: valid.collect() }).map(drop)
    }

    fn status(&self, request: &Request) -> Result<(), Error> {
        let daemon = DaemonClient::new(request)?;
        // Parse the configuration only to report its errors.
        DhcpConf::parse(request)?;
        // If there is neither a running daemon nor a lease file, all is well: the first ADD will start the daemon.
        if !daemon.may_have_leases() {
            return Ok(());
        }
        // If the status query to the daemon names a network, the daemon also reports that network's lost leases. Name
        // the network only if the caller asks for all problems, as `cnm status` does. A runtime only asks whether ADD
        // can succeed, and a lost lease does not prevent that.
        let network = request.asks_for_all_problems().then(|| request.network.clone());
        // Query the daemon even if `network` is `None`. The query detects whether the reference plugin's daemon
        // occupies the socket, which would make ADD fail.
        daemon.ask(&DaemonRequest::Status { network }).map(drop)
    }
}
