//! `cnm cluster`: creates, joins and leaves a cluster. This module writes the agent's configuration, and starts and
//! stops the agent.
//!
//! A host joins with a token, which contains the cluster's keys, the agents' port and some seeds. The agent's
//! configuration file stores the same three things, so this module also uses a [`Token`] to describe that file.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_protocol::status::Status;
use agent_protocol::token::Token;
use agent_protocol::{AGENT_PORT, CONFIG_FILE, Request};
use cni_protocol::{Code, Error};
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use itertools::Itertools;
use linux::Linux;
use model::{OVERLAY_AGENT_DIRECTORY, OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_SOCKET, PENDING_LISTS_FILE};
use serde::{Deserialize, Serialize};
use system::daemon::has_systemd;
use system::file;
use system::message::quote;
use system::programs::{self, systemctl};
use system::running::Signal;
use system::wait::wait_until;

use crate::cluster::{agent, agent_files, definitions};
use crate::daemon_socket::Listener;
use crate::store;

/// How long the agent may need to start, and to get a response from another host.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long `cnm cluster join` waits for an answer from the token's hosts when this host is already a member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two status requests. cnm must poll, because the agent sends no events.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long `cnm cluster rm` repeats its request. That is longer than the minute for which the agent refuses it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between two such requests. Each makes the agent ping the host.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);
/// `cnm cluster leave` assumes that another host has received the leave message if that host's last heartbeat is less
/// than this many seconds old.
///
/// The agent gossips the message for 1.5 seconds, and cnm then checks the heartbeats. This limit is slightly shorter,
/// so a heartbeat within the limit shows that the other host was reachable while the message was being sent.
const MAX_SILENCE_SECONDS: f64 = 1.3;
/// The maximum number of host addresses in a token.
const MAX_TOKEN_SEEDS: usize = 3;

/// Whether the agent runs after [`init`] or [`join`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Started {
    /// The agent is running.
    Running,
    /// The host has no systemd, so the user must start the agent's binary, which is at this path.
    ByUser(PathBuf),
}

/// A host that has left the cluster, or was removed from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// The host's name.
    pub host: String,
    /// The removed host's host subnets, which are free again.
    pub subnets: BTreeSet<IpNet>,
}

/// Creates a cluster with this host as its first member. Other hosts will reach this host at `address`. If
/// `address` is `None`, they use the source address of this host's default route.
///
/// # Errors
/// If the host is in a cluster already, or the agent does not start.
pub fn init(runtime: &Runtime, address: Option<IpAddr>) -> Result<(Token, Started), Error> {
    if is_member() {
        return Err(already_member_error("`cnm cluster token` prints the token for other hosts"));
    }
    if let Some(address) = address
        && !linux::is_own_address(address)?
    {
        check_translated_address(address)?;
        runtime.note(format!(
            "this host does not have the address {address}, so cnm expects that NAT translates it to this host. \
             Overlays across NAT are encrypted"
        ));
    }

    // To make the agent advertise `--address` as its own address, configure that address as the only seed. This works
    // because the agent advertises the source address of its route to the first seed. For a local address, that source
    // is the address itself. For an address that NAT translates, it is the private address behind it.
    let seeds = address.into_iter().collect();
    let keys = vec![agent::run_binary(&["--new-key"])?];
    agent_files::write_first_configuration(&Token { port: AGENT_PORT, seeds, keys })?;
    let token = token().map_err(|_| {
        // Ignore a failed cleanup: the error below is more useful.
        let _ = fs::remove_file(CONFIG_FILE);
        Error::config(
            "this host has no default route, so cnm cannot tell which of its addresses the other hosts should use",
        )
        .with_details("specify the address: cnm cluster init --address ADDRESS")
    })?;
    Ok((token, start_agent(runtime)?))
}

/// Checks that `address`, which this host lacks, can be the public side of a NAT in front of this host.
fn check_translated_address(address: IpAddr) -> Result<(), Error> {
    let is_public = |address: IpAddr| model::is_public_subnet(address.into());
    if is_public(address) && linux::stable_source(address).is_ok_and(|own| !is_public(own)) {
        return Ok(());
    }
    Err(Error::config(format!("--address: this host does not have the address {address}"))
        .with_details("`ip address show` lists this host's addresses"))
}

/// Joins the cluster that a token describes.
///
/// If the agent has a configuration already, there are two cases:
/// - An earlier join wrote the configuration, and no host has ever answered. The configuration is then rewritten from
///   the new token.
/// - This host is already a member of the cluster. If the agent reaches none of the token's hosts, their addresses are
///   added to the configuration, so that the agent contacts them.
///
/// # Errors
/// If the host is in another cluster, or the agent does not start.
pub fn join(runtime: &Runtime, token: &Token) -> Result<Started, Error> {
    if !Path::new(CONFIG_FILE).exists() {
        if agent::is_running() {
            return Err(already_member_error("overlay-agent runs with another configuration file"));
        }
        agent_files::write_configuration(token)?;
        return start_agent(runtime);
    }

    let current_token = self::token()?;
    // The token belongs to this host's cluster if it contains one of this host's keys. The two key lists need not be
    // equal, because they differ during a key rotation. In a cluster with `insecure = true`, both lists are empty.
    let has_common_key =
        current_token.keys == token.keys || current_token.keys.iter().any(|key| token.keys.contains(key));
    if is_unanswered_join(&current_token)? {
        replace_configuration(runtime, &current_token, token)?;
        return start_agent(runtime);
    } else if !has_common_key {
        return Err(already_member_error("this host's cluster uses another key than the one in the token"));
    }

    let started = start_agent(runtime)?;
    if started != Started::Running {
        return Ok(started);
    }
    // Ignore errors: an agent without an address answers no such request, and the caller waits for contact.
    let _ = agent::ask::<Status>(&Request::Join {});
    if !reaches_a_seed(token)? {
        let seeds = token.seeds.iter().join(", ");
        match agent_files::add_seeds(&token.seeds) {
            Ok(()) => signal_agent(Signal::SIGHUP)?,
            Err(error) => runtime.warn(format!("{error}; add the hosts {seeds} to `seeds` in {CONFIG_FILE}")),
        }
    }
    Ok(started)
}

/// Rewrites the agent's configuration file from the join `token`, and reloads or stops a running agent. Does nothing if
/// the file already matches `token`.
fn replace_configuration(runtime: &Runtime, current_token: &Token, token: &Token) -> Result<(), Error> {
    let has_same_seeds = agent_files::seeds_if_unedited(current_token).as_ref() == Some(&token.seeds);
    if has_same_seeds && (current_token.port, &current_token.keys) == (token.port, &token.keys) {
        return Ok(());
    }
    agent_files::write_configuration(token)?;
    runtime.note(format!(
        "no host answered the earlier attempt to join, so {CONFIG_FILE} is rewritten from the new token"
    ));
    if has_systemd() {
        // Ignore errors: if the unit is not installed, `start_agent` reports that later.
        let _ = systemctl(&["stop", agent::PROGRAM]);
    }
    // Without systemd, the agent may still be running. SIGHUP makes it reload its configuration. But a reload cannot
    // change the agent's UDP port, so stop the agent if the port differs.
    signal_agent(if current_token.port == token.port { Signal::SIGHUP } else { Signal::SIGTERM })
}

/// Sends a signal to the agent, if it is running. After SIGTERM, waits until the agent has exited.
fn signal_agent(signal: Signal) -> Result<(), Error> {
    let Listener::Running(Some(process)) = Listener::at(Path::new(OVERLAY_AGENT_SOCKET)) else { return Ok(()) };
    let sent = if signal == Signal::SIGTERM { process.end(signal) } else { process.signal(signal) };
    sent.map_err(|error| Error::new(Code::Io, format!("cannot send {signal} to overlay-agent: {error}")))
}

/// Waits up to [`ANSWER_TIMEOUT`] until the agent reaches one of the hosts in `token`, and returns whether it did.
/// Returns `true` at once if the token lists only this host's own addresses.
fn reaches_a_seed(token: &Token) -> Result<bool, Error> {
    let is_reached = || {
        let hosts = agent::ask_status().map(|status| status.hosts).unwrap_or_default();
        hosts.iter().any(|host| host.alive && token.seeds.contains(&host.address.ip()))
    };
    Ok(are_own_addresses(&token.seeds)? || wait_until(ANSWER_TIMEOUT, POLL_INTERVAL, is_reached))
}

fn are_own_addresses(addresses: &[IpAddr]) -> Result<bool, Error> {
    for address in addresses {
        if !linux::is_own_address(*address)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether an earlier [`join`] wrote the agent's configuration file, but no other host has ever answered.
fn is_unanswered_join(current_token: &Token) -> Result<bool, Error> {
    if agent::may_know_other_hosts() {
        return Ok(false);
    }

    let Some(seeds) = agent_files::seeds_if_unedited(current_token) else { return Ok(false) };
    // Only `join` lists another host in `seeds`.
    Ok(!are_own_addresses(&seeds)?)
}

/// Waits until another host has answered, then tests the hosts' VXLAN ports and returns the agent's status.
///
/// # Errors
/// If no host answers before the timeout.
pub fn wait_for_contact(token: &Token) -> Result<Status, Error> {
    let has_contact = |status: &Status| !status.is_removed && status.hosts.iter().any(|host| host.alive);
    if wait_for_status(has_contact)? {
        return agent::examine_hosts();
    }

    let seeds = token.seeds.iter().join(", ");
    let problems = String::from_iter(agent::status()?.problems.iter().map(|problem| format!("; {}", problem.msg)));
    Err(Error::new(Code::TryAgain, format!("no response from {seeds}{problems}")).with_details(format!(
        "check that overlay-agent runs there, that the token is current, and that UDP port {} is open in both \
         directions; `cnm status` there names a rule that closes it. The agent keeps trying; `cnm cluster leave` \
         stops this host's agent",
        token.port
    )))
}

/// Returns the token with which other hosts join. It contains the addresses of this host and of a few other reachable
/// hosts.
///
/// # Errors
/// If the agent's configuration is missing or not valid.
pub fn token() -> Result<Token, Error> {
    let token = agent::run_binary(&["--token"])?.parse();
    let mut token: Token = token.map_err(|reason| {
        Error::internal(format!("overlay-agent's token is not valid: {reason}"))
            .with_details("install the same version of overlay-agent and cnm")
    })?;

    let hosts = agent::ask_status().map(|status| status.hosts).unwrap_or_default();
    // Add only hosts whose address has the same IP family as this host's. In an IPv4 cluster, a host behind NAT is
    // listed with an IPv6 address that exists only inside the WireGuard tunnels. A joining host could not reach it.
    let is_ipv4 = token.seeds[0].is_ipv4();
    let other_hosts = hosts.iter().filter(|host| host.alive && host.address.is_ipv4() == is_ipv4);
    token.seeds.extend(other_hosts.map(|host| host.address.ip()).take(MAX_TOKEN_SEEDS - 1));
    Ok(token)
}

/// Removes this host from its cluster, stops the agent, and deletes the agent's files. Returns `None` if the agent was
/// not running, in which case the other hosts are not notified.
///
/// # Errors
/// If the host is in no cluster, or has containers in an overlay.
pub fn leave(runtime: &Runtime) -> Result<Option<Removed>, Error> {
    let listener = Listener::at(Path::new(OVERLAY_AGENT_SOCKET));
    let removed = match listener {
        Listener::Running(_) => Some(announce_leaving(runtime)?),
        Listener::Unknown => {
            let msg = format!("cannot connect to {OVERLAY_AGENT_SOCKET}, so overlay-agent may still be running");
            return Err(Error::new(Code::TryAgain, msg).with_details("run `cnm cluster leave` again"));
        }
        _ if Path::new(CONFIG_FILE).exists() => check_no_containers(runtime).map(|()| None)?,
        _ => return Err(Error::config("this host is in no cluster, so there is nothing to leave")),
    };

    if has_systemd() {
        // Ignore errors: the unit may not be installed.
        let _ = systemctl(&["disable", "--now", agent::PROGRAM]);
    }
    if let Listener::Running(Some(process)) = listener {
        process.end(Signal::SIGTERM).map_err(|error| {
            Error::new(Code::Io, format!("cannot stop overlay-agent: {error}")).with_details(
                "stop the process yourself, and run `cnm cluster leave` again to delete the agent's files",
            )
        })?;
    }

    for directory in [OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_DIRECTORY] {
        if Path::new(directory).exists() {
            fs::remove_dir_all(directory).map_err(|error| Error::io("delete", directory, error))?;
        }
    }
    for path in [PENDING_LISTS_FILE, CONFIG_FILE] {
        file::remove(Path::new(path)).map_err(|error| Error::io("delete", path, error))?;
    }
    Ok(removed)
}

/// Asks the agent to announce to the cluster that this host is leaving. Warns if the agent reaches none of the other
/// hosts.
fn announce_leaving(runtime: &Runtime) -> Result<Removed, Error> {
    let removed: Removed = agent::require(&Request::Leave {})?;
    let hosts = agent::ask_status().map(|status| status.hosts).unwrap_or_default();
    let is_reached = hosts.iter().any(|host| !host.down && host.silence_seconds < MAX_SILENCE_SECONDS);
    if !is_reached && !hosts.is_empty() {
        let name = quote(&removed.host);
        runtime.warn(format!(
            "no other host has answered; if they still list this host, run there: cnm cluster rm {name}"
        ));
    }
    Ok(removed)
}

/// Fails if this host has a container in an overlay. `cnm cluster leave` calls this only if the agent is stopped,
/// because a running agent does the check itself.
fn check_no_containers(runtime: &Runtime) -> Result<(), Error> {
    let configured = store::networks(runtime)?.into_iter().filter(definitions::is_agent_overlay);
    let names: BTreeSet<String> =
        configured.map(|network| network.name).chain(agent_files::claimed_networks()).collect();
    let mut host = Linux::open(None)?;
    for name in names {
        if !lifecycle::connected_endpoints(&mut host, Some(&name))?.is_empty() {
            return Err(Error::config(format!(
                "this host cannot leave the cluster, because it still uses its host subnets in {name}"
            ))
            .with_details("containers on this host are still connected to that overlay; stop them first"));
        }
    }
    Ok(())
}

/// Like [`leave`], but first waits until the agent has noticed that the links of all overlays are deleted.
pub(crate) fn leave_when_idle(runtime: &Runtime) -> Result<Option<Removed>, Error> {
    if agent::is_running() {
        wait_for_status(|status| status.networks.is_empty())?;
    }
    leave(runtime)
}

/// Removes another host from the cluster. Waits while that host's agent may only be restarting.
///
/// # Errors
/// If there is no such host, or its agent is running.
pub fn remove(runtime: &Runtime, host: &str) -> Result<Removed, Error> {
    let try_to_remove = || agent::require(&Request::Remove { host: host.to_owned() });
    let is_temporary = |result: &Result<Removed, Error>| matches!(result, Err(error) if error.code == Code::TryAgain);

    let mut result = try_to_remove();
    if is_temporary(&result) {
        runtime.note(format!("waiting for up to a minute, because the agent of {host} may only be restarting"));
        wait_until(REMOVAL_TIMEOUT, REMOVAL_INTERVAL, || {
            result = try_to_remove();
            !is_temporary(&result)
        });
    }
    result
}

fn already_member_error(reason: &str) -> Error {
    let msg = format!("this host is in a cluster already, or {CONFIG_FILE} remains from an unfinished setup");
    Error::config(msg)
        .with_details(format!("{reason}; to leave the cluster and delete that file, run `cnm cluster leave`"))
}

/// Whether this host is in a cluster, or has the configuration for one.
pub(crate) fn is_member() -> bool {
    Path::new(CONFIG_FILE).exists() || agent::is_running()
}

/// Starts the agent. If this host already has overlay networks, advertises their settings to the cluster.
fn start_agent(runtime: &Runtime) -> Result<Started, Error> {
    if has_systemd() {
        systemctl(&["enable", agent::PROGRAM]).map_err(|error| {
            Error::from(error).with_details(
                "run `cnm install` to install the systemd unit, then: systemctl enable --now overlay-agent",
            )
        })?;
        // `systemctl start` blocks until the agent is ready, or has failed.
        systemctl(&["start", agent::PROGRAM]).map_err(|error| Error::from(error).with_details(agent::diagnose()))?;
        // Docker calls cnm's overlay driver through this socket.
        if programs::find("dockerd", "docker.io").is_ok()
            && let Err(error) = systemctl(&["enable", "--now", "cnm-overlay.socket"])
        {
            runtime.warn(format!(
                "Docker cannot use overlays: {error}; correct that, and run: systemctl enable --now cnm-overlay.socket"
            ));
        }
    } else if !agent::is_running() {
        return Ok(Started::ByUser(agent::find_program()?));
    }

    wait_for_status(|_| true)?;
    store::networks(runtime)?.iter().for_each(definitions::define_existing);
    Ok(Started::Running)
}

/// Polls the agent until its status satisfies `is_wanted`. Returns `false` after the timeout.
///
/// # Errors
/// If the agent still does not answer when the timeout expires.
fn wait_for_status(is_wanted: impl Fn(&Status) -> bool) -> Result<bool, Error> {
    let has_wanted_status = || agent::ask_status().is_ok_and(|status| is_wanted(&status));
    if wait_until(CONTACT_TIMEOUT, POLL_INTERVAL, has_wanted_status) {
        return Ok(true);
    }
    Ok(is_wanted(&agent::status()?))
}
