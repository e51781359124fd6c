//! Reads the state of a container from the kernel and from podman's files. That takes microseconds, whereas a run of
//! podman takes a tenth of a second. But the files are no interface, so their content only says when to ask podman.

use std::fs;
use std::path::Path;

use model::Readiness;

use super::conmon::Conmon;
use crate::container::{HealthCheck, health_of_status};

/// Returns the health in the log of a container's checks. `None` if the log is not at its usual place.
#[must_use]
pub fn last_health(conmon: &Conmon) -> Option<Readiness> {
    // The PID file is `CONTAINER/userdata/pidfile`.
    let log = Path::new(conmon.pid_file()?).parent()?.with_file_name("healthcheck.log");
    let check: HealthCheck = serde_json::from_slice(&fs::read(log).ok()?).ok()?;
    Some(health_of_status(&check.status))
}

/// Whether the control group of a process is frozen. `None` if that is unknown.
#[must_use]
pub fn is_frozen(pid: u32) -> Option<bool> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let find_group = |controller| groups.lines().find_map(|line| Some(line.split_once(controller)?.1));
    // The kernel lists the groups of version 1 even if only version 2 is mounted here.
    if let Some(group) = find_group(":freezer:")
        && let Ok(state) = fs::read_to_string(format!("/sys/fs/cgroup/freezer{group}/freezer.state"))
    {
        return Some(state.trim() == "FROZEN");
    }
    let events = fs::read_to_string(format!("/sys/fs/cgroup{}/cgroup.events", find_group("0::")?)).ok()?;
    Some(events.contains("frozen 1"))
}
