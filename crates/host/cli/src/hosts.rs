//! Formats the state of the cluster's other hosts, for commands like `cnm status` and `cnm cluster ls`.

use agent_protocol::status::{Host, TestedPort};

use crate::output::{Style, cell};

/// Returns the state of a host's agent. It is `running` while its heartbeats arrive, and `silent` when they have
/// stopped. It is `down` if the host answers no pings either.
pub(crate) fn agent_state(host: &Host) -> &'static str {
    match host {
        Host { alive: true, .. } => "running",
        Host { down: true, .. } => "down",
        Host { .. } => "silent",
    }
}

/// Formats the round-trip time to a host, like `2.1 ms`. Empty if the host has not answered.
pub(crate) fn round_trip(host: &Host) -> String {
    host.round_trip_seconds.map(|seconds| format!("{:.1} ms", seconds * 1000.0)).unwrap_or_default()
}

/// Formats the time since the last contact with a host, like `4.0 s ago`, `7 min ago` or `5 h ago`.
pub(crate) fn last_contact(seconds: f64) -> String {
    match seconds {
        0.0..120.0 => format!("{seconds:.1} s ago"),
        120.0..7200.0 => format!("{:.0} min ago", seconds / 60.0),
        _ => format!("{:.0} h ago", seconds / 3600.0),
    }
}

/// Returns a table of hosts with the results of their VXLAN port tests. Such a test sends UDP packets to the other
/// host's VXLAN port and back, to find out whether the port is open, and to measure the path MTU.
pub(crate) fn port_test_table(hosts: &[Host], style: Style) -> String {
    let rows: Vec<_> = hosts.iter().map(port_test_row).collect();
    style.table(["HOST", "ADDRESS", "AGENT", "ROUND TRIP", "VXLAN PORT", "PATH MTU", "VERSION"], &rows)
}

fn port_test_row(host: &Host) -> [String; 7] {
    let describe = |port: &TestedPort| format!("{} {}", port.address.port(), if port.open { "open" } else { "closed" });
    let mut ports: Vec<String> = host.ports.iter().map(describe).collect();
    ports.dedup();
    let mtu = host.ports.iter().filter_map(|port| port.path_mtu).min();
    [
        cell(&host.name),
        host.address.ip().to_string(),
        agent_state(host).to_owned(),
        round_trip(host),
        if ports.is_empty() && host.alive { "not tested".to_owned() } else { ports.join(", ") },
        mtu.map(|mtu| mtu.to_string()).unwrap_or_default(),
        host.version.as_deref().map(cell).unwrap_or_default(),
    ]
}
