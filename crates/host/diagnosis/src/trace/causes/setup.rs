//! Explains a probe that is lost because another program has changed a container's links, routes or firewall rules.

use packet_trace::{Cause, CauseKind, DroppingRule, Fault};

use super::Failure;
use crate::trace::inventory::{Engine, KnownContainer, State};
use crate::trace::remedy::Correctable;

const RESTART_DOCKER: &str =
    "restart Docker, which restores its rules unless /etc/docker/daemon.json has \"iptables\": false";

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { report, cause, .. } = *failure;
    let explanations = [explain_missing_masquerading, explain_flushed_docker, explain_reloaded_firewalld];
    if let Some(cause) = explanations.iter().find_map(|explain| explain(failure)) {
        return Some(cause);
    }

    // A repair cannot help against an administrator's rule or route, or once the probe has left the host.
    let may_help = match cause.kind {
        // ufw and firewalld may close a published port, although cnm's rules are complete.
        CauseKind::Firewall => {
            let is_overridden = |rule: &DroppingRule| !rule.is_redirected || rule.refusal.program().is_none();
            cause.is_in_forward_hook && cause.default_rule().is_some_and(is_overridden)
        }
        CauseKind::Routing => cause.fault == Some(Fault::MissingRoute),
        CauseKind::Link | CauseKind::Neighbour | CauseKind::Untraced => {
            report.departure.is_none() || failure.server().is_some()
        }
        _ => false,
    };
    if !may_help {
        return None;
    }
    failure.facts.differences.first().map(|difference| {
        let text = format!("{}; cnm's setup has been changed: {}", cause.text, difference.text);
        Cause { text, ..cause.clone() }.with_advice(&difference.remedy)
    })
}

/// Explains a probe that has left the host with the container's address, although its network should masquerade it.
fn explain_missing_masquerading(failure: &Failure<'_>) -> Option<Cause> {
    let client = failure.connection.isolated_client()?;
    let departure = failure.report.departure.filter(|departure| departure.tunnel_peer.is_none())?;
    // The administrator may have exempted the destination from NAT.
    if departure.has_postrouting_rule {
        return None;
    }
    let network = &client.attachment_with(departure.source)?.network;
    let is_for_outside = network.subnet_with(departure.destination.ip()).is_none();
    if failure.cause.kind != CauseKind::Unknown || !is_for_outside || !network.masquerades || departure.source.is_ipv6()
    {
        return None;
    }
    let text = format!("the network {} should masquerade the packet, but no firewall rule does", network.name);
    let mut cause = explain_missing_rule(failure, client, text);
    if network.is_of_netavark() && cause.advice.is_none() {
        cause = cause.with_advice(reload(client));
    }
    // cnm leaves some destinations unmasqueraded on purpose. Its rules are then intact, and there is no remedy.
    if cause.advice.is_some() { Some(Cause { kind: CauseKind::Firewall, ..cause }) } else { None }
}

/// Explains that firewalld refuses the packets of a netavark container. netavark puts its subnets into the zone
/// `trusted`, but only until firewalld is reloaded.
fn explain_reloaded_firewalld(failure: &Failure<'_>) -> Option<Cause> {
    let rule = failure.cause.default_rule().filter(|rule| rule.refusal.program() == Some("firewalld"))?;
    let source = rule.host_packet?.source.ip();
    let container = failure.connection.inventory.with_address(source)?;
    let network = &container.attachment_with(source)?.network;
    if container.engine != Engine::Podman || !container.saved_results.is_empty() || network.is_internal {
        return None;
    }
    let text = format!("firewalld does not trust the network {}, as happens after its reload", network.name);
    Some(failure.restate(text).with_advice(Correctable::ReloadedFirewalld))
}

/// Explains that iptables has dropped the packet of a Docker container by the policy that Docker sets, because the
/// rules before that policy are gone.
fn explain_flushed_docker(failure: &Failure<'_>) -> Option<Cause> {
    let rule = failure.cause.default_rule().filter(|rule| rule.table == "ip filter" && rule.chain == "FORWARD")?;
    let mut containers = [failure.connection.isolated_client(), failure.server()].into_iter().flatten();
    let container = containers.find(|container| container.engine == Engine::Docker)?;
    // A catch-all rule may only precede Docker's rules.
    if !rule.refusal.is_policy() || rule.refusal.has_passed_docker() || rule.refusal.program().is_some() {
        return None;
    }
    let text = "iptables drops forwarded packets by default, and has none of Docker's rules".to_owned();
    Some(explain_missing_rule(failure, container, text))
}

/// Restates a cause as `text`, which says that one of a container's firewall rules has not applied. Advises the command
/// with which the rule's owner restores it.
pub(super) fn explain_missing_rule(failure: &Failure<'_>, container: &KnownContainer, text: String) -> Cause {
    if let Some(difference) = failure.facts.differences.iter().find(|difference| difference.inode == container.inode) {
        let cause = failure.restate(format!("{text}; cnm's setup has been changed"));
        return Cause { detail: Some(difference.text.clone()), ..cause }.with_advice(&difference.remedy);
    }
    let advice = match container.engine {
        Engine::Docker => Some(RESTART_DOCKER.to_owned()),
        // podman reloads only the networks of a container that runs.
        Engine::Podman if container.state == State::Paused => Some(Correctable::Paused(container).into()),
        Engine::Podman if container.saved_results.is_empty() => Some(reload(container)),
        _ => None,
    };
    Cause { advice, ..failure.restate(text) }
}

fn reload(container: &KnownContainer) -> String {
    Correctable::LostByNetavark(container.infra_container.as_ref().unwrap_or(&container.name)).into()
}
