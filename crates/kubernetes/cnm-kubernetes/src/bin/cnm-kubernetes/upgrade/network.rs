//! Installs the overlay's CNI configuration on the node, and runs `cnm repair --watch`.
//!
//! This file is the main loop of cnm's daemon in the mode `overlay`. The daemon relies on three other processes:
//! - The *configurator*, started as `cnm-kubernetes agent`, generates the CNI configuration. It is a separate process
//!   so that it can run with fewer privileges.
//! - `overlay-agent`, the configurator's child, exchanges the pods' addresses with the other nodes.
//! - `cnm repair --watch` restores the network's firewall rules if another program deletes them.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::daemon::{Daemon, LastFailure, run_command};
use cnm_kubernetes::upgrade::network::is_compatible;
use cnm_kubernetes::{files, network_file};
use model::OVERLAY_AGENT_POD_SOCKET;
use pod_routes::NETWORK;
use system::log;
use tokio::signal::unix::{SignalKind, signal};

/// How often the loop looks for a new configuration.
const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the node's CNI configuration up to date, until SIGTERM arrives.
///
/// The configurator writes each new configuration to `files::DESIRED_CONFLIST`, and this function installs it from
/// there.
pub(crate) async fn run(configurator: Option<Daemon>) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("handle signals")?;
    // COMPAT(0.2.0): that release's DaemonSet runs the configurator in another container, so `configurator` is `None`.
    // Use a placeholder without a command. It is never started, so it never fails, and stopping it does nothing.
    let mut configurator = configurator.unwrap_or_else(|| Daemon::new(&[]));
    let mut repairer = Daemon::new(&["cnm", "repair", "--watch", NETWORK]);
    let mut applied_conflist: Option<String> = None;
    let mut read_failure = LastFailure::default();
    let mut failure = LastFailure::default();
    loop {
        // If the file cannot be read, keep the configuration that is applied.
        let conflist = read_failure.ok_or_log(files::read(files::DESIRED_CONFLIST)).unwrap_or(applied_conflist.clone());
        // Pods cannot start without `overlay-agent`, so install the configuration only when its socket accepts
        // connections.
        let has_overlay_agent = UnixStream::connect(OVERLAY_AGENT_POD_SOCKET).is_ok();
        if has_overlay_agent
            && conflist != applied_conflist
            && let Some(text) = &conflist
            && failure.ok_or_log(apply(text).await).is_some()
        {
            log::info(format!("the network {NETWORK} is set up on this node"));
            repairer.start()?;
            applied_conflist = conflist;
        } else if conflist == applied_conflist
            && let Some(text) = &conflist
        {
            // Install the unchanged configuration again, in case another program has deleted or broken the node's CNI
            // configuration file.
            failure.ok_or_log(network_file::install(serde_json::from_str(text)?));
        }
        let waiting_reason = (!has_overlay_agent || applied_conflist.is_none())
            .then_some("overlay-agent does not run; see the log of cnm's pod");
        files::report_readiness(failure.message().or(waiting_reason))?;

        tokio::select! {
            _ = terminate.recv() => break,
            error = repairer.failure() => return Err(error),
            error = configurator.failure() => return Err(error),
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
    repairer.stop().await;
    configurator.stop().await;
    Ok(())
}

/// Installs a CNI configuration, and creates the overlay's links and rules even if the node has no pod yet.
async fn apply(conflist: &str) -> anyhow::Result<()> {
    if let Some(installed) = files::read_installed_conflist()?
        && !is_compatible(&installed, &serde_json::from_str(conflist)?)
    {
        // The new configuration is incompatible with the installed one, so remove the old network first. That fails
        // while pods are still connected to it.
        let advice = "the podCIDR, POD_SUBNETS, MTU or ENCRYPTED has changed: delete the pods of this node, \
                      so that cnm can recreate the pod network";
        run_command("cnm", &["network", "rm", NETWORK]).await.context(advice)?;
    }

    network_file::install(serde_json::from_str(conflist)?)?;
    // Create the overlay's links and rules now, without waiting for the first pod. `cnm repair --ingress` does that for
    // overlays with the option `ingress`, and also for a Kubernetes pod network like this one.
    run_command("cnm", &["repair", "--ingress", NETWORK]).await.map(drop)
}
