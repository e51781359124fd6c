//! The plugin's requests to `overlay-agent`. The agent checks that this host's settings for an overlay match the other
//! hosts' settings, and tells the plugin which addresses it may assign to containers.
//!
//! The agent claims this host's host subnets. It saves the claim in a state file, which the plugin reads while the
//! agent is stopped.
//!
//! If the agent has never run, the plugin derives the host subnet from the last bits of the tunnel address.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use agent_protocol::{AdmitRequest, CONFIG_FILE, EMPTY_SANDBOX_PREFIX, Request as AgentRequest, SavedTunnel};
use cni_protocol::json::{Json, Node};
use cni_protocol::{Code, Command, Error, Request, print_to_stderr};
use ipnet::IpNet;
use model::keys::vxlan_overlay as keys;
use model::{Context, LinkName, OVERLAY_AGENT_DIRECTORY, OVERLAY_AGENT_FALLBACK};

use crate::errors::kernel_error;
use crate::subnet::HostSubnets;

/// The advice for a host that belongs to a cluster, but whose agent has stopped or hangs.
const RESTART_AGENT: &str = "run: systemctl restart overlay-agent";

/// What `overlay-agent` returns after it has accepted this host's settings for an overlay ([`ask_for_admission`]).
pub(crate) struct Response {
    /// Whether the agent has answered. If not, the other fields are from its state file.
    pub(crate) has_answered: bool,
    /// The host subnets that the agent has reserved for this host's containers.
    ///
    /// `None` if there is no reservation, for example because the agent has never run. The plugin then uses the ranges
    /// in the configuration, or derives ranges from this host's tunnel address.
    pub(crate) host_subnets: Option<HostSubnets>,
}

/// Asks `overlay-agent` to check the network for conflicts with other hosts, and to return this host's host subnets.
///
/// `divided` has the subnets that are divided between the hosts, in the order of the configuration.
///
/// If the agent is stopped:
///
/// - In a Kubernetes pod network, ADD fails. Otherwise the pod would count as ready although other nodes cannot
///   reach it.
/// - In any other network, ADD uses the host subnets that this host already has. The new container reaches only
///   local containers until the agent starts.
pub(crate) fn ask_for_admission(
    request: &Request,
    context: &Context<'_>,
    settings: AdmitRequest,
    divided: &[(IpNet, u8)],
) -> Result<Response, Error> {
    let AdmitRequest { vni, local, .. } = settings;
    let response = send(context, &AgentRequest::Admit(settings)).and_then(|line| {
        Json::parse(line.as_bytes()).map_err(|error| io::Error::other(format!("its response is invalid: {error}")))
    });
    let response = match &response {
        Ok(response) => Node::root(response),
        Err(reason) if request.command == Command::Add && keys::POD_NETWORK.read(&request.conf())? => {
            let msg = format!("overlay-agent does not answer: {reason}");
            let advice = "the pod cannot start until the agent runs, because other nodes would not reach the pod; see \
                          `kubectl --namespace cnm get pod`, or on the node `systemctl status overlay-agent`";
            return Err(Error::new(Code::TryAgain, msg).with_details(advice));
        }
        Err(reason) => {
            let host_subnets = read_saved_host_subnets(request, context, vni, local, divided, reason)?;
            report_missing_agent(request, context, reason)?;
            return Ok(Response { has_answered: false, host_subnets });
        }
    };

    if let Ok(Some(error)) = response.object("error") {
        let [msg, details] = ["msg", "details"].map(|key| error.text(key).ok().flatten().unwrap_or_default());
        return Err(Error::config(msg).with_details(details));
    }
    Ok(Response { has_answered: true, host_subnets: parse_host_subnets(&response)? })
}

/// Whether the tunnel address `local` differs from the address in `saved`, the content of the agent's state file.
/// Always false while the host has a container in the network.
///
/// If the address has changed, the host may have been offline for a while. Another host may have taken over the
/// address ranges in `saved` during that time, so they are unsafe to use.
fn has_moved(context: &Context<'_>, vni: u32, local: IpAddr, saved: &str) -> Result<bool, Error> {
    // The VXLAN device exists as long as the host has a container in the network.
    let device = LinkName::Name(format!("vx{vni}"));
    Ok(parse_tunnel(saved).is_some_and(|tunnel| tunnel.address != local)
        && context.host.link(&device).map_err(kernel_error)?.is_none())
}

/// Reads this host's host subnets from the agent's state file, after a request to the agent has failed with
/// `reason`. `None` has the same meaning as in [`Response::host_subnets`].
///
/// # Errors
/// If this host needs a reservation but has none yet, or if another host may have taken its ranges over.
fn read_saved_host_subnets(
    request: &Request,
    context: &Context<'_>,
    vni: u32,
    local: IpAddr,
    divided: &[(IpNet, u8)],
    reason: &io::Error,
) -> Result<Option<HostSubnets>, Error> {
    let file = read_state_file(request, context, &format!("{vni}.json"))?;
    if divided.is_empty() {
        // The configuration states this host's address ranges explicitly, so the plugin can use them without a
        // reservation. Still read the agent's state file, because it has the gateway's MAC address. The other hosts
        // know that MAC address, so it must not change.
        return Ok(file.and_then(|(_, content)| parse_saved_host_subnets(&content).ok()?));
    }

    if let Some((path, content)) = file
        && !has_moved(context, vni, local, &content)?
        && let Some(saved) =
            parse_saved_host_subnets(&content).map_err(|error| error.context(path.display().to_string()))?
        && divided.iter().all(|(subnet, _)| saved.has_range_in(*subnet))
    {
        return Ok(Some(saved));
    }

    // A missing reservation is an error only for ADD and STATUS.
    let code = match request.command {
        Command::Add => Code::TryAgain,
        Command::Status => Code::NotAvailable,
        Command::Check | Command::Del | Command::Gc | Command::Version => return Ok(None),
    };
    // Do not fail if the agent has never run on this host. To find out whether the agent has run, look for its
    // state file `id`, in which it stores the host's id.
    if read_state_file(request, context, "id")?.is_none() {
        return Ok(None);
    }
    let subnets = divided.iter().map(|(subnet, _)| subnet.to_string()).collect::<Vec<_>>().join(" and ");
    let problem = match reason.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => "does not run".to_owned(),
        _ => format!("does not answer ({reason})"),
    };
    let msg = format!(
        "overlay-agent {problem}, so this host cannot give containers addresses: no range in {subnets} is \
         reserved for this host"
    );
    Err(Error::new(code, msg).with_details(RESTART_AGENT))
}

/// Asks the agent which local address the VXLAN device of the network `vni` should get. If the agent does not run,
/// returns the address from the agent's state file for that network.
pub(crate) fn tunnel_address(request: &Request, context: &Context<'_>, vni: u32) -> Result<Option<IpAddr>, Error> {
    if let Ok(line) = send(context, &AgentRequest::Tunnel { vni }) {
        return Ok(Json::parse(line.as_bytes()).ok().and_then(|json| Node::root(&json).ip("address").ok().flatten()));
    }
    Ok(saved_tunnel(request, context, vni)?.map(|tunnel| tunnel.address))
}

/// Returns the tunnel in the agent's state file for the network `vni`.
pub(crate) fn saved_tunnel(request: &Request, context: &Context<'_>, vni: u32) -> Result<Option<SavedTunnel>, Error> {
    let file = read_state_file(request, context, &format!("{vni}.json"))?;
    Ok(file.and_then(|(_, content)| parse_tunnel(&content)))
}

/// Returns the tunnel in `saved`, the content of the agent's state file for a network.
fn parse_tunnel(saved: &str) -> Option<SavedTunnel> {
    let mut file: serde_json::Value = serde_json::from_str(saved).ok()?;
    serde_json::from_value(file.get_mut("tunnel")?.take()).ok()
}

fn send(context: &Context<'_>, request: &AgentRequest) -> io::Result<String> {
    (context.overlay_agent)(&serde_json::to_string(request)?)
}

/// Returns the path and the content of one of the agent's state files, or `None` if the file does not exist.
///
/// A copy in the fallback directory is newer, and takes precedence: the agent writes there when it cannot write to its
/// normal directory.
fn read_state_file(request: &Request, context: &Context<'_>, name: &str) -> Result<Option<(PathBuf, String)>, Error> {
    for directory in [OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_DIRECTORY] {
        let path = Path::new(directory).join(name);
        match (context.read_file)(&path) {
            Ok(content) => return Ok(Some((path, content))),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            // STATUS changes nothing, and also runs without root.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && request.command == Command::Status => {}
            Err(error) => return Err(Error::io("read", &path, error)),
        }
    }
    Ok(None)
}

/// Parses the address ranges that are reserved for this host from `content`, the agent's state file for a network.
/// Returns `None` if the file has no ranges, or if their reservation has expired.
fn parse_saved_host_subnets(content: &str) -> Result<Option<HostSubnets>, Error> {
    let json = Json::parse(content.as_bytes())?;
    let saved = Node::root(&json);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let is_valid = saved.number("expires", 0..=u64::MAX)?.is_some_and(|expires| expires > now);
    let host_subnets = parse_host_subnets(&saved)?;
    Ok(if is_valid { host_subnets } else { None })
}

/// Parses this host's host subnets and gateways from the agent's response or state file.
fn parse_host_subnets(response: &Node<'_>) -> Result<Option<HostSubnets>, Error> {
    let Some(host) = response.object("hostParts")? else { return Ok(None) };
    Ok(Some(HostSubnets {
        subnets: host.list("parts")?.iter().map(Node::as_cidr).collect::<Result<_, _>>()?,
        gateways: host.list("gateways")?.iter().map(Node::as_ip).collect::<Result<_, _>>()?,
        gateway_mac: host.text("gatewayMac")?.and_then(|mac| mac.parse().ok()),
        used: host.list("used")?.iter().map(Node::as_ip).collect::<Result<_, _>>()?,
    }))
}

/// Reports that the agent does not answer, in a way that depends on the CNI command:
///
/// - STATUS returns an error, but only if the caller asks for all problems, as `cnm status` does.
/// - ADD succeeds. For a container, it prints a warning to stderr for the runtime's log.
/// - All other commands ignore the problem.
fn report_missing_agent(request: &Request, context: &Context<'_>, reason: &io::Error) -> Result<(), Error> {
    match request.command {
        Command::Status if request.asks_for_all_problems() => {
            let msg = format!("overlay-agent does not answer: {reason}");
            Err(add_agent_advice(request, context, Error::new(Code::LimitedConnectivity, msg)))
        }
        Command::Add if !request.container_id.as_str().starts_with(EMPTY_SANDBOX_PREFIX) => {
            let msg = format!("overlay-agent does not answer ({reason}): other hosts do not see this container yet");
            print_to_stderr(add_agent_advice(request, context, Error::new(Code::LimitedConnectivity, msg)));
            Ok(())
        }
        Command::Add | Command::Check | Command::Del | Command::Gc | Command::Status | Command::Version => Ok(()),
    }
}

/// Adds the remedy to an `error` whose cause is the missing agent: to set up a cluster if the agent has neither a
/// configuration file nor state files, and otherwise to restart the agent.
///
/// The cluster's commands go into `msg`, because container engines do not show `details`. A Kubernetes pod network gets
/// no such advice: `cnm-kubernetes` configures its agent.
pub(crate) fn add_agent_advice(request: &Request, context: &Context<'_>, error: Error) -> Error {
    let is_pod_network = keys::POD_NETWORK.read(&request.conf()).unwrap_or_default();
    let lacks_config =
        (context.read_file)(Path::new(CONFIG_FILE)).is_err_and(|cause| cause.kind() == io::ErrorKind::NotFound);
    if !is_pod_network && lacks_config && matches!(read_state_file(request, context, "id"), Ok(None)) {
        return Error::new(error.code, format!("{}; {}", error.msg, agent_protocol::NO_CLUSTER_ADVICE));
    }
    error.with_details(RESTART_AGENT)
}
