//! The container `network`: gives the node the pod network, and runs `cnm repair --watch`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::Context;
use cnm_kubernetes::network::{NAME, is_compatible};
use model::OVERLAY_AGENT_POD_SOCKET;
use nix::mount::{MsFlags, mount};
use system::file::Access;
use system::log;
use tokio::signal::unix::{SignalKind, signal};

use crate::daemon::{Daemon, LastFailure, run_command};
use crate::files;

/// The file of the network. kubelet reports the node as ready when it exists.
const INSTALLED: &str = "/etc/cni/net.d/10-cnm.conflist";
/// The locks that the manifest mounts, because the plugins of the node take them, too.
const LOCKS: [&str; 3] = ["/run/cnm.lock", "/run/cnm-networks.lock", "/run/cnm-sandboxes.lock"];
/// How often the container looks for a new configuration.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until SIGTERM. The network stays, because each upgrade ends the pod.
pub(crate) async fn run() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("handle signals")?;
    files::remove(files::READY)?;
    make_network_sysctls_writable().context("make /proc/sys/net writable")?;
    for lock in LOCKS {
        // kubelet creates them for all users, who could then block the plugins.
        fs::set_permissions(lock, Permissions::from_mode(0o600)).with_context(|| format!("restrict {lock}"))?;
    }

    let mut watcher = Daemon::new(&["cnm", "repair", "--watch", NAME]);
    let (mut applied, mut failure) = (None, LastFailure::default());
    loop {
        let wanted = files::read(files::NETWORK);
        if let Some(text) = wanted.as_ref().filter(|_| wanted != applied)
            // Without the agent, no pod can start.
            && UnixStream::connect(OVERLAY_AGENT_POD_SOCKET).is_ok()
            && failure.report(apply(text).await).is_some()
        {
            log::info(format!("this node has the network {NAME}"));
            watcher.start()?;
            files::write(files::READY, "", Access::Private)?;
            applied = wanted;
        }

        tokio::select! {
            _ = terminate.recv() => break,
            error = watcher.failure() => return Err(error),
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
    watcher.stop().await;
    Ok(())
}

/// The startup probe.
pub(crate) fn check_ready() -> anyhow::Result<()> {
    files::read(files::READY).map(drop).context("the node has no pod network yet: see the logs of both containers")
}

/// Lets the plugins write the sysctls of links. The runtime mounts all of `/proc/sys` read-only; the rest stays so.
fn make_network_sysctls_writable() -> nix::Result<()> {
    const PATH: &str = "/proc/sys/net";
    let writable = MsFlags::MS_REMOUNT | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some(PATH), PATH, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    mount(None::<&str>, PATH, None::<&str>, MsFlags::MS_BIND | writable, None::<&str>)
}

/// Installs a configuration, and creates the links and rules of a node without pods.
async fn apply(wanted: &str) -> anyhow::Result<()> {
    let installed = files::read(INSTALLED).and_then(|text| serde_json::from_str(&text).ok());
    if let Some(installed) = installed
        && !is_compatible(&installed, &serde_json::from_str(wanted)?)
    {
        let advice = "the podCIDR, POD_SUBNETS, MTU or ENCRYPTED has changed: delete the pods of this node";
        run_command("cnm", &["network", "rm", NAME]).await.context(advice)?;
    }

    files::write(INSTALLED, wanted, Access::Public)?;
    run_command("cnm", &["repair", "--ingress", NAME]).await.map(drop)
}
