//! Asks `overlay-agent` whether the other hosts define the network in the same way, and which part of its subnets this host has.

use std::net::IpAddr;
use std::path::Path;
use std::time::SystemTime;

use cni::json::{Json, Node};
use cni::{Code, Command, Error, Request};
use ipnet::IpNet;
use model::{Context, FIREWALL_LAYOUT, Link, LinkKind, Mac, OVERLAY_AGENT_FOLDER, Vxlan, preferred_part};

use crate::subnet::HostSubnets;

/// What `overlay-agent` answers.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Answer {
    pub(crate) agent: Agent,
    /// `None`: the host's address selects its part, because the agent is of a version that assigns none, or nothing is divided.
    pub(crate) parts: Option<HostParts>,
}

/// What the firewall can expect of the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Agent {
    /// It writes the hosts of the overlay when it finds them, or when it is started.
    Current,
    /// It runs since before an upgrade, and writes the hosts to the sets of an older layout.
    Older,
}

/// This host's parts of the network's subnets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct HostParts {
    pub(crate) parts: Vec<IpNet>,
    /// The address of this host in each subnet.
    pub(crate) gateways: Vec<IpAddr>,
    /// The MAC address of the gateways.
    pub(crate) gateway_mac: Option<Mac>,
    /// The addresses in the parts that containers on other hosts have.
    pub(crate) used: Vec<IpAddr>,
}

/// Checks the network's definition, and asks for this host's parts of the subnets, before a container gets an address.
///
/// ADD also works without the agent, if this host has its parts already: containers of this host reach each other, and the other hosts
/// learn about them when the agent is started.
pub(crate) fn check_definition(
    request: &Request,
    context: &Context<'_>,
    vxlan: &Vxlan,
    mtu: u32,
    encrypted: bool,
    subnets: Option<&HostSubnets>,
    ingress: bool,
) -> Result<Answer, Error> {
    let list = |nets: Option<&Vec<IpNet>>| {
        Json::Array(nets.into_iter().flatten().map(|net| Json::String(net.to_string())).collect())
    };
    let divided = subnets.map_or(&[][..], |subnets| &subnets.divided);
    let prefixes = divided.iter().map(|(subnet, prefix)| (subnet.to_string(), u64::from(*prefix).into()));
    let requested = if request.command == Command::Add { request.requested_addresses()? } else { Vec::new() };
    let requested = requested.iter().map(|address| Json::String(address.to_string()));
    let mut definition = object([
        ("name", request.network.as_str().into()),
        ("vni", u64::from(vxlan.vni).into()),
        ("port", u64::from(vxlan.port).into()),
        ("mtu", u64::from(mtu).into()),
        ("subnets", list(subnets.map(|one| &one.subnets))),
        ("local", vxlan.local.to_string().into()),
        ("parts", list(subnets.map(|one| &one.parts))),
        ("hostPrefixes", Json::Object(prefixes.collect())),
        ("requested", Json::Array(requested.collect())),
        ("claim", Json::Bool(request.command == Command::Add)),
    ]);
    for (key, _) in [("encrypted", encrypted), ("ingress", ingress)].into_iter().filter(|(_, is_set)| *is_set) {
        definition.set(key, Json::Bool(true));
    }
    let response = (context.overlay_agent)(&object([("check", definition)]).to_string());
    let response = response
        .map_err(|error| error.to_string())
        .and_then(|text| Json::parse(text.as_bytes()).map_err(|error| format!("its response is invalid: {error}")));
    match response {
        Ok(response) => {
            let response = Node::root(&response);
            if let Some(error) = parse_error(&response) {
                return Err(error);
            }
            let layout = response.number("firewallLayout", 0..=u32::MAX).ok().flatten();
            let agent = if layout >= Some(FIREWALL_LAYOUT) { Agent::Current } else { Agent::Older };
            Ok(Answer { agent, parts: parse_parts(&response)? })
        }
        Err(why) => {
            let parts = if divided.is_empty() { None } else { read_parts(request, context, vxlan, divided)? };
            report_missing_agent(request, &why)?;
            Ok(Answer { agent: Agent::Current, parts })
        }
    }
}

/// Parses the error in a response of the agent. `None` if it has none.
fn parse_error(response: &Node<'_>) -> Option<Error> {
    let error = response.object("error").ok()??;
    let text = |key: &str| error.text(key).ok().flatten().unwrap_or_default();
    Some(Error::config(text("msg")).with_details(text("details")))
}

/// Parses this host's parts in a response of the agent, or in the file that it has saved.
fn parse_parts(response: &Node<'_>) -> Result<Option<HostParts>, Error> {
    let Some(host) = response.object("hostParts")? else { return Ok(None) };
    let addresses = |key| host.list(key)?.iter().map(Node::as_ip).collect::<Result<Vec<IpAddr>, _>>();
    Ok(Some(HostParts {
        parts: host.list("parts")?.iter().map(Node::as_cidr).collect::<Result<_, _>>()?,
        gateways: addresses("gateways")?,
        gateway_mac: host.text("gatewayMac")?.and_then(|text| text.parse().ok()),
        used: addresses("used")?,
    }))
}

/// Reads the parts that the agent has saved, because it does not run. `None`: the host's address selects its part, because no agent
/// that claims parts has ever run on this host, or none ran when its first container was connected.
///
/// # Errors
/// If this host has no part of the network yet, or got it so long ago that another host may have it.
fn read_parts(
    request: &Request,
    context: &Context<'_>,
    vxlan: &Vxlan,
    divided: &[(IpNet, u8)],
) -> Result<Option<HostParts>, Error> {
    let vni = vxlan.vni;
    let folder = Path::new(OVERLAY_AGENT_FOLDER);
    if let Ok(text) = (context.read_file)(&folder.join(format!("{vni}.json"))) {
        let invalid = |error: Error| error.context(format!("{}/{vni}.json", folder.display()));
        let json = Json::parse(text.as_bytes()).map_err(invalid)?;
        let saved = Node::root(&json);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let is_valid = saved.number("expires", 0..=u64::MAX).map_err(invalid)? > Some(now);
        if let Some(host) = parse_parts(&saved).map_err(invalid)?.filter(|_| is_valid)
            && divided.iter().all(|(subnet, _)| host.parts.iter().any(|part| subnet.contains(part)))
        {
            return Ok(Some(host));
        }
    } else if has_preferred_parts(context, vxlan, divided) {
        return Ok(None);
    }
    let code = match request.command {
        Command::Add => Code::TryAgain,
        Command::Status => Code::NotAvailable,
        Command::Check | Command::Del | Command::Gc | Command::Version => return Ok(None),
    };
    if (context.read_file)(&folder.join("id")).is_err() {
        return Ok(None);
    }
    let subnets: Vec<String> = divided.iter().map(|(subnet, _)| subnet.to_string()).collect();
    let msg = format!(
        "overlay-agent does not run, and this host has no part of {} to assign addresses from",
        subnets.join(" and ")
    );
    Err(Error::new(code, msg).with_details(ADVICE))
}

/// Whether this host has the network already, with an address in each part that its own address selects. Then these parts belong to it in
/// the cluster, too.
fn has_preferred_parts(context: &Context<'_>, vxlan: &Vxlan, divided: &[(IpNet, u8)]) -> bool {
    let links = context.host.links().unwrap_or_default();
    let is_device = |link: &&Link| matches!(link.kind, LinkKind::Vxlan(other) if other.vni == vxlan.vni);
    let bridge = links.iter().find(is_device).map(|device| device.master);
    let addresses = bridge.and_then(|bridge| context.host.addresses(bridge).ok()).unwrap_or_default();
    let has_part = |(subnet, prefix): &(IpNet, u8)| {
        let part = preferred_part(*subnet, *prefix, vxlan.local);
        addresses.iter().any(|address| part.contains(&address.addr()))
    };
    divided.iter().all(has_part)
}

const ADVICE: &str = "start it with: systemctl start overlay-agent; or list the hosts in peers";

/// Reports that the agent does not answer: as an error to `cnm status`, or as a warning of ADD in the runtime's log.
fn report_missing_agent(request: &Request, why: &str) -> Result<(), Error> {
    match request.command {
        Command::Status if request.asks_for_all_problems() => {
            let msg = format!("overlay-agent does not answer: {why}");
            Err(Error::new(Code::LimitedConnectivity, msg).with_details(ADVICE))
        }
        Command::Add => {
            eprintln!("overlay-agent does not answer ({why}): other hosts do not see this container yet; {ADVICE}");
            Ok(())
        }
        Command::Check | Command::Del | Command::Gc | Command::Status | Command::Version => Ok(()),
    }
}

fn object<const N: usize>(members: [(&str, Json); N]) -> Json {
    Json::Object(members.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}
