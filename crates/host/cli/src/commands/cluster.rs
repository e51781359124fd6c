//! `cnm cluster`: creates, joins, lists and leaves a cluster.

use std::io::{self, IsTerminal, Read};
use std::net::IpAddr;
use std::path::Path;

use agent_protocol::status::{Host, Status};
use agent_protocol::token::Token;
use agent_protocol::{CONFIG_FILE, ProblemJson, VXLAN_PORT};
use cni_protocol::{Code, Error};
use cni_runtime::runtime::Runtime;
use diagnosis::cluster::{self, ClusterFindings};
use itertools::Itertools;
use model::{Problem, Severity};
use networks::cluster::agent;
use networks::cluster::membership::{self, Removed, Started};
use networks::store;
use serde_json::json;

use crate::arguments::ClusterCommand;
use crate::hosts::{agent_state, last_contact, port_test_table};
use crate::output::{Output, Style, cell, sort_key};

const MAX_TOKEN_BYTES: u64 = 64 * 1024;

pub(crate) fn run(runtime: &Runtime, command: ClusterCommand, style: Style) -> Result<Output, Error> {
    match command {
        ClusterCommand::Init { address, .. } => init(runtime, address, style),
        ClusterCommand::Join { token: Some(token), .. } if !["", "-"].contains(&token.as_str()) => {
            let Err(error) = hide_token(&token);
            Err(Error::new(Code::Io, format!("cannot hide the token: {error}"))
                .with_details("run `cnm cluster join`, and paste it"))
        }
        ClusterCommand::Join { .. } => join(runtime, &read_token()?, style),
        ClusterCommand::Token => {
            let token = membership::token()?.to_string();
            Ok(Output::new(format!("{token}\n"), json!({"token": token})))
        }
        ClusterCommand::Ls => list(style),
        ClusterCommand::Leave => leave(runtime),
        ClusterCommand::Rm { hosts } => Ok(remove(runtime, &hosts)),
    }
}

/// Creates a cluster, and prints its join token. The token's first seed is this host.
fn init(runtime: &Runtime, address: Option<IpAddr>, style: Style) -> Result<Output, Error> {
    let (token, started) = membership::init(runtime, address)?;
    let own_address = token.seeds[0];
    if address.is_none() && model::is_public_subnet(own_address.into()) {
        runtime.note(format!(
            "the other hosts will connect to the public address {own_address}. If they share a private network with \
             this host, use that instead of opening ports: cnm cluster leave && cnm cluster init --address ADDRESS"
        ));
    }
    warn_of_closed_ports(runtime, &token);
    let ports = if model::is_globally_routable(own_address) {
        format!("{} and {}", token.port, token.port + 1)
    } else {
        format!("{VXLAN_PORT} and {}", token.port)
    };
    let mut text = format!(
        "{}\n",
        style.green(&format!("this host ({own_address}) has started a new cluster that other hosts can join"))
    );
    if let Started::ByUser(program) = &started {
        text += &start_advice(program);
    }
    text += &format!(
        "Open the UDP ports {ports} between the hosts. On each other host, run this command, and paste the token at its \
         prompt. The token contains the cluster's key, so keep it secret.\n\n  cnm cluster join\n\nThe token is at the \
         end of this line, with which a bash script joins without showing it in the process list:\n\n  cnm cluster join \
         <<< {token}\n"
    );
    Ok(Output::new(text, json!({"token": token.to_string(), "running": started == Started::Running})))
}

/// Warns of each port that this host's firewall closes to the cluster of `token`, before any host has answered.
fn warn_of_closed_ports(runtime: &Runtime, token: &Token) {
    // Without systemd, the agent does not run yet.
    let status = agent::status().unwrap_or_else(|_| {
        let address = membership::token().ok().map(|own| (own.seeds[0], own.port).into());
        Status { address, ..Status::default() }
    });
    examine_and_warn(runtime, token, &status);
}

/// Returns what `cnm status` finds about the cluster, and warns of the ports that this host's firewall closes.
fn examine_and_warn(runtime: &Runtime, token: &Token, status: &Status) -> ClusterFindings {
    let networks = store::read_networks(runtime).map(|stored| stored.networks).unwrap_or_default();
    let findings = cluster::examine(Some(status), &token.seeds, &networks);
    for port in &findings.own_ports.closed {
        let problem = port.to_problem();
        runtime.warn(format!("{}; remedy: {}", problem.msg, problem.details));
    }
    findings
}

fn start_advice(program: &Path) -> String {
    format!(
        "cnm has written {CONFIG_FILE}. This host has no systemd, so you must keep the agent running yourself. \
         Start it with:\n\n  {}\n\n",
        program.display()
    )
}

/// Executes this process again with `token` on its standard input instead of among its arguments, which every user can
/// read. Returns only if that fails.
fn hide_token(token: &str) -> io::Result<!> {
    let arguments = std::env::args_os().skip(1).map(|argument| if argument == token { "-".into() } else { argument });
    system::process::replace_process_with_input(&std::env::current_exe()?, arguments, token.as_bytes())
}

/// Reads the token from the standard input.
fn read_token() -> Result<Token, Error> {
    let text = read_input().map_err(|error| Error::new(Code::Io, format!("cannot read the token: {error}")))?;
    text.parse().map_err(|reason| {
        Error::config(format!("the token is not valid: {reason}"))
            .with_details("to get the token, run `cnm cluster token` on a host of the cluster")
    })
}

fn read_input() -> io::Result<String> {
    if io::stdin().is_terminal() {
        eprint!("token: ");
        return io::stdin().lines().next().unwrap_or(Ok(String::new()));
    }
    let mut bytes = Vec::new();
    io::stdin().take(MAX_TOKEN_BYTES).read_to_end(&mut bytes)?;
    system::text::decode(&bytes)
}

/// Joins the cluster of `token`. Then reports, for each of the other hosts, whether VXLAN packets pass between that
/// host and this one.
fn join(runtime: &Runtime, token: &Token, style: Style) -> Result<Output, Error> {
    if let Started::ByUser(program) = membership::join(runtime, token)? {
        warn_of_closed_ports(runtime, token);
        let text = start_advice(&program) + "Then `cnm status` tests the connections to the other hosts.\n";
        return Ok(Output::new(text, json!({"running": false, "hosts": [], "problems": []})));
    }

    let status = membership::wait_for_contact(token).inspect_err(|_| warn_of_closed_ports(runtime, token))?;
    let ClusterFindings { mut of_agent, of_idle_paths, of_hosts, .. } = examine_and_warn(runtime, token, &status);
    // A closed path fails the join even if no container uses it yet.
    of_agent.extend(of_idle_paths.into_iter().map(|warning| Problem { severity: Severity::Error, ..warning }));

    let mut text =
        format!("{}\n\n{}", style.green("this host is a member of the cluster"), port_test_table(&status.hosts, style));
    // The state of another host does not make this host's join fail.
    for warning in &of_hosts {
        text += &style.warning(&warning.msg, &warning.details);
    }
    for problem in &of_agent {
        text += &style.problem(&problem.msg, &problem.details);
    }
    let problems = Vec::from_iter(of_agent.iter().map(ProblemJson::from));
    let json = json!({"running": true, "hosts": status.hosts, "problems": problems});
    Ok(Output::new(text, json).with_problems(&of_agent))
}

/// Lists the cluster's hosts, each with its host subnets.
///
/// In the JSON output, `alive` means that a heartbeat from the host has arrived recently. `down` means that the host
/// neither sends heartbeats nor answers pings.
fn list(style: Style) -> Result<Output, Error> {
    let mut status = agent::status()?;
    status.hosts.sort_by_cached_key(|host| sort_key(&host.name));

    let this_host = [
        format!("{} (this host)", cell(status.name.as_deref().unwrap_or_default())),
        status.address.map(|address| address.ip().to_string()).unwrap_or_default(),
        if status.is_removed { "removed" } else { "running" }.to_owned(),
        String::new(),
        status.subnets.iter().join(", "),
        status.version.clone().unwrap_or_default(),
    ];
    let rows = [this_host].into_iter().chain(status.hosts.iter().map(host_row));
    let rows: Vec<_> = rows.map(|row| row.map(|text| text.trim().to_owned())).collect();
    let text = style.table(["HOST", "ADDRESS", "AGENT", "LAST CONTACT", "HOST SUBNETS", "VERSION"], &rows);

    let this_host = json!({"name": status.name, "address": status.address, "alive": true, "down": false, "self": true,
        "subnets": status.subnets, "version": status.version});
    Ok(Output::new(text, [this_host].into_iter().chain(status.hosts.iter().map(|host| json!(host))).collect()))
}

fn host_row(host: &Host) -> [String; 6] {
    [
        cell(&host.name),
        host.address.ip().to_string(),
        agent_state(host).to_owned(),
        last_contact(host.silence_seconds),
        host.subnets.iter().join(", "),
        host.version.clone().unwrap_or_default(),
    ]
}

fn leave(runtime: &Runtime) -> Result<Output, Error> {
    let removed = membership::leave(runtime)?;
    let text = match &removed {
        Some(removed) => describe_removed_host(removed, "has left the cluster"),
        None => "cnm has deleted the configuration and state of overlay-agent. The agent was not running, so the \
                 other hosts were not notified. To free this host's subnets, run on another host: \
                 cnm cluster rm HOST\n"
            .to_owned(),
    };
    Ok(Output::new(text, json!(removed)))
}

/// Removes hosts from the cluster. If one host cannot be removed, continues with the next host.
fn remove(runtime: &Runtime, hosts: &[String]) -> Output {
    let (removed, errors): (Vec<_>, _) = hosts.iter().map(|host| membership::remove(runtime, host)).partition_result();
    if !removed.is_empty() {
        runtime.note(
            "a removed host stays out until it runs `cnm cluster join`, but it still has the cluster's key. Rotate the key \
             if that machine, its disk or a backup of it leaves your control",
        );
    }
    let text = removed.iter().map(|host| describe_removed_host(host, "is removed")).collect();
    Output { text, json: json!(removed), errors }
}

/// Returns the output line for a host that has left the cluster or was removed from it.
fn describe_removed_host(Removed { host, subnets }: &Removed, verb_phrase: &str) -> String {
    let free = if subnets.is_empty() { String::new() } else { format!("; free again: {}", subnets.iter().join(", ")) };
    format!("{} {verb_phrase}{free}\n", cell(host))
}
