//! `cnm-kubernetes`, the program that runs in the pods of cnm's DaemonSet. The DaemonSet's manifest is in
//! `deploy/kubernetes`, and uses these subcommands:
//!
//! - `install DIRECTORY` gives the node the cluster's firewall settings, and copies the CNI plugins from the image.
//! - `run` is the daemon, which sets up and maintains the node's pod network.
//! - `ready` and `alive` are the readiness and liveness probes.
//!
//! `cnm trace` runs `addresses NAMESPACE/POD`, which prints the addresses of a pod on any node, and `node POD`, which
//! prints that pod's node.

#![forbid(unsafe_code)]

mod api;
mod events;
mod pods;
mod policy;
mod repairer;
mod routed;

use std::env;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use cnm_kubernetes::settings::Settings;
use cnm_kubernetes::{files, stored};
use linux::named_netns;
use nix::mount::{MsFlags, mount};
use system::lock::{HOST_LOCK, NETWORK_LOCKS, SANDBOX_LOCKS};
use system::log;
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str =
    "usage: cnm-kubernetes install DIRECTORY | run | ready | alive | addresses NAMESPACE/POD | node POD";
/// The lock files that the manifest mounts from the node, so that this pod and the node's CNI plugins take the same
/// locks.
const LOCKS: [&str; 3] = [HOST_LOCK, NETWORK_LOCKS, SANDBOX_LOCKS];

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match execute(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error(format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn execute(arguments: &[&str]) -> anyhow::Result<()> {
    let settings = || Settings::parse(|name| env::var(name).unwrap_or_default());
    match arguments {
        ["install", target] => {
            stored::refuse_overlay()?;
            cnm_kubernetes::firewall_settings::apply(&env::var("FIREWALL").unwrap_or_default())?;
            let binary = env::current_exe().context("cannot find the binaries of the image")?;
            cnm_kubernetes::install::install(&binary.with_file_name(""), Path::new(target))
        }
        ["run"] => run(&settings()?).await,
        ["ready"] => files::check_ready(),
        ["alive"] => files::check_alive(),
        ["addresses", pod] => print_words(&pods::list_addresses(&api::connect()?, pod).await?),
        ["node", pod] => print_words(&pods::locate(&api::connect()?, pod).await?),
        _ => bail!(USAGE),
    }
}

fn print_words(words: &[String]) -> anyhow::Result<()> {
    writeln!(io::stdout(), "{}", words.join(" ")).context("cannot write to stdout")
}

/// Runs the daemon until SIGTERM. The pod network stays in place afterwards: every upgrade restarts cnm's pod, and must
/// not disconnect the other pods.
async fn run(settings: &Settings) -> anyhow::Result<()> {
    let terminate = signal(SignalKind::terminate()).context("handle signals")?;
    // A DaemonSet with a changed init container may not have checked.
    stored::refuse_overlay()?;
    prepare()?;
    routed::run(settings, &api::connect()?, terminate).await
}

/// Prepares the container for the daemon: gives it access to the node's network sysctls and network namespaces, and
/// makes the lock files accessible only to their owner. Also marks the pod as not ready yet.
fn prepare() -> anyhow::Result<()> {
    files::report_readiness(Some("the node has no pod network yet; if this lasts, see the log of cnm's pod"))?;
    make_network_sysctls_writable()
        .context("cannot make /proc/sys/net writable (the container needs the securityContext of cnm's manifest)")?;
    // The daemon needs access to the pods' network namespaces. The manifest provides it in one of two ways:
    // - It mounts the node's directory of namespaces. Then there is nothing to do.
    // - It mounts the node's /proc/1 at /node-init. Then make /run/netns a symlink to /node-init/root/run/netns, unless
    //   the symlink remains from before a restart of the container.
    let has_node_init = Path::new("/node-init").try_exists().context("cannot examine /node-init")?;
    if has_node_init && fs::symlink_metadata(named_netns::DIRECTORY).is_err() {
        symlink(named_netns::DIRECTORY_OF_NODE, named_netns::DIRECTORY)
            .context("cannot create the symlink to the pods' network namespaces")?;
    }
    // kubelet creates the lock files readable by all users, who could then lock them and block the plugins.
    for lock in LOCKS {
        fs::set_permissions(lock, Permissions::from_mode(0o600))
            .with_context(|| format!("cannot set the mode of {lock} to 0600"))?;
    }
    Ok(())
}

/// Makes `/proc/sys/net` writable, so that the plugins can set the sysctls of links. The runtime has mounted all of
/// `/proc/sys` read-only. The sysctls outside of `/proc/sys/net` stay read-only.
fn make_network_sysctls_writable() -> nix::Result<()> {
    const PATH: &str = "/proc/sys/net";
    let writable = MsFlags::MS_REMOUNT | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    // Bind-mount the directory onto itself, because only a mount point can be remounted.
    mount(Some(PATH), PATH, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    mount(None::<&str>, PATH, None::<&str>, MsFlags::MS_BIND | writable, None::<&str>)
}
