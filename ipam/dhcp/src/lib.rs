//! The IPAM plugin `dhcp`: containers get their addresses from a DHCP server, like other machines of the LAN.
//!
//! The plugin itself is short-lived. An address must be renewed, so a process in the background has the leases:
//! `agent`. The plugin starts it when it is needed, and asks it through a Unix socket (`start`).
//!
//! `client` is the DHCP client, `message` has the packets, and `lease` what a server has given.

#![forbid(unsafe_code)]

mod agent;
mod client;
mod conf;
mod daemon;
mod lease;
mod message;
mod socket;
mod start;

use cni::json::{Json, Node};
use cni::{AddResult, Attachment, Error, Plugin, Request, Version};

use crate::conf::{Conf, socket};
use crate::lease::options_to_json;
use crate::start::Agent;
pub use crate::start::start_daemon;

pub use daemon::run as run_daemon;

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
        let path = request.netns.as_deref().unwrap_or_default();
        // The process has another working directory.
        let netns =
            std::path::absolute(path).map_err(|error| Error::internal(format!("CNI_NETNS {path:?}: {error}")))?;
        let mut members = attachment(request).members();
        members.push(("netns".into(), Json::from(netns.to_string_lossy().into_owned())));
        members.push(("options".into(), options_to_json(&conf.options)));
        let answer = Agent { socket: &socket, path: &request.path }.ask(&question("ADD", members))?;
        let mut result = AddResult::parse(&Node::named("answer of the DHCP daemon", &answer), Version::V1_1_0)?;
        result.routes.iter_mut().for_each(|route| route.priority = conf.priority);
        Ok(result)
    }

    fn del(&self, request: &Request) -> Result<(), Error> {
        let socket = socket(request)?;
        let agent = Agent { socket: &socket, path: &request.path };
        if agent.may_have_leases() {
            agent.ask(&question("DEL", attachment(request).members())).map(drop)
        } else {
            Ok(())
        }
    }

    fn check(&self, request: &Request) -> Result<(), Error> {
        let socket = socket(request)?;
        Agent { socket: &socket, path: &request.path }.ask(&question("CHECK", attachment(request).members())).map(drop)
    }

    fn gc(&self, request: &Request, valid: &[Attachment]) -> Result<(), Error> {
        let socket = socket(request)?;
        let agent = Agent { socket: &socket, path: &request.path };
        if !agent.may_have_leases() {
            return Ok(());
        }
        let entry = |one: &Attachment| {
            let members = [("container", &one.container_id), ("ifname", &one.ifname)];
            Json::Object(members.map(|(key, value)| (key.to_owned(), Json::from(value.as_str()))).into())
        };
        let valid = Json::Array(valid.iter().map(entry).collect());
        let members = [("network".to_owned(), Json::from(request.network.as_str())), ("valid".to_owned(), valid)];
        agent.ask(&question("GC", members)).map(drop)
    }

    fn status(&self, request: &Request) -> Result<(), Error> {
        let socket = socket(request)?;
        Conf::parse(request)?;
        let agent = Agent { socket: &socket, path: &request.path };
        // It is started by the first ADD. If another program answers, ADD would fail.
        if agent.may_have_leases() { agent.ask(&question("STATUS", [])).map(drop) } else { Ok(()) }
    }
}
