//! The reconciliation loop of `cnm-kubernetes` in the routed modes (`vxlan`, `direct` and `wireguard`).
//!
//! The loop watches the Node objects, and applies most changes at once. Every two seconds, it also runs a round. A
//! separate thread enforces the NetworkPolicies. Pods still start and stay reachable while the loop is not running.

use std::net::IpAddr;
use std::sync::PoisonError;
use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::node_api::NodeEvent;
use cnm_kubernetes::routed::metrics::Metrics;
use cnm_kubernetes::routed::{RoutedNode, metrics};
use cnm_kubernetes::settings::Settings;
use cnm_kubernetes::{files, network_file};
use fast_path::{FastPath, HostKind};
use futures_util::StreamExt;
use kube::Client;
use model::Problem;
use pod_routes::Update;
use system::log;
use tokio::signal::unix::Signal;
use tokio::time::{Instant, sleep_until};

use crate::policy::{NodeState, PolicyThread};
use crate::repairer::Repairer;
use crate::{api, events};

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait when a Node event requires a full reconciliation. The delay lets one reconciliation handle a burst
/// of events.
const SETTLING_TIME: Duration = Duration::from_millis(50);
/// The reason of the Event that says that the container runtime does not find cnm's plugins.
const DIRECTORY_MISMATCH: &str = "PluginDirectoryMismatch";

/// Watches the Kubernetes nodes and reconciles this node's pod network, until SIGTERM.
pub(crate) async fn run(settings: &Settings, client: &Client, mut terminate: Signal) -> anyhow::Result<()> {
    let metrics = metrics::serve(settings.metrics)
        .inspect_err(|error| {
            log::warn(format!(
                "cannot {error:#}; cnm runs without metrics: set METRICS_ADDRESS to a free address and port"
            ));
        })
        .unwrap_or_default();
    let mut node = RoutedNode::new(settings.clone())?;
    let mut repairer = Repairer::default();
    let policies = PolicyThread::start(settings)?;
    let _fast_path = FastPath::start(HostKind::KubernetesNode).context("start the thread of the fast path")?;
    let watch_nodes = || api::parse_nodes(policies.read_claims_from(api::watch_node_objects(client)));
    let mut events = watch_nodes();
    let mut reporter = Reporter { api_service: settings.api_service, ..Reporter::default() };
    let mut previous_address = None;
    let mut next_round = Instant::now() + INTERVAL;

    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            error = repairer.failure() => return Err(error),
            Some(event) = events.next() => {
                let lists_all_nodes = matches!(event, Ok(NodeEvent::All(_)));
                if node.handle(event) == Update::NeedsFullSync {
                    next_round = next_round.min(Instant::now() + SETTLING_TIME);
                }
                if lists_all_nodes {
                    policies.configure(node_state(&node));
                }
                continue;
            }
            () = sleep_until(next_round) => {}
        }

        policies.configure(node_state(&node));
        network_file::check_directories()?;
        let mut problems =
            node.run_round(async |patch| api::patch_node(client, &settings.routed.node, patch).await).await;
        if let Some(mismatch) = node.directory_mismatch()
            && !reporter.logged_problems.contains(mismatch)
            && problems.contains(mismatch)
        {
            tokio::spawn(events::warn(client.clone(), settings.clone(), DIRECTORY_MISMATCH, mismatch.to_string()));
        }
        if node.has_network()
            && let Err(error) = repairer.start()
        {
            problems.push(Problem::critical(
                format!("{error:#}"),
                "cnm tries again by itself; until `cnm repair --watch` starts, the pods' firewall rules are not \
                 restored if another program deletes them",
            ));
        }

        let address = node.address();
        if previous_address.is_some() && address != previous_address {
            // This node's IP address has changed, so restart the watch of the Node objects. The watch's TCP connection
            // may still use the old address, and would then hang until it times out.
            events = watch_nodes();
        }
        previous_address = address;

        let policy = policies.report()?;
        problems.extend_from_slice(&policy.problems);
        *metrics.lock().unwrap_or_else(PoisonError::into_inner) = Metrics { policy, ..node.metrics(&problems) };
        reporter.report(problems)?;
        next_round = Instant::now() + INTERVAL;
    }
    repairer.stop().await;
    Ok(())
}

/// Returns the data about the nodes that the thread for NetworkPolicies needs.
fn node_state(node: &RoutedNode) -> NodeState {
    NodeState { enforcement: node.enforcement(), pod_cidrs: node.pod_cidrs(), address: node.address() }
}

/// Publishes the node's current problems for the readiness probe and for `cnm status`, and logs new problems.
#[derive(Default)]
struct Reporter {
    logged_problems: Vec<Problem>,
    was_connected: bool,
    api_service: Option<IpAddr>,
}

impl Reporter {
    fn report(&mut self, problems: Vec<Problem>) -> anyhow::Result<()> {
        for problem in &problems {
            if !self.logged_problems.contains(problem) {
                log::warn(problem);
            }
        }
        let is_connected = problems.iter().all(Problem::is_warning);
        if is_connected && !self.was_connected {
            log::info("this node is connected");
        }

        let unready_reason = problems.iter().find(|problem| problem.is_critical()).map(ToString::to_string);
        files::report_readiness(unready_reason.as_deref())?;
        pod_routes::status::write(&problems, self.api_service).context("cannot write the state for `cnm status`")?;

        self.logged_problems = problems;
        self.was_connected = is_connected;
        Ok(())
    }
}
