//! Decides whether this node uses the mode `overlay`, and runs that mode.
//!
//! The variable `MODE` in cnm's manifest selects a mode. If it is unset, a cluster keeps its current kind of pod
//! network.
//!
//! The mode `overlay` runs as two processes with different privileges:
//! - The child process `cnm-kubernetes agent` (module `agent`) watches the Kubernetes API, runs the daemon
//!   `overlay-agent`, and writes the CNI configuration to a file. It is not allowed to enter network namespaces.
//! - The parent process (module `network`) installs that configuration on the node. It is allowed to enter network
//!   namespaces.
//!
//! COMPAT(0.2.0): the mode `overlay` exists for the clusters that were installed with that release.

pub(crate) mod agent;
pub(crate) mod network;
mod objects;
mod stale_hosts;

use std::time::Duration;

use anyhow::{Context, bail};
use cnm_kubernetes::conflist::parse_overlay_settings;
use cnm_kubernetes::daemon::{Daemon, LastFailure};
use cnm_kubernetes::files;
use cnm_kubernetes::node_api::{Connectivity, NodeEvent, NodePatch};
use cnm_kubernetes::policy::Enforcement;
use cnm_kubernetes::settings::Settings;
use cnm_kubernetes::upgrade::settings_from_nodes;
use futures_util::StreamExt;
use kube::Client;
use pod_routes::{Advertisement, Mode, OverlaySettings};
use system::log;
use tokio::time::{sleep, timeout};

use crate::api;
use crate::policy::{NodeState, PolicyThread};

const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The timeout for listing all nodes. While `cnm-kubernetes` waits for the list, it does not update the file that its
/// liveness probe checks. A longer wait would therefore fail the probe.
const LIST_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the overlay's subnets, MTU and encryption, or `None` if this node does not use the mode `overlay`.
///
/// Looks first at the environment variables from cnm's manifest (`settings`), and at the CNI configuration that is
/// installed on the node. Asks the Kubernetes API only if these two sources are not enough.
pub(crate) async fn find_overlay_settings(
    settings: &Settings,
    client: &Client,
) -> anyhow::Result<Option<OverlaySettings>> {
    if !matches!(settings.mode, None | Some(Mode::Overlay)) {
        return Ok(None);
    }
    let installed = files::read_installed_conflist()?;
    if let Some(current) = installed.as_ref().and_then(parse_overlay_settings) {
        return Ok(settings.overlay(Some(current)));
    }
    // Any other installed configuration belongs to a routed mode. The node stays routed unless `MODE` selects the
    // overlay.
    if settings.mode.is_none() && installed.is_some() {
        return Ok(None);
    }
    if settings.mode == Some(Mode::Overlay) && !settings.subnets.is_empty() {
        return Ok(settings.overlay(None));
    }

    let mut failure = LastFailure::default();
    loop {
        let asked = timeout(LIST_TIMEOUT, ask_cluster(settings, client)).await.context("the API does not answer");
        if let Some(chosen) = failure.ok_or_log(asked.flatten()) {
            return Ok(chosen);
        }
        files::report_readiness(failure.message())?;
        sleep(RETRY_PAUSE).await;
    }
}

/// Reads the overlay's settings from the nodes' annotations. Returns `None` if the cluster uses another mode.
async fn ask_cluster(settings: &Settings, client: &Client) -> anyhow::Result<Option<OverlaySettings>> {
    // Only the mode `overlay` writes a cluster key to cnm's Secret. If there is no key, the cluster uses another mode.
    if settings.mode.is_none() && !objects::has_key(client).await? {
        return Ok(None);
    }
    let Some(NodeEvent::All(nodes)) = api::watch_nodes(client, None).next().await.transpose()? else {
        bail!("the Kubernetes API has not returned the list of nodes");
    };
    settings_from_nodes(settings, &nodes)
}

/// Runs the mode `overlay` until SIGTERM.
///
/// The parent process installs the CNI configuration on the node, and runs `cnm repair --watch`.
pub(crate) async fn run(settings: &Settings, overlay: OverlaySettings, client: Client) -> anyhow::Result<()> {
    log::info(
        "this cluster uses the mode `overlay`, as in cnm 0.2.0; to switch to another mode, set MODE in cnm's manifest",
    );
    if !settings.unmasqueraded.is_empty() {
        log::warn("NO_MASQUERADE has no effect with MODE=overlay; unset it, or change to another MODE");
    }
    let mut agent = Daemon::new(&["cnm-kubernetes", "agent"]);
    agent.variables = vec![
        ("POD_SUBNETS", Vec::from_iter(overlay.subnets.iter().map(ToString::to_string)).join(",")),
        ("ENCRYPTED", overlay.encrypted.to_string()),
        ("MTU", overlay.mtu.map(|mtu| mtu.to_string()).unwrap_or_default()),
    ];
    agent.start()?;

    let advertisement = Advertisement { mode: Mode::Overlay, overlay: Some(overlay), ..Advertisement::default() };
    tokio::spawn(advertise(client, settings.node.clone(), advertisement));
    tokio::spawn(report_policies(PolicyThread::start(settings)?));
    network::run(Some(agent)).await
}

/// Warns in the log and in `cnm status` while the cluster has NetworkPolicies, because the mode `overlay` does not
/// enforce them.
async fn report_policies(thread: PolicyThread) {
    thread.configure(NodeState { enforcement: Enforcement::Unsupported, ..NodeState::default() });
    let mut previous = Vec::new();
    let mut failure = LastFailure::default();
    while let Ok(report) = thread.report() {
        report.problems.iter().filter(|problem| !previous.contains(*problem)).for_each(log::warn);
        if !report.problems.is_empty() || !previous.is_empty() {
            failure.ok_or_log(
                pod_routes::status::write(&report.problems, None).context("cannot write the state for `cnm status`"),
            );
        }
        previous = report.problems;
        sleep(RETRY_PAUSE).await;
    }
}

/// Publishes the overlay's settings in the annotation `cnm.dev/pod-network` of this node's Node object, so that new
/// nodes can read them there. Watches the Node, and writes the annotation again if it is missing or differs.
async fn advertise(client: Client, name: String, advertisement: Advertisement) {
    let mut events = api::watch_nodes(&client, Some(&name));
    let mut failure = LastFailure::default();
    while let Some(event) = events.next().await {
        let node = match event {
            Ok(NodeEvent::All(mut nodes)) => nodes.remove(&name),
            Ok(NodeEvent::One(_, node)) => node,
            // Ignore the error: the process `agent` also watches the nodes, and logs API errors.
            Ok(NodeEvent::CaughtUp) | Err(_) => None,
        };
        let Some(node) = node else { continue };

        // Retry until the write succeeds, because the Node may not change again for minutes.
        while let Some(patch) = NodePatch::needed(&node, &advertisement, Connectivity::Connected) {
            if failure.ok_or_log(api::patch_node(&client, &name, patch).await).is_some() {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
