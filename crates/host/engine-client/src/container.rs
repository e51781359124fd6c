//! The output of `container inspect`, and the events of containers. Docker and podman describe containers alike.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use model::Readiness;
use nix::libc::SIGTERM;
use serde::Deserialize;
use serde_json::Value;
use system::running::Signal;

/// `SIGRTMIN` and `SIGRTMAX`, as Docker numbers them.
const REAL_TIME_SIGNALS: [(&str, i32); 2] = [("RTMIN", 34), ("RTMAX", 64)];

/// A container, as its engine describes it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[expect(missing_docs, reason = "the fields are those of `docker inspect`")]
pub struct ContainerInfo {
    pub id: String,
    name: String,
    pub state: ContainerState,
    pub config: ContainerConfig,
    pub network_settings: ContainerNetworks,
    pub host_config: HostConfig,
}

impl ContainerInfo {
    /// Describes a container of which nothing is known but that it has no process.
    #[must_use]
    pub fn without_process(id: &str) -> Self {
        Self { id: id.to_owned(), ..Self::default() }
    }

    /// Returns the container's name, without Docker's leading slash.
    #[must_use]
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    /// Whether the engine starts the container again by itself.
    #[must_use]
    pub fn has_restart_policy(&self) -> bool {
        !matches!(self.host_config.restart_policy.name.as_str(), "" | "no")
    }

    /// Returns the addresses at `endpoint` that the user has chosen. podman shows that only in the command line.
    #[must_use]
    pub fn static_addresses(&self, endpoint: &EndpointInfo) -> Vec<IpAddr> {
        let words = self.config.create_command.iter().flat_map(|argument| argument.split(['=', ',']));
        let named =
            words.chain([&*endpoint.requested.ipv4, &endpoint.requested.ipv6]).filter_map(|word| word.parse().ok());
        named.filter(|named| endpoint.addresses().any(|own| own == *named)).collect()
    }

    /// Returns the signal with which the engine asks the container to stop.
    #[must_use]
    pub fn stop_signal(&self) -> i32 {
        let signal = &self.config.stop_signal;
        parse_signal(signal.as_str().unwrap_or(&signal.to_string())).unwrap_or(SIGTERM)
    }
}

/// The state of a container's current or last *run*, which lasts from a start of its process to the exit.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerState {
    /// A word like `running`, `paused` or `exited`. Only podman has `stopping`.
    pub status: String,
    /// Whether the container's process runs. Docker also says so for a paused or restarting container.
    pub running: bool,
    paused: bool,
    /// Whether the container has exited, and waits for its engine to start it again.
    pub restarting: bool,
    /// The container's process, or 0.
    pub pid: u32,
    started_at: String,
    finished_at: String,
    exit_code: i32,
    #[serde(rename = "OOMKilled")]
    oom_killed: bool,
    /// Whether the engine has ended the last run, if that is known. podman 5 reports only `true`. For Docker, it is
    /// taken from the recent events.
    pub(crate) stopped_by_user: Option<bool>,
    /// Why the last start has failed. Empty if it has not.
    pub error: String,
    health: HealthCheck,
}

/// The result of a container's health check. The status is empty if there is no check.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct HealthCheck {
    pub(crate) status: String,
}

impl ContainerState {
    /// Whether the container has a process, which may be paused.
    #[must_use]
    pub fn has_process(&self) -> bool {
        self.paused || (self.running && !self.restarting)
    }

    /// Whether the running container has a health check.
    #[must_use]
    pub fn has_health_check(&self) -> bool {
        !self.health.status.is_empty()
    }

    /// Returns the container's readiness as far as its engine decides it.
    #[must_use]
    pub fn health(&self) -> Readiness {
        if self.paused {
            Readiness::Paused
        } else if self.has_process() {
            health_of_status(&self.health.status)
        } else if self.status == "stopping" {
            Readiness::Stopping
        } else {
            // A connected container without a process is about to be started, or started again.
            Readiness::Starting
        }
    }

    /// Returns the exit status of the last run if the program has failed, or has ended by itself right after its start.
    /// `None` if the container was stopped, or may have been.
    #[must_use]
    pub fn crash_status(&self) -> Option<i32> {
        const SHORT_RUN: Duration = Duration::from_secs(5);
        // The statuses after SIGINT, SIGKILL and SIGTERM.
        const SIGNALLED: [i32; 3] = [130, 137, 143];
        // Docker's status for a run that it has lost sight of, as at a power cut.
        const LOST: i32 = 255;
        if self.has_process() || self.stopped_by_user == Some(true) {
            return None;
        }

        let is_short =
            parse_time(&self.finished_at)?.duration_since(self.started_at()?).unwrap_or_default() < SHORT_RUN;
        let has_crashed = if SIGNALLED.contains(&self.exit_code) {
            self.oom_killed || (is_short && self.stopped_by_user == Some(false))
        } else {
            is_short || ![0, LOST].contains(&self.exit_code)
        };
        has_crashed.then_some(self.exit_code)
    }

    /// Returns when the run began. `None` if the container has never run.
    #[must_use]
    pub fn started_at(&self) -> Option<SystemTime> {
        parse_time(&self.started_at)
    }
}

/// What a container was created with, apart from the settings of its host.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerConfig {
    /// The container's labels.
    pub labels: BTreeMap<String, String>,
    /// A name or a number. podman 4 sends a JSON number.
    stop_signal: Value,
    /// The command line that has created a container of podman.
    create_command: Vec<String>,
}

/// The options of `docker run` that concern the host.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HostConfig {
    /// The value of `--network`, like `host` or `container:ID`.
    pub network_mode: String,
    /// The ports that the container has asked to publish.
    pub port_bindings: PortBindings,
    /// The values of `--dns`.
    pub dns: Vec<String>,
    restart_policy: RestartPolicy,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
}

/// A container's endpoints and ports.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerNetworks {
    /// The endpoints, by their network's name.
    pub networks: BTreeMap<String, EndpointInfo>,
    /// The published ports.
    pub ports: PortBindings,
}

/// Published ports, keyed by container port and protocol, like `80/tcp`.
pub type PortBindings = BTreeMap<String, Vec<PortBinding>>;

/// Where on the host a port is published.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[expect(missing_docs, reason = "the fields are those of `docker inspect`")]
pub struct PortBinding {
    pub host_ip: String,
    pub host_port: String,
}

/// An endpoint in the response to `container inspect` or `docker network inspect`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EndpointInfo {
    /// Docker's id of the endpoint.
    #[serde(rename = "EndpointID")]
    pub id: String,
    /// The container's name. It is set only in the response to `docker network inspect`.
    pub name: String,
    /// Docker reports the DNS names since version 25.
    #[serde(rename = "DNSNames")]
    dns_names: Vec<String>,
    aliases: Vec<String>,
    #[serde(rename = "IPAddress")]
    ipv4: String,
    #[serde(rename = "GlobalIPv6Address")]
    ipv6: String,
    /// The addresses that the user has requested.
    #[serde(rename = "IPAMConfig")]
    pub requested: RequestedAddresses,
}

impl EndpointInfo {
    /// Returns the container's DNS names in this network.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.dns_names.iter().chain(&self.aliases)
    }

    /// Returns the container's addresses in this network.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        [&self.ipv4, &self.ipv6].into_iter().filter_map(|address| address.parse().ok())
    }
}

/// The addresses that the user has requested for an endpoint.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct RequestedAddresses {
    /// The addresses of `--link-local-ip`. Docker does not pass them to a driver.
    #[serde(rename = "LinkLocalIPs")]
    pub link_local: Vec<IpAddr>,
    #[serde(rename = "IPv4Address")]
    ipv4: String,
    #[serde(rename = "IPv6Address")]
    ipv6: String,
}

/// What an engine reports about the container with an id. Events come late, twice or never.
#[derive(Debug, Clone)]
pub enum Event {
    /// The container may have changed. For example, it was started, paused or renamed, or has a new health.
    Changed(String),
    /// The engine has sent a signal.
    Signalled(SentSignal),
}

/// A signal that an engine has sent to a container.
#[derive(Debug, Clone)]
pub struct SentSignal {
    /// The container's id.
    pub container: String,
    /// The signal's number.
    pub number: i32,
    /// When the engine has sent the signal.
    pub time: SystemTime,
}

/// Converts the status of an engine's health check. A container without a check has an empty status.
pub(crate) fn health_of_status(status: &str) -> Readiness {
    match status {
        "" | "none" | "healthy" => Readiness::Ready,
        "unhealthy" => Readiness::Unhealthy,
        // This includes podman's states `reset` (after `podman unpause`) and `stopped`.
        _ => Readiness::Starting,
    }
}

/// Parses a signal as `--stop-signal` accepts it: `15`, `TERM`, `sigterm` or `SIGRTMIN+3`.
pub(crate) fn parse_signal(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.trim_prefix("SIG");
    for (prefix, number) in REAL_TIME_SIGNALS {
        if let Some(offset) = name.strip_prefix(prefix) {
            return Some(number + offset.parse::<i32>().unwrap_or(0));
        }
    }
    name.parse().ok().or_else(|| format!("SIG{name}").parse::<Signal>().ok().map(|signal| signal as i32))
}

/// Parses a time of RFC 3339. Docker's times are in UTC, whereas podman's end with an offset like `+01:00`.
fn parse_time(text: &str) -> Option<SystemTime> {
    if text.ends_with('Z') {
        return humantime::parse_rfc3339(text).ok();
    }
    let (local, offset) = text.split_at(text.rfind(['+', '-'])?);
    let local = humantime::parse_rfc3339_weak(local).ok()?;
    let (hours, minutes) = offset[1..].split_once(':')?;
    let minutes = u64::from(hours.parse::<u8>().ok()?) * 60 + u64::from(minutes.parse::<u8>().ok()?);
    let distance = Duration::from_secs(minutes * 60);
    if offset.starts_with('+') { local.checked_sub(distance) } else { local.checked_add(distance) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_states_of_both_engines_are_ranked() {
        let health = |state: &str| serde_json::from_str::<ContainerState>(state).unwrap().health();
        assert_eq!(health(r#"{"Running": true}"#), Readiness::Ready);
        assert_eq!(health(r#"{"Running": true, "Health": {"Status": "", "Log": null}}"#), Readiness::Ready);
        assert_eq!(health(r#"{"Running": true, "Health": {"Status": "healthy"}}"#), Readiness::Ready);
        assert_eq!(health(r#"{"Running": true, "Health": {"Status": "starting"}}"#), Readiness::Starting);
        assert_eq!(health(r#"{"Running": true, "Health": {"Status": "unhealthy"}}"#), Readiness::Unhealthy);
        assert_eq!(health(r#"{"Running": false, "Paused": true}"#), Readiness::Paused);
        assert_eq!(health(r#"{"Running": false, "Status": "stopping"}"#), Readiness::Stopping);
        assert_eq!(health(r#"{"Running": true, "Restarting": true}"#), Readiness::Starting);
        assert_eq!(health(r#"{"Running": false}"#), Readiness::Starting);
    }

    #[test]
    fn stop_signals_are_parsed_in_all_of_dockers_forms() {
        let parsed = ["15", "TERM", "sigquit", "SIGRTMIN+3", "RTMAX-1", "SIGRTMIN", ""].map(parse_signal);
        assert_eq!(parsed, [Some(15), Some(15), Some(3), Some(37), Some(63), Some(34), None]);
    }

    #[test]
    fn start_times_are_parsed_in_any_time_zone() {
        let expected = Some(SystemTime::UNIX_EPOCH + Duration::from_millis(86_400_250));
        for text in ["1970-01-02T00:00:00.25Z", "1970-01-02T05:30:00.25+05:30", "1970-01-01T16:00:00.250-08:00"] {
            assert_eq!(parse_time(text), expected, "{text}");
        }
        assert_eq!(["0001-01-01T00:00:00Z", ""].map(parse_time), [None, None]);
    }

    #[test]
    fn only_a_health_that_is_known_to_be_good_is_ready() {
        assert_eq!(["", "healthy"].map(health_of_status), [Readiness::Ready; 2]);
        assert_eq!(["starting", "reset", "stopped"].map(health_of_status), [Readiness::Starting; 3]);
    }
}
