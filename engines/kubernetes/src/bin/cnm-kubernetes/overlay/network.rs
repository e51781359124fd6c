//! Installs the overlay's CNI configuration on the node, and runs `cnm repair --watch`.
//!
//! This is the privileged process of the mode `overlay`. The less privileged `cnm-kubernetes agent` generates the
//! configuration, and starts the daemon `overlay-agent`. `cnm repair --watch` restores the network's firewall rules if
//! another program deletes them.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::daemon::{Daemon, LastFailure, run_command};
use cnm_kubernetes::overlay::network::is_compatible;
use cnm_kubernetes::{files, network_file};
use model::OVERLAY_AGENT_POD_SOCKET;
use pod_routes::NETWORK;
use system::log;
use tokio::signal::unix::{SignalKind, signal};

/// How often the loop looks for a new configuration.
const INTERVAL: Duration = Duration::from_secs(1);

/// Installs each new CNI configuration that the process `cnm-kubernetes agent` writes to `files::NETWORK`, until
/// SIGTERM. `agent` is that process, or `None` if it runs in another container.
pub(crate) async fn run(agent: Option<Daemon>) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("handle signals")?;
    // If `agent` is `None`, use a placeholder without a command. The placeholder is never started, so
    // it never fails, and stopping it does nothing.
    let mut agent = agent.unwrap_or_else(|| Daemon::new(&[]));
    let mut watcher = Daemon::new(&["cnm", "repair", "--watch", NETWORK]);
    let mut applied = None;
    let mut failure = LastFailure::default();
    loop {
        let wanted = files::read(files::NETWORK);
        // Pods cannot start without `overlay-agent`, so install the configuration only when its socket accepts
        // connections.
        let has_overlay_agent = UnixStream::connect(OVERLAY_AGENT_POD_SOCKET).is_ok();
        if has_overlay_agent
            && wanted != applied
            && let Some(text) = &wanted
            // `report` logs an error, and returns `Some` only on success.
            && failure.report(apply(text).await).is_some()
        {
            log::info(format!("this node has the network {NETWORK}"));
            watcher.start()?;
            applied = wanted;
        } else if wanted == applied
            && let Some(text) = &wanted
        {
            // Restore the file if another program has deleted or broken it.
            failure.report(network_file::install(serde_json::from_str(text)?));
        }
        let waiting =
            (!has_overlay_agent || applied.is_none()).then_some("overlay-agent does not run; see the log of cnm's pod");
        // Pass the reason why the node is not ready, if any, to the readiness probe.
        files::report(failure.0.as_deref().or(waiting))?;

        tokio::select! {
            _ = terminate.recv() => break,
            error = watcher.failure() => return Err(error),
            error = agent.failure() => return Err(error),
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
    watcher.stop().await;
    agent.stop().await;
    Ok(())
}

/// Installs a CNI configuration, and creates the overlay's links and rules even if the node has no pod yet.
async fn apply(wanted: &str) -> anyhow::Result<()> {
    if let Some(installed) = files::installed()
        && !is_compatible(&installed, &serde_json::from_str(wanted)?)
    {
        // The old network must be removed first. That fails while pods are still connected to it.
        let advice = "the podCIDR, POD_SUBNETS, MTU or ENCRYPTED has changed: delete the pods of this node, \
                      so that cnm can recreate the pod network";
        run_command("cnm", &["network", "rm", NETWORK]).await.context(advice)?;
    }

    network_file::install(serde_json::from_str(wanted)?)?;
    // Despite its name, `--ingress` also applies to a pod network: it creates the overlay's links and rules on a node
    // that has no pod yet.
    run_command("cnm", &["repair", "--ingress", NETWORK]).await.map(drop)
}
