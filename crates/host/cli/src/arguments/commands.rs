//! The commands of `cnm`. clap shows their doc comments as help texts.

use std::path::PathBuf;
use std::slice::from_ref;
use std::time::SystemTime;

use clap::Subcommand;
use clap_complete::{ArgValueCandidates, Shell};

use super::attachment::{AttachmentArguments, CONNECT_HELP, ConnectArguments, DisconnectArguments};
use super::candidates;
use super::cluster::ClusterCommand;
use super::create::CreateArguments;
use super::listing::{FORMAT_HELP, GraphArguments, InspectArguments, ListArguments};
use super::maintenance::{InstallArguments, PruneArguments, RemoveArguments, RepairArguments, UninstallArguments};
use super::trace::{TRACE_HELP, TraceArguments};
use super::update::{UPDATE_HELP, UpdateArguments};
use crate::filter::parse_time;

/// A command with its arguments.
#[derive(Debug, PartialEq, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Network(NetworkCommand),
    /// Manage networks. `cnm network update` changes the allow-lists or peers of a network
    #[command(name = "network", subcommand)]
    NetworkGroup(NetworkCommand),
    /// Manage sandboxes. They are the named network namespaces of `ip netns`
    #[command(subcommand)]
    Sandbox(SandboxCommand),
    /// Manage the cluster: the hosts that share overlay networks
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Display the hosts, containers and services of overlay networks
    ///
    /// The information comes from overlay-agent on this host. Problems with other hosts are listed at the end, for
    /// example a different MTU or key.
    ///
    /// A service is an alias, or a name that several containers share. A replica that is not ready is marked with the
    /// cause, and with "still used" if it gets new connections because no other replica is better.
    Overlay {
        /// Print each host's gateway in the overlays, and a column with MAC addresses
        #[arg(short, long)]
        verbose: bool,
    },
    /// Stop sending new connections to a container, so that it can be shut down
    ///
    /// Run the command on the container's host. It returns after the other hosts have been informed. DNS, virtual
    /// addresses and ingress then prefer the other replicas, if one of them is ready. Open connections continue. The
    /// container stays drained until it is stopped or disconnected, or until `cnm drain --undo`.
    Drain {
        /// Name or ID of the container, or its sandbox
        #[arg(add = ArgValueCandidates::new(candidates::sandboxes))]
        container: String,
        /// Send new connections to the container again
        #[arg(long)]
        undo: bool,
    },
    /// Print a shell completion script for cnm
    ///
    /// For example, write the script for bash to /etc/bash_completion.d/cnm.
    Completion { shell: Shell },
    /// Install the plugins, commands, drivers, systemd units, shell completion and manual pages
    ///
    /// Run the command from the unpacked archive, or after `cargo install`. If another project's plugin has the same
    /// name as one of cnm's, it is saved in the subdirectory replaced-by-cnm. The last step is `cnm upgrade`, so the
    /// command also upgrades an existing installation, in all its plugin directories.
    ///
    /// The output ends with a line for each of containerd, CRI-O and podman that says whether it uses cnm. To add a
    /// runtime's plugin directory, you can run the installed cnm. Its options then default to its own directories.
    Install(InstallArguments),
    /// Remove cnm from this host, and restore the plugins that it has replaced
    ///
    /// Removes the networks created by `cnm network create`, takes the host out of its cluster, stops the services, and
    /// deletes cnm's firewall tables and installed files. Lists the networks first, and asks for confirmation on a
    /// terminal. Changes nothing while a container uses cnm, or while a podman or Docker network uses a cnm driver. If
    /// cnm is from a package, remove the package afterwards.
    Uninstall(UninstallArguments),
    /// Switch daemons and running containers to the installed version
    ///
    /// Reloads systemd, switches each running daemon to its new binary, and runs `cnm repair`. Containers stay
    /// connected. You need this command only if you have copied the binaries by hand: `cnm install`, `make install` and
    /// the packages run it for you.
    Upgrade {
        /// The previously installed version. Has no effect
        #[arg(long, value_name = "VERSION")]
        from: Option<String>,
    },
    /// Write the manual pages to a directory
    #[command(hide = true)]
    Man { directory: PathBuf },
    /// Print the versions of cnm and CNI
    #[command(hide = true)]
    Version,
}

/// A command for networks. The word `network` is optional: `cnm network ls` is the same as `cnm ls`.
#[derive(Debug, PartialEq, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Create a network, and print its ID
    Create(CreateArguments),
    /// Remove networks
    #[command(alias = "remove")]
    Rm(RemoveArguments),
    /// List networks
    #[command(alias = "list", after_help = FORMAT_HELP)]
    Ls(ListArguments),
    /// Display detailed information on networks, in Docker's JSON format
    #[command(after_help = FORMAT_HELP)]
    Inspect(InspectArguments),
    /// Draw networks with their containers, services, published ports and problems
    ///
    /// Draws the containers of all runtimes that save their results in /var/lib/cni/results, like podman, nerdctl and
    /// containerd. When run as root, it also shows the services, as `cnm overlay` does, and the problems that
    /// `cnm check` finds.
    Graph(GraphArguments),
    /// Exit with status 0 if a network exists, and with 1 if not
    Exists {
        /// Name or ID of the network
        #[arg(add = ArgValueCandidates::new(candidates::networks))]
        network: String,
    },
    /// Connect a container to a network
    ///
    /// If the command fails or is interrupted, it removes everything that it has created.
    #[command(alias = "add", after_help = CONNECT_HELP)]
    Connect(ConnectArguments),
    /// Disconnect a container from a network
    ///
    /// It also works if the container or the network's file was deleted. If a plugin fails, run the command again.
    Disconnect(DisconnectArguments),
    /// Like disconnect, but accepts a missing sandbox, as cnitool does
    #[command(hide = true)]
    Del(DisconnectArguments),
    /// Check that nothing has changed since a container was connected
    ///
    /// The error names the first difference, for example a missing address or firewall rule.
    Check(AttachmentArguments),
    /// Examine the host, or one network, and print each problem with its remedy
    ///
    /// Checks the daemons, whether each network accepts new containers, whether connected containers are intact, and
    /// how the kernel routes their packets. Traces test packets from each network towards the outside, and to published
    /// ports; these packets never leave the host. For every other host of the cluster, tests the round-trip time, VXLAN
    /// port and path MTU.
    ///
    /// The exit status is 1 if a problem affects running or new containers. Warnings do not change the exit status.
    Status {
        /// Name or ID of the network. Default: the whole host
        #[arg(add = ArgValueCandidates::new(candidates::networks))]
        network: Option<String>,
        /// Print all daemons and probes, and which checks were run or skipped
        #[arg(short, long)]
        verbose: bool,
    },
    /// Follow a connection through this host, and name what stops it
    ///
    /// Resolves the server's name as the client would, sends one probe packet, and reads from the kernel what happens
    /// to it and to its reply. The exit status is 0 only if both get through. If the source is another machine, cnm
    /// simulates its packet on this host, and does not contact that machine.
    #[command(after_help = TRACE_HELP)]
    Trace(TraceArguments),
    /// List the names and addresses that allowTo has refused, as entries for that list
    ///
    /// Includes containers that have ended. Leaves out what the list allows by now.
    Refused {
        /// Name or ID of the network. Default: all networks with allowTo
        #[arg(add = ArgValueCandidates::new(candidates::networks))]
        network: Option<String>,
        /// Only what was refused since this time, like 10m or 2026-12-18T16:00:00Z
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        since: Option<SystemTime>,
    },
    /// Remove unused networks, and everything that belongs to deleted containers
    ///
    /// Removes the interfaces, firewall rules and addresses of deleted containers, and the bridges of deleted networks.
    /// Then asks whether to remove the unused networks that were created with `cnm network create`. With NETWORK,
    /// removes only what deleted containers have left in this network.
    ///
    /// Connected containers stay connected, whichever runtime has started them: cnm finds their interfaces in the
    /// kernel. But other projects' plugins may disconnect every container that is not recorded in /var/lib/cni. If a
    /// network uses such plugins and your runtime records its containers elsewhere, list the containers with --keep, or
    /// add "disableGC": true to the network's file.
    ///
    /// Do not run this command while podman or containerd starts containers in the same network: it could disconnect
    /// them.
    #[command(alias = "gc")]
    Prune(PruneArguments),
    /// Restore the networking of connected containers after other programs have changed it
    ///
    /// Restores what `cnm check` finds missing, for example firewall rules after `nft flush ruleset`, a deleted bridge,
    /// or a route in a container. Containers stay connected, and connections that work are not interrupted.
    Repair(RepairArguments),
    /// Change the allow-lists or peers of a network, while its containers run
    #[command(override_usage = "cnm network update [OPTIONS] <NETWORK>", after_help = UPDATE_HELP)]
    Update(UpdateArguments),
    /// Explain how to restore the firewall rules of a container
    #[command(hide = true)]
    Reload {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

impl NetworkCommand {
    /// Whether the command changes networks or connections. Before it runs such a command, the caller checks that the
    /// user is root, and blocks termination signals.
    ///
    /// `prune` is an exception, and returns `false`: Ctrl-C must work at its confirmation prompt, so its signals are
    /// blocked only after that prompt.
    pub(crate) fn is_change(&self) -> bool {
        match self {
            Self::Create(_)
            | Self::Rm(_)
            | Self::Connect(_)
            | Self::Disconnect(_)
            | Self::Del(_)
            | Self::Repair(_)
            | Self::Update(_) => true,
            Self::Ls(_)
            | Self::Inspect(_)
            | Self::Graph(_)
            | Self::Exists { .. }
            | Self::Check(_)
            | Self::Status { .. }
            | Self::Trace(_)
            | Self::Refused { .. }
            | Self::Prune(_)
            | Self::Reload { .. } => false,
        }
    }

    /// Returns the networks whose containers the command reads or changes. The caller uses them to decide whether to
    /// enter rootless podman's namespaces. An empty slice means all networks, and `None` means no network.
    pub(crate) fn networks(&self) -> Option<&[String]> {
        Some(match self {
            Self::Ls(_) | Self::Trace(_) => &[],
            Self::Inspect(arguments) => &arguments.networks,
            Self::Graph(arguments) => &arguments.networks,
            Self::Rm(arguments) => &arguments.networks,
            Self::Connect(arguments) => from_ref(&arguments.attachment.network),
            Self::Disconnect(arguments) | Self::Del(arguments) => from_ref(&arguments.attachment.network),
            Self::Check(arguments) => from_ref(&arguments.network),
            Self::Update(arguments) => from_ref(&arguments.network),
            Self::Status { network, .. } | Self::Refused { network, .. } => network.as_slice(),
            Self::Prune(arguments) => arguments.network.as_slice(),
            Self::Repair(arguments) => arguments.network.as_slice(),
            Self::Create(_) | Self::Exists { .. } | Self::Reload { .. } => return None,
        })
    }

    /// Returns the arguments of `connect`, `disconnect` and `check` that select an attachment.
    pub(super) fn attachment_mut(&mut self) -> Option<&mut AttachmentArguments> {
        match self {
            Self::Connect(arguments) => Some(&mut arguments.attachment),
            Self::Disconnect(arguments) | Self::Del(arguments) => Some(&mut arguments.attachment),
            Self::Check(arguments) => Some(arguments),
            _ => None,
        }
    }
}

/// A command for sandboxes.
#[derive(Debug, PartialEq, Subcommand)]
pub(crate) enum SandboxCommand {
    /// Create a sandbox: an empty network namespace in /run/netns, like `ip netns add NAME`
    #[command(alias = "add")]
    Create {
        /// Name of the new sandbox
        name: String,
    },
    /// List sandboxes and their networks
    #[command(alias = "list")]
    Ls,
    /// Remove a sandbox, like `ip netns delete NAME`
    #[command(alias = "remove")]
    Rm {
        /// Name of the sandbox
        #[arg(add = ArgValueCandidates::new(candidates::sandboxes))]
        name: String,
        /// Remove the sandbox even if it is connected to a network. Run `cnm prune` afterwards
        #[arg(short, long)]
        force: bool,
    },
}
