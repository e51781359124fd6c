//! The checks of `cnm status` for DNS servers that are not cnm's: the host's, and podman's.

use std::collections::BTreeSet;
use std::time::Duration;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::name_or_sandbox;
use cni_runtime::metadata::Origin;
use model::{KernelNames, Problem, is_shared_group};
use networks::store::subnets::{describe_hidden_dns_server, host_dns_servers};
use packet_trace::{Answer, Container, Namespace, ask};
use resolver_client::{Directory, OwnServers};
use system::message::quote;
use system::wait::try_wait_until;

use super::Scope;
use super::findings::Findings;
use crate::trace::aardvark;

/// How long to wait for a DNS server of the host.
const WAIT: Duration = Duration::from_secs(2);

/// How long podman may take to name the servers of a container that it is starting.
const WAIT_FOR_PODMAN: Duration = Duration::from_secs(5);

/// Reports the DNS servers of the host that one of the networks hides, a silent aardvark-dns, and the containers
/// whose servers podman does not name.
pub(super) fn examine(findings: &mut Findings, scope: Scope<'_>) {
    let examined = Namespace::host().and_then(|host| {
        examine_host_servers(findings, &host, scope);
        examine_pending_servers(findings, scope)?;
        examine_aardvark(findings, &host, scope)
    });
    findings.ok_or_record("other programs' DNS servers", examined);
}

fn examine_host_servers(findings: &mut Findings, host: &Namespace, scope: Scope<'_>) {
    // The server may also be a container, even on another host, so only its silence counts.
    for server in host_dns_servers() {
        let has_server = |network: &&NetworkConfig| network.ip_subnets().iter().any(|subnet| subnet.contains(&server));
        if let Some(network) = scope.networks.iter().find(has_server)
            && host.link_to_neighbour(server).is_some_and(|link| is_shared_group(link.group))
            && scope.attachments.all().iter().flat_map(SavedResult::ips).all(|address| address != server)
            && matches!(ask(host, server, "invalid", WAIT), Answer::NoResponse(_))
        {
            findings.add_warning(&network.name, describe_hidden_dns_server(server));
        }
    }
}

/// Warns of the first container whose queries the resolver holds, because podman has not named its servers.
fn examine_pending_servers(findings: &mut Findings, scope: Scope<'_>) -> Result<(), Error> {
    for saved in scope.networks.iter().flat_map(|network| scope.attachments.of(&network.name)) {
        let tag = saved.id.tag().to_string();
        let is_known = || OwnServers::read(&tag).map(|servers| !matches!(servers, Some(OwnServers::Pending(_))));
        if !try_wait_until(WAIT_FOR_PODMAN, Duration::from_millis(50), is_known)? {
            let container = name_or_sandbox(saved);
            let msg = format!("the DNS queries of {container} wait, because podman has not named its DNS servers");
            let log = Directory::unlocked().log();
            let advice =
                format!("`podman inspect {}` must work; {} has its error, if any", quote(&container), log.display());
            findings.add_warning(&saved.id.network, Error::internal(msg).with_details(advice));
            break;
        }
    }
    Ok(())
}

/// A query without a response takes seconds. So a problem ends the search, and a warning ends it for its network.
fn examine_aardvark(findings: &mut Findings, host: &Namespace, scope: Scope<'_>) -> Result<(), Error> {
    // After another problem, cnm's own resolver may be the silent one.
    let is_examined =
        |network: &&NetworkConfig| network.metadata.origin == Origin::Podman && !findings.has_problem_in(&network.name);
    let mut asked = BTreeSet::new();
    for network in Vec::from_iter(scope.networks.iter().filter(is_examined)) {
        for saved in scope.attachments.of(&network.name).filter(|saved| asked.insert(&saved.id.container)) {
            // The container may have ended.
            let netns = scope.attachments.locator().path(saved);
            let Ok(container) = Namespace::of(&Container { netns, ..Container::default() }) else { continue };
            if let Some(problem) = aardvark::explain_silence(host, &container, &name_or_sandbox(saved))? {
                findings.add(Problem { network: Some(network.name.clone()), ..problem });
                break;
            }
        }
        if findings.has_problem_in(&network.name) {
            break;
        }
    }
    Ok(())
}
