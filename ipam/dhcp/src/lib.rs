//! The IPAM plugin `dhcp`: containers get their addresses from a DHCP server, like other machines of the LAN.
//!
//! The plugin itself is short-lived. An address must be renewed, so `daemon` has the leases; `command` parses its
//! arguments. The plugin starts it when it is needed, and asks it through a Unix socket (`daemon_client`).
//!
//! `leases` is the daemon's table of leases, and `renewal` what happens to each over time. `client` exchanges the
//! packets of `message` with the servers, and `interface` changes the container's address and routes.

#![forbid(unsafe_code)]

mod binding;
mod client;
mod clock;
mod command;
mod conf;
mod daemon;
mod daemon_client;
mod interface;
mod lease;
mod leases;
mod message;
mod renewal;
mod routes;
mod settings;
mod socket;
mod store;

use std::path::Path;

use cni::json::{Json, Node};
use cni::{AddResult, Attachment, Error, Ip, Plugin, Request, Version};
use model::Owner;
use model::interface::addresses_of;

use crate::conf::{Conf, SOCKET, socket};
use crate::daemon_client::DaemonClient;
pub use crate::daemon_client::start_daemon;
use crate::lease::options_to_json;
use crate::leases::DRIFT;

pub use command::run as run_daemon;
pub use conf::SOCKET as DEFAULT_SOCKET;

/// The IPAM plugin `dhcp`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Dhcp;

/// A request for the process with the leases.
fn question(command: &str, members: impl IntoIterator<Item = (String, Json)>) -> Json {
    let command = [("command".to_owned(), Json::from(command))];
    Json::Object(command.into_iter().chain(members).collect())
}

/// The attachment that a request is about.
fn attachment(request: &Request) -> lease::Attachment {
    lease::Attachment {
        network: request.network.clone(),
        container: request.container_id.clone(),
        ifname: request.ifname.clone(),
    }
}

/// The members of a request for which the daemon asks a server.
fn client_members(request: &Request, conf: &Conf) -> Result<Vec<(String, Json)>, Error> {
    let path = request.netns.as_deref().unwrap_or_default();
    // The daemon has another working directory.
    let netns = std::path::absolute(path).map_err(|error| Error::internal(format!("CNI_NETNS {path:?}: {error}")))?;

    let mut members = attachment(request).members();
    members.push(("netns".into(), Json::from(netns.to_string_lossy().into_owned())));
    members.push(("options".into(), options_to_json(&conf.options)));
    members.push(("priority".into(), u64::from(conf.priority).into()));
    Ok(members)
}

/// The IPv4 addresses of the interface in prevResult.
fn recorded_addresses(request: &Request) -> Result<Vec<Ip>, Error> {
    let mut ips = addresses_of(&request.prev_result()?.unwrap_or_default(), &request.ifname);
    ips.retain(|ip| ip.address.addr().is_ipv4());
    Ok(ips)
}

/// Fails if the address in the daemon's response is not among the `recorded` ones. That of 22bfaad names none.
fn compare_address(response: &Json, recorded: &[Ip], ifname: &str) -> Result<(), Error> {
    let (Some(address), Some(first)) = (Node::root(response).ip("address")?, recorded.first()) else { return Ok(()) };
    if recorded.iter().any(|ip| ip.address.addr() == address) {
        return Ok(());
    }
    let msg =
        format!("dhcp: the server has changed the address of {ifname} from {} to {address}", first.address.addr());
    Err(Error::new(DRIFT, msg).with_details(
        "the saved result has the old one; `cnm repair` updates it, and so does a restart of the container",
    ))
}

/// The address and the routes of an attachment, if the server has changed them since ADD. `socket` is the key
/// `daemonSocketPath`.
#[must_use]
pub fn read_changed_lease(socket: Option<&str>, owner: Owner) -> Option<AddResult> {
    let attachment = lease::Attachment { network: owner.network, container: owner.container, ifname: owner.ifname };
    let lease = store::read(&store::path(Path::new(socket.unwrap_or(SOCKET)), &attachment)).ok()??;
    lease.has_changed.then(|| lease.binding.result(lease.priority))
}

impl Plugin for Dhcp {
    fn name(&self) -> &'static str {
        "dhcp"
    }

    fn help(&self) -> &'static str {
        "Gives each container an address of a DHCP server. A process in the background renews it; it is started when it is needed.\n\
         Keys of \"ipam\":\n\
         \x20 provide           what the server learns: list of {option, value, fromArg}; fromArg is a key of CNI_ARGS\n\
         \x20 request           options that the server should send: list of {option, skipDefault}\n\
         \x20 priority          the metric of the routes\n\
         \x20 daemonSocketPath  the socket of the process, /run/cni/dhcp.sock by default\n\
         Options have numbers, or these names: dhcp-client-identifier, subnet-mask, routers, host-name, user-class,\n\
         vendor-class-identifier.\n"
    }

    fn keys(&self) -> &'static [&'static str] {
        &["provide", "request", "priority", "daemonSocketPath"]
    }

    fn add(&self, request: &Request) -> Result<AddResult, Error> {
        let (conf, socket) = (Conf::parse(request)?, socket(request)?);
        let members = client_members(request, &conf)?;
        let response = DaemonClient { socket: &socket, path: &request.path }.ask(&question("ADD", members))?;
        let mut result = AddResult::parse(&Node::named("answer of the DHCP daemon", &response), Version::V1_1_0)?;
        result.routes.iter_mut().for_each(|route| route.priority = conf.priority);
        Ok(result)
    }

    fn del(&self, request: &Request) -> Result<(), Error> {
        let socket = socket(request)?;
        let daemon = DaemonClient { socket: &socket, path: &request.path };
        if !daemon.may_have_leases() {
            return Ok(());
        }
        if daemon.connect().is_err() {
            // The daemon does not start, for example on a full disk. The server lets the lease expire.
            return store::remove(&socket, &attachment(request));
        }
        daemon.ask(&question("DEL", attachment(request).members())).map(drop)
    }

    fn check(&self, request: &Request) -> Result<(), Error> {
        let socket = socket(request)?;
        let daemon = DaemonClient { socket: &socket, path: &request.path };
        let response = daemon.ask(&question("CHECK", attachment(request).members()))?;
        compare_address(&response, &recorded_addresses(request)?, &request.ifname)
    }

    /// Makes the daemon ask for the address in prevResult, if it has no valid lease. For `cnm repair --watch`, it does
    /// not wait for a server.
    fn repair(&self, request: &Request) -> Result<(), Error> {
        let (conf, socket, recorded) = (Conf::parse(request)?, socket(request)?, recorded_addresses(request)?);
        let ip = recorded.first().ok_or_else(|| Error::config("prevResult has no IPv4 address"))?;

        let mut members = client_members(request, &conf)?;
        members.push(("address".into(), ip.address.to_string().into()));
        members.extend(ip.gateway.map(|gateway| ("gateway".into(), gateway.to_string().into())));
        members.push(("wait".into(), (!request.is_host_only()).into()));
        let response = DaemonClient { socket: &socket, path: &request.path }.ask(&question("REPAIR", members))?;
        compare_address(&response, &recorded, &request.ifname)
    }

    fn gc(&self, request: &Request, valid: &[Attachment]) -> Result<(), Error> {
        let socket = socket(request)?;
        let daemon = DaemonClient { socket: &socket, path: &request.path };
        if !daemon.may_have_leases() {
            return Ok(());
        }
        let entry = |one: &Attachment| {
            let members = [("container", &one.container_id), ("ifname", &one.ifname)];
            Json::Object(members.map(|(key, value)| (key.to_owned(), Json::from(value.as_str()))).into())
        };
        let valid = Json::Array(valid.iter().map(entry).collect());
        let members = [("network".to_owned(), Json::from(request.network.as_str())), ("valid".to_owned(), valid)];
        daemon.ask(&question("GC", members)).map(drop)
    }

    fn status(&self, request: &Request) -> Result<(), Error> {
        let socket = socket(request)?;
        Conf::parse(request)?;
        let daemon = DaemonClient { socket: &socket, path: &request.path };
        // It is started by the first ADD. If another program answers, ADD would fail.
        if !daemon.may_have_leases() {
            return Ok(());
        }
        let network = request.asks_for_all_problems().then(|| ("network".to_owned(), request.network.as_str().into()));
        daemon.ask(&question("STATUS", network)).map(drop)
    }
}
