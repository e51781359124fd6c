//! The arguments of the `cnm` commands `rm`, `prune`, `repair`, `install` and `uninstall`. clap shows the doc comments
//! of the fields as help texts.

use std::path::PathBuf;

use clap::Args;
use clap_complete::ArgValueCandidates;
use networks::remove::prune::Keep;

use super::candidates;
use super::parsers::unsupported;
use crate::filter::Filter;

/// The arguments of `rm`.
#[derive(Debug, Clone, PartialEq, Args)]
pub(crate) struct RemoveArguments {
    /// Names or IDs of the networks
    #[arg(required = true, value_name = "NETWORK", add = ArgValueCandidates::new(candidates::networks))]
    pub(crate) networks: Vec<String>,
    /// Disconnect the network's containers first. Do not fail if a network does not exist
    #[arg(short, long)]
    pub(crate) force: bool,
    // podman's `network rm` has `--time`. cnm declares the option only to reject it with an explanation.
    #[arg(short, long, hide = true, value_parser = unsupported("leave it out; cnm does not stop containers"))]
    time: Option<!>,
}

/// The arguments of `prune`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct PruneArguments {
    /// Name or ID of the network. Default: all networks
    #[arg(add = ArgValueCandidates::new(candidates::networks))]
    pub(crate) network: Option<String>,
    /// Disconnect all containers of the network, even running ones
    #[arg(long, requires = "network")]
    pub(crate) all: bool,
    /// Keep this container. Can be repeated
    #[arg(long, value_name = "ID[:INTERFACE]", value_parser = Keep::parse)]
    pub(crate) keep: Vec<Keep>,
    /// Only print what would be removed
    #[arg(short = 'n', long)]
    pub(crate) dry_run: bool,
    /// Remove unused networks without asking
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Remove only unused networks with this property, like label=KEY or until=24h. Can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    pub(crate) filter: Vec<Filter>,
}

/// The arguments of `repair`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct RepairArguments {
    /// Name or ID of the network. Default: all networks
    #[arg(add = ArgValueCandidates::new(candidates::networks))]
    pub(crate) network: Option<String>,
    /// Only print what is missing or different
    #[arg(short = 'n', long)]
    pub(crate) dry_run: bool,
    /// Do not check containers. Only set up this host for the overlays that have the option ingress or podNetwork, and
    /// clean up after overlays that podman has removed
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) ingress: bool,
    /// Keep running, and immediately restore what other programs delete on the host. Used by cnm-repair.service
    #[arg(long, conflicts_with_all = ["dry_run", "ingress"])]
    pub(crate) watch: bool,
    /// If the host is shutting down, mark all containers as stopping. Used by cnm-shutdown.service
    #[arg(long, hide = true, conflicts_with_all = ["network", "dry_run", "ingress", "watch"])]
    pub(crate) shutdown: bool,
}

/// The arguments of `install`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct InstallArguments {
    /// Directory for the plugins
    #[arg(value_name = "DIRECTORY", default_value = "/opt/cni/bin")]
    pub(crate) plugin_dir: PathBuf,
    /// Directory for cnm and overlay-agent. Completion scripts and manual pages go into DIRECTORY/../share. Default:
    /// /usr/local/bin
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) bin_dir: Option<PathBuf>,
    /// Directory for podman's network drivers. Default: /usr/local/libexec/netavark
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) driver_dir: Option<PathBuf>,
    /// Directory for systemd units. Default: /usr/local/lib/systemd/system
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) unit_dir: Option<PathBuf>,
    /// Install below this directory, like DESTDIR, and leave the running system unchanged
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) root: Option<PathBuf>,
}

/// The arguments of `uninstall`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct UninstallArguments {
    /// The --bin-dir that was given to `cnm install`. The other directories are found automatically
    #[arg(long, value_name = "DIRECTORY", default_value = "/usr/local/bin")]
    pub(crate) bin_dir: PathBuf,
    /// Only restore the plugins that cnm replaced, and list the containers that must be restarted. You can use this
    /// while containers are running
    #[arg(long, conflicts_with = "root")]
    pub(crate) restore_plugins: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Remove only the files below this directory, like DESTDIR, and leave the running system unchanged
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) root: Option<PathBuf>,
}
