//! The checks of `cnm status` for the settings of Docker and podman themselves.

use std::path::Path;

use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use installed_runtimes::podman::find_missing_cni;
use installed_runtimes::remedy::{describe_missing_cni, unset_backend_command};
use model::{Family, Problem};
use netfilter::HostFirewall;
use system::programs;

use super::findings::Findings;

/// A directory that Docker's daemon creates when it starts. If it is missing, Docker is not running.
const DOCKER_DIRECTORY: &str = "/run/docker/libnetwork";

/// Warns if Docker relies on the policy DROP in `FORWARD`, but the policy is ACCEPT. This is only a warning, because
/// the administrator may have chosen ACCEPT, or may use another firewall.
///
/// Docker 27 and older need the policy DROP to block unpublished ports, but set it only if IP forwarding is off when
/// Docker starts. cnm or another program may have enabled forwarding earlier.
pub(super) fn examine_docker_policy(findings: &mut Findings) {
    if matches!(Path::new(DOCKER_DIRECTORY).try_exists(), Ok(false)) {
        return;
    }

    let is_open = accepts_unpublished_ports();
    if matches!(is_open, Ok(true)) {
        findings.add(Problem::warning(
            "iptables lets other machines reach unpublished ports of Docker's own containers: the policy of FORWARD \
             is ACCEPT. Docker does not set it to DROP if IP forwarding is already enabled when Docker starts",
            "unless this host is a router, run `iptables -P FORWARD DROP`; to make this permanent, run \
             `systemctl edit docker`, and add `ExecStartPre=iptables -w -P FORWARD DROP` under [Service]",
        ));
    }
    findings.record_check("Docker's policy of FORWARD", is_open.map(drop));
}

/// Whether iptables has a bridge of Docker 27 or older, and `FORWARD` accepts by default.
///
/// Those versions are recognised by their rule `-A FORWARD -o BRIDGE -j DOCKER`. Docker 28 has no such rule, and does
/// not rely on the policy: its chain `DOCKER` drops packets to unpublished ports.
fn accepts_unpublished_ports() -> Result<bool, Error> {
    // Run plain `iptables`, as Docker does, be it `iptables-nft` or `iptables-legacy`. Without it, Docker has no rule.
    let Ok(iptables) = programs::find("iptables", "iptables") else { return Ok(false) };
    let rules = programs::run(&iptables, &["-w", "-S"], "")?;
    let has_bridge = rules.lines().any(|rule| rule.starts_with("-A FORWARD -o ") && rule.ends_with(" -j DOCKER"));
    Ok(has_bridge && !HostFirewall::new(linux::is_own_address).has_iptables_default_drop(Family::V4)?)
}

/// Warns if root's podman refuses every command because of its setting `network_backend`: a switch to CNI that has
/// outlived podman 4.
pub(super) fn examine_podman_backend(findings: &mut Findings) {
    if is_rootless_podman() {
        return;
    }
    if let Some(Some(file)) = findings.ok_or_record("podman's network backend", find_missing_cni()) {
        let advice = format!("run: {}", unset_backend_command(&file));
        findings.add(Problem::warning(format!("podman {}", describe_missing_cni(&file)), advice));
    }
}
