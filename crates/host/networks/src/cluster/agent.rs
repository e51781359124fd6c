//! Sends requests to this host's `overlay-agent`. If the agent does not answer, this module also finds out why.

use std::env;
use std::path::{Path, PathBuf};

use agent_protocol::status::Status;
use agent_protocol::{CONFIG_FILE, NO_CLUSTER_ADVICE, ProblemJson, Request};
use cni_protocol::{Code, Error};
use model::{OVERLAY_AGENT_DIRECTORY, OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_SOCKET, Problem};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use system::daemon::has_systemd;
use system::process::{self, Call};
use system::programs;

use super::agent_files;
use crate::daemon_socket::Listener;

/// The name of the agent's binary and of its systemd unit.
pub const PROGRAM: &str = "overlay-agent";

/// Sends a request to the agent, and returns the response.
///
/// # Errors
/// [`Code::NotAvailable`] if the agent does not answer. If it refuses the request: [`Code::TryAgain`] if waiting may
/// help, and otherwise a configuration error.
pub fn ask<T: DeserializeOwned>(request: &Request) -> Result<T, Error> {
    let response = plugin_process::ask_overlay_agent(&json!(request).to_string())
        .map_err(|error| Error::new(Code::NotAvailable, format!("overlay-agent does not answer: {error}")))?;
    let response: Value = serde_json::from_str(&response).map_err(invalid_response)?;
    match serde_json::from_value::<ProblemJson>(response["error"].clone()).map(Problem::from) {
        Ok(Problem { msg, details, .. }) if response["temporary"] == true => {
            Err(Error::new(Code::TryAgain, msg).with_details(details))
        }
        Ok(Problem { msg, details, .. }) => Err(Error::config(msg).with_details(details)),
        Err(_) => serde_json::from_value(response).map_err(invalid_response),
    }
}

/// Like [`ask`], but if the agent does not answer, the error also says why, and how to start the agent.
pub fn require<T: DeserializeOwned>(request: &Request) -> Result<T, Error> {
    ask(request).map_err(|error| if error.code == Code::NotAvailable { error.with_details(diagnose()) } else { error })
}

/// Returns the agent's view of the cluster. The agent pings the other hosts for this, but does not test their VXLAN
/// ports.
pub fn status() -> Result<Status, Error> {
    require(&Request::Status {})
}

/// Like [`status`], but does not find out why the agent does not answer.
pub(crate) fn ask_status() -> Result<Status, Error> {
    ask(&Request::Status {})
}

/// Returns the agent's status, both parsed and as JSON. The JSON keeps any fields of a newer agent that `Status` lacks.
pub fn status_with_json() -> Result<(Status, Value), Error> {
    let json: Value = require(&Request::Status {})?;
    Ok((serde_json::from_value(json.clone()).map_err(invalid_response)?, json))
}

/// Like [`status`], but the agent also sends test packets to the other hosts' VXLAN ports. Falls back to the plain
/// status if that request fails.
pub fn examine_hosts() -> Result<Status, Error> {
    let Ok(json) = ask(&Request::Examine {}) else { return status() };
    serde_json::from_value(json).map_err(invalid_response)
}

fn invalid_response(error: serde_json::Error) -> Error {
    Error::new(Code::Decoding, format!("overlay-agent's response is invalid: {error}"))
        .with_details("install the same version of overlay-agent and cnm")
}

/// Whether a process listens on the agent's socket.
pub fn is_running() -> bool {
    matches!(Listener::at(Path::new(OVERLAY_AGENT_SOCKET)), Listener::Running(_))
}

/// Whether this host may have an agent, running or not. Without one, its overlays have no other hosts.
pub fn is_set_up() -> bool {
    // An agent that has run without `CONFIG_FILE` uses another file.
    let ids = [OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_DIRECTORY].map(|directory| Path::new(directory).join("id"));
    ids.into_iter().chain([CONFIG_FILE.into()]).any(|file| !matches!(file.try_exists(), Ok(false)))
}

/// Whether this host's agent knows another host, or has known one before it was stopped.
pub(crate) fn may_know_other_hosts() -> bool {
    agent_files::may_remember_hosts() || ask_status().is_ok_and(|status| !status.hosts.is_empty())
}

/// Returns advice that says why the agent does not answer, and what to do.
pub(crate) fn diagnose() -> String {
    if is_running() {
        return "it runs, but is overloaded, suspended or waiting for an address; see `journalctl -u overlay-agent`, \
                and try again"
            .to_owned();
    }

    let start_advice = "start it with: systemctl start overlay-agent";
    if !Path::new(CONFIG_FILE).exists() {
        return if is_set_up() { start_advice } else { NO_CLUSTER_ADVICE }.to_owned();
    }
    if let Err(error) = run_binary(&["--check"]) {
        return format!("{error}; correct that error. When `overlay-agent --check` passes, {start_advice}");
    }
    match failure_in_journal("overlay-agent.service") {
        Some(reason) => format!("it has failed: {reason}; see `journalctl -u overlay-agent`, and {start_advice}"),
        None if has_systemd() => start_advice.to_owned(),
        None => format!("start it with: {}", find_program().unwrap_or_else(|_| PROGRAM.into()).display()),
    }
}

/// Returns the last log line of a failed systemd unit, or else the unit's `Result`. `None` if the unit has not failed.
pub fn failure_in_journal(unit: &str) -> Option<String> {
    if !has_systemd() {
        return None;
    }
    let result = programs::systemctl(&["show", "--property=Result", "--value", unit]).ok()?;
    if matches!(result.trim(), "" | "success") {
        return None;
    }

    // A process that a signal has ended (`CLD_KILLED`, `CLD_DUMPED`) has not logged why, unless a panic has aborted it.
    let property = |name: &str| programs::systemctl(&["show", &format!("--property={name}"), "--value", unit]).ok();
    let signal = property("ExecMainStatus")?.trim().parse::<i32>().ok()?;
    if matches!(property("ExecMainCode")?.trim(), "2" | "3") && signal != system::running::Signal::SIGABRT as i32 {
        let remark = if result.trim() == "oom-kill" { ", because the host was out of memory" } else { "" };
        return Some(format!("it was killed by signal {signal}{remark}"));
    }

    // Match `_SYSTEMD_UNIT`, because `--unit` would also show systemd's own messages about the unit.
    let arguments = ["--lines=1", "--output=cat", "--quiet", &format!("_SYSTEMD_UNIT={unit}")];
    let line = programs::find("journalctl", "systemd").and_then(|program| programs::run(&program, &arguments, ""));
    Some(line.ok().filter(|line| !line.trim().is_empty()).unwrap_or(result).trim().to_owned())
}

/// Finds the agent's binary in the directory of the running program, or else in `PATH`.
pub(crate) fn find_program() -> Result<PathBuf, Error> {
    if let Ok(path) = env::current_exe().map(|path| path.with_file_name(PROGRAM))
        && path.is_file()
    {
        return Ok(path);
    }
    Ok(programs::find(PROGRAM, "cnm")?)
}

/// Runs the agent's binary with a one-shot flag such as `--check`, and returns its output. On failure, the error
/// contains its stderr.
pub(crate) fn run_binary(arguments: &[&str]) -> Result<String, Error> {
    let program = find_program()?;
    let output =
        process::run(&Call { arguments, ..Call::new(&program) }).map_err(|error| Error::io("run", &program, error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }

    let log = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = log.lines().filter(|line| !line.is_empty()).collect();
    // Drop the log level, because cnm prints its own `error:`.
    Err(Error::config(lines.join(": ").trim_start_matches("ERROR ")))
}
