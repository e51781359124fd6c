//! Reads from the kernel whether a container is paused.

use std::fs;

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
