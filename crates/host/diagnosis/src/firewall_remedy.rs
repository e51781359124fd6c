//! Says how packets get past the firewall rule that has dropped a probe of `cnm trace` or `cnm status`.

use ipnet::IpNet;
use model::{Family, ingress_addresses};
use netfilter::commands::{Admitted, to_remedy, trust_in_firewalld};
use netfilter::refusal::RefusalKind;
use packet_trace::DroppingRule;
use packet_trace::tracer::HookPoint;

const DELETE_UFW_RULE: &str = "find the rule with `ufw status numbered`, and remove it with `ufw delete NUMBER`";

/// Returns the remedy that admits `packets`, which are `None` for a ping. Only ufw's explicit rules are overridden,
/// because ufw keeps the exception with them.
pub(crate) fn for_connection(rule: &DroppingRule, packets: Option<Admitted>) -> Option<String> {
    let refusal = &rule.refusal;
    match (refusal.program(), packets) {
        (Some("firewalld"), _) if refusal.hook == HookPoint::Forward => advise_forwarding_in_firewalld(rule),
        (None, _) if refusal.kind == RefusalKind::Explicit => None,
        (_, None) => refusal.is_ufw_user_rule().then(|| DELETE_UFW_RULE.into()),
        (_, Some(packets)) => {
            // Each host uses another ingress address for the same container.
            let server = packets.server.filter(|server| !ingress_addresses(Family::of(server.addr())).contains(server));
            let packets =
                Admitted { client: packets.client.map(with_all_pods), server: server.map(with_all_pods), ..packets };
            Some(to_remedy(&refusal.admit(&packets, &rule.text)?))
        }
    }
}

/// Returns the remedy for a probe that stands for all connections from `clients` to a port. `clients` is `None` for
/// other machines, which must not be admitted to the host itself.
pub(crate) fn for_sample(rule: &DroppingRule, clients: Option<IpNet>) -> Option<String> {
    if rule.refusal.is_ufw_user_rule() {
        return Some(DELETE_UFW_RULE.into());
    }
    if rule.refusal.program().is_none() || clients.is_none() && rule.refusal.hook != HookPoint::Forward {
        return None;
    }
    for_connection(rule, Some(Admitted { client: clients, server: None, ..rule.connection.clone()? }))
}

fn advise_forwarding_in_firewalld(rule: &DroppingRule) -> Option<String> {
    let source = rule.host_packet?.source.ip();
    match pod_routes::accepted_subnet(source.into()) {
        Ok(Some(pods)) if !rule.refusal.precedes_firewalld_zone() => Some(format!(
            "run `{}`; to cover future nodes, too, replace {pods} by the cluster's --cluster-cidr",
            trust_in_firewalld(pods)
        )),
        _ if rule.is_redirected => {
            Some("firewalld refuses published ports if /etc/firewalld/firewalld.conf has StrictForwardPorts=yes".into())
        }
        _ => None,
    }
}

/// Widens a pod's address or a node's `podCIDR` to the subnet of all pods, because a pod's address soon belongs to
/// another pod. Other addresses stay as they are, also after an error.
pub(crate) fn with_all_pods(subnet: IpNet) -> IpNet {
    pod_routes::accepted_subnet(subnet).ok().flatten().unwrap_or(subnet)
}
