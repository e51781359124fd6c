//! Detects that systemd is still starting Docker. During that time, cnm must avoid two things:
//!
//! - Enabling IPv6 forwarding. Docker protects the host by setting the policy of the `FORWARD` chain to drop, but only
//!   if it finds forwarding still off.
//! - Waiting for Docker's API, which responds only after Docker has restarted its containers.

use std::fs;

use crate::daemon::has_systemd;
use crate::programs::systemctl;

/// Whether IPv6 forwarding is off, and must stay off until systemd has started Docker.
///
/// Docker 28 sets the policy of `FORWARD` to drop only if it enables forwarding itself. If cnm enabled forwarding
/// first, the policy would stay accept, and the host would forward packets that Docker normally blocks.
///
/// The problem cannot be avoided by starting cnm's systemd units after Docker, because Docker needs `overlay-agent` and
/// cnm's network driver while it starts.
#[must_use]
pub fn must_delay_ipv6_forwarding() -> bool {
    let is_off = fs::read_to_string("/proc/sys/net/ipv6/conf/all/forwarding").is_ok_and(|value| value.trim() == "0");
    is_off && is_docker_starting()
}

/// Whether systemd is starting `docker.service`.
///
/// This asks systemd instead of Docker, because a request to `docker.sock` could start Docker (socket activation).
#[must_use]
pub fn is_docker_starting() -> bool {
    has_systemd()
        && systemctl(&["show", "--property=ActiveState,Job", "docker.service"]).is_ok_and(|output| is_starting(&output))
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
