//! Checks that the policy of iptables' `FORWARD` chain protects the containers on Docker's own bridges.
//!
//! Docker 27 and older need the policy DROP to block unpublished ports, but set it only if IP forwarding is off when
//! Docker starts. cnm or another program may have enabled forwarding earlier, so `cnm status` runs this check.

use std::path::Path;

use cni_protocol::Error;
use model::Problem;
use system::programs;

use super::findings::Findings;

/// A directory that Docker's daemon creates when it starts. If it is missing, Docker is not running.
const DOCKER_DIRECTORY: &str = "/run/docker/libnetwork";

/// Warns if Docker relies on the policy DROP in `FORWARD`, but the policy is ACCEPT. This is only a warning, because
/// the administrator may have chosen ACCEPT, or may use another firewall.
pub(super) fn examine(findings: &mut Findings) {
    if matches!(Path::new(DOCKER_DIRECTORY).try_exists(), Ok(false)) {
        return;
    }

    let rules = list_filter_rules();
    if rules.as_deref().is_ok_and(accepts_unpublished_ports) {
        findings.add(Problem::warning(
            "iptables lets other machines reach unpublished ports of Docker's own containers: the policy of FORWARD \
             is ACCEPT. Docker does not set it to DROP if IP forwarding is already enabled when Docker starts",
            "unless this host is a router, run `iptables -P FORWARD DROP`; to make this permanent, run \
             `systemctl edit docker`, and add `ExecStartPre=iptables -w -P FORWARD DROP` under [Service]",
        ));
    }
    findings.record_check("Docker's policy of FORWARD", rules.map(drop));
}

/// Returns the output of `iptables -S`. It runs plain `iptables`, as Docker does, so it sees Docker's rules whether
/// that command is `iptables-nft` or `iptables-legacy`.
fn list_filter_rules() -> Result<String, Error> {
    let iptables = programs::find("iptables", "iptables")?;
    Ok(programs::run(&iptables, &["-w", "-S"], "")?)
}

/// Whether the output of `iptables -S` shows a bridge of Docker 27 or older, and `FORWARD` accepts by default.
///
/// Those versions are recognised by their rule `-A FORWARD -o BRIDGE -j DOCKER`. Docker 28 has no such rule, and does
/// not rely on the policy: its chain `DOCKER` drops packets to unpublished ports.
fn accepts_unpublished_ports(rules: &str) -> bool {
    let has_bridge = rules.lines().any(|rule| rule.starts_with("-A FORWARD -o ") && rule.ends_with(" -j DOCKER"));
    let refusals = ["-P FORWARD DROP", "-A FORWARD -j DROP", "-A FORWARD -j REJECT"];
    let refuses_by_default = rules.lines().any(|rule| refusals.iter().any(|refusal| rule.starts_with(refusal)));
    has_bridge && !refuses_by_default
}

#[cfg(test)]
mod tests {
    use super::accepts_unpublished_ports;

    #[test]
    fn a_final_reject_protects_like_the_policy() {
        let rules = "-P FORWARD ACCEPT\n-A FORWARD -o docker0 -j DOCKER\n";
        assert!(accepts_unpublished_ports(rules));
        assert!(!accepts_unpublished_ports(&rules.replace("ACCEPT", "DROP")));
        assert!(!accepts_unpublished_ports(&format!("{rules}-A FORWARD -j REJECT --reject-with icmp-host-prohibited")));
    }
}
