//! The checks of `cnm status` for DNS servers that are not cnm's: the host's, and podman's.

use std::time::Duration;

use cni_protocol::Error;
use cni_runtime::cache::{SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::name_or_sandbox;
use cni_runtime::endpoint::Locator;
use cni_runtime::metadata::Origin;
use model::is_shared_group;
use networks::store::subnets::{describe_hidden_dns_server, host_dns_servers};
use packet_trace::{Answer, Container, Namespace, ask};

use super::findings::{Findings, network_problem};
use crate::trace::aardvark;

/// How long to wait for a DNS server of the host.
const WAIT: Duration = Duration::from_secs(2);

/// Reports a DNS server of the host that `network` hides, and a silent aardvark-dns that its containers need.
pub(super) fn examine(
    findings: &mut Findings,
    network: &NetworkConfig,
    saved_results: &[SavedResult],
) -> Result<(), Error> {
    let subnets = network.ip_subnets();
    // The server may also be a container, even on another host, so only its silence counts.
    for server in host_dns_servers().into_iter().filter(|server| subnets.iter().any(|subnet| subnet.contains(server))) {
        let host = Namespace::host()?;
        let is_routed_to_network = host.link_to_neighbour(server).is_some_and(|link| is_shared_group(link.group));
        let is_container = saved_results.iter().flat_map(SavedResult::ips).any(|address| address == server);
        if is_routed_to_network && !is_container && matches!(ask(&host, server, "invalid", WAIT), Answer::NoResponse(_))
        {
            findings.add_warning(&network.name, describe_hidden_dns_server(server));
        }
    }

    // After another problem, cnm's own resolver may be the silent one.
    if network.metadata.origin != Origin::Podman || findings.has_problem_in(&network.name) {
        return Ok(());
    }
    let host = Namespace::host()?;
    for saved in attached_to(saved_results, &network.name) {
        // The container may have ended.
        let netns = Locator::default().path(saved);
        let Ok(container) = Namespace::of(&Container { netns, ..Container::default() }) else { continue };
        let name = name_or_sandbox(saved);
        if let Some(error) = aardvark::explain_silence(&host, &container, &name)? {
            findings.add(network_problem(&network.name, error.context(name)));
            break;
        }
    }
    Ok(())
}
