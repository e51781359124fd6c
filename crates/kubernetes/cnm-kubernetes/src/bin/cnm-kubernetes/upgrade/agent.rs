//! Runs `overlay-agent`, and generates its configuration from the Kubernetes nodes and the Secret with the cluster key.
//!
//! This is the command `cnm-kubernetes agent`, which runs only in the mode `overlay`.

use std::time::Duration;

use anyhow::{Context, bail};
use caps::{CapSet, Capability};
use cnm_kubernetes::daemon::{Daemon, LastFailure, run_command};
use cnm_kubernetes::files;
use cnm_kubernetes::settings::Settings;
use cnm_kubernetes::upgrade::{network, nodes};
use model::OVERLAY_AGENT_POD_SOCKET;
use system::file::Access;
use system::log;
use tokio::signal::unix::{SignalKind, signal};

use super::objects::{self, Objects};
use super::stale_hosts;
use crate::api;

const COMMAND: &[&str] = &["overlay-agent", "--config", files::AGENT_CONFIG, "--socket", OVERLAY_AGENT_POD_SOCKET];
/// The pause before another attempt to configure the agent.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Runs `overlay-agent`, and keeps its configuration up to date, until SIGTERM arrives. The agent's FDB and neighbour
/// entries stay in the kernel afterwards, so the pods remain connected.
pub(crate) async fn run(settings: &Settings) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("handle signals")?;
    drop_capabilities().context("drop capabilities")?;
    let mut objects = objects::follow(api::connect()?);
    tokio::spawn(stale_hosts::forget_continually(objects.clone()));

    let mut agent = Daemon::new(COMMAND);
    if files::read(files::AGENT_CONFIG)?.is_some() {
        // The agent's configuration is left from before a restart of this container. Start the agent with it, without
        // waiting for the API server, which may be down.
        agent.start()?;
    } else {
        log::info("waiting for the Kubernetes API to deliver the nodes and the Secret with the cluster key");
    }

    let mut failure = LastFailure::default();
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            error = agent.failure() => return Err(error),
            changed = objects.changed() => changed.context("cannot watch the API")?,
            () = tokio::time::sleep(RETRY_PAUSE), if failure.message().is_some() => {}
        }
        let current = objects.borrow_and_update().clone();
        failure.ok_or_log(configure(settings, current, &mut agent).await);
    }
    agent.stop().await;
    Ok(())
}

/// Drops all capabilities except `NET_ADMIN` and `NET_RAW`. `overlay-agent` parses untrusted packets, and an attacker
/// who exploits it must not be able to enter other namespaces.
fn drop_capabilities() -> anyhow::Result<()> {
    nix::sys::prctl::set_no_new_privs()?;
    let mut kept = caps::read(None, CapSet::Permitted)?;
    kept.retain(|capability| matches!(capability, Capability::CAP_NET_ADMIN | Capability::CAP_NET_RAW));
    caps::set(None, CapSet::Effective, &kept)?;
    caps::set(None, CapSet::Permitted, &kept)?;
    Ok(())
}

/// Writes the configuration of `overlay-agent` and the overlay's CNI configuration. Then starts, reloads or stops the
/// agent. Does nothing until the Kubernetes API has delivered both the nodes and the Secret with the cluster key.
async fn configure(settings: &Settings, objects: Objects, agent: &mut Daemon) -> anyhow::Result<()> {
    let Objects { nodes: Some(nodes), key: Some(key) } = objects else { return Ok(()) };
    let Some(node) = nodes.get(&settings.node) else {
        // This node was deleted from Kubernetes. Stop its agent, because the other nodes cannot remove a host from the
        // overlay while that host's agent runs.
        agent.stop().await;
        files::remove(files::AGENT_CONFIG)?;
        bail!(
            "node {} was deleted from Kubernetes, so cnm has stopped overlay-agent; to register the node again, \
             restart its kubelet",
            settings.node
        );
    };

    // Read the overlay's settings from the environment variables alone.
    let overlay = settings
        .overlay(None)
        .context("POD_SUBNETS is not set; set it to the cluster's --cluster-cidr in cnm's DaemonSet")?;
    let network = network::configuration(&settings.node, &overlay, &node.pod_cidrs)?;
    let new_config = nodes::agent_configuration(&nodes, &settings.node, &key, settings.metrics)?;
    let old_config = files::read(files::AGENT_CONFIG)?.unwrap_or_default();
    if old_config != new_config {
        // Validate the new configuration before using it. If the cluster key from the Secret is invalid, the agent
        // would exit, and this container would end with it. Then nothing would watch the Secret for a corrected key.
        files::write(files::UNCHECKED_AGENT_CONFIG, &new_config, Access::Private)?;
        let checked = run_command("overlay-agent", &["--check", "--config", files::UNCHECKED_AGENT_CONFIG]).await;
        checked.context("the cluster key in cnm's Secret is invalid and is ignored (put the previous key back)")?;
        files::write(files::KEY, &key, Access::Private)?;
        files::write(files::AGENT_CONFIG, &new_config, Access::Private)?;
    }
    files::write(files::DESIRED_CONFLIST, &format!("{network:#}\n"), Access::Private)?;

    if old_config.lines().next() != new_config.lines().next() {
        // The node's address, which is on the first line of the configuration, has changed. The agent reads its address
        // only at startup, so restart the agent instead of reloading it.
        agent.stop().await;
    } else if old_config != new_config {
        agent.reload().await;
    }
    agent.start()
}
