//! Detects that systemd is still starting Docker. During that time, cnm must avoid two things:
//!
//! - Enabling IPv6 forwarding.
//! - Waiting for Docker's API, which responds only after Docker has restarted its containers.
//!
//! [`may_activate_docker`] detects that a connection to the API's socket would make systemd start a stopped Docker.

use std::{fs, io};

use model::KernelError;

use crate::daemon::has_systemd;
use crate::log;
use crate::programs::{self, systemctl};

/// Whether IPv6 forwarding is off, and must stay off until systemd has started Docker. Also true if that is
/// unknown, because cnm never turns forwarding off again.
///
/// Docker 28 sets the policy of `FORWARD` to drop only if it enables forwarding itself. If cnm enabled forwarding
/// first, the policy would stay accept, and the host would forward packets that Docker normally blocks.
///
/// The problem cannot be avoided by starting cnm's systemd units after Docker, because Docker needs `overlay-agent` and
/// cnm's network driver while it starts.
#[must_use]
pub fn must_delay_ipv6_forwarding() -> bool {
    match fs::read_to_string("/proc/sys/net/ipv6/conf/all/forwarding") {
        Ok(value) if value.trim() != "0" => return false,
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return false,
        _ => {}
    }

    match ask_whether_docker_starts() {
        Ok(is_starting) => is_starting,
        Err(_) if programs::find("dockerd", "docker.io").is_err() => false,
        Err(error) => {
            log::warn(format!("cannot find out whether Docker is starting, so IPv6 forwarding stays off: {error}"));
            true
        }
    }
}

/// Whether systemd is known to be starting `docker.service`.
#[must_use]
pub fn is_docker_starting() -> bool {
    ask_whether_docker_starts() == Ok(true)
}

/// Whether a connection to Docker's socket could make systemd start Docker: `docker.socket` listens, and
/// `docker.service` is not running, or is about to stop.
pub fn may_activate_docker() -> Result<bool, KernelError> {
    if !has_systemd() {
        return Ok(false);
    }
    let properties = systemctl(&["show", "--property=ActiveState,Job", "docker.socket", "docker.service"])?;
    let (socket, service) = properties.split_once("\n\n").unwrap_or((&properties, ""));
    let is_active = |unit: &str| unit.lines().any(|line| line == "ActiveState=active");
    // `is_starting` is true for any job, including one that stops the service.
    Ok(is_active(socket) && (!is_active(service) || is_starting(service)))
}

/// Asks systemd whether it is starting `docker.service`. A request to `docker.sock` could start Docker (socket
/// activation).
fn ask_whether_docker_starts() -> Result<bool, KernelError> {
    Ok(has_systemd() && is_starting(&systemctl(&["show", "--property=ActiveState,Job", "docker.service"])?))
}

/// Whether the output of `systemctl show` describes a unit that is starting.
///
/// Both `ActiveState` and `Job` must be checked. A unit that waits for its dependencies has a job, but its state is
/// still `inactive`. A unit that waits for an automatic restart has the state `activating`, but no job.
fn is_starting(properties: &str) -> bool {
    properties.lines().any(|line| match line.split_once('=') {
        Some(("ActiveState", state)) => state == "activating",
        Some(("Job", id)) => !id.is_empty(),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::is_starting;

    #[test]
    fn a_unit_starts_while_it_has_a_job_or_is_activating() {
        assert!(is_starting("ActiveState=inactive\nJob=87\n"));
        assert!(is_starting("ActiveState=activating\nJob=\n"));
        for state in ["active", "inactive", "failed"] {
            assert!(!is_starting(&format!("ActiveState={state}\nJob=\n")), "{state}");
        }
    }
}
