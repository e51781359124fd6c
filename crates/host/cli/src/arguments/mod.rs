//! The command line of `cnm`. clap parses it, and also creates the help texts, the shell completion and the manual
//! pages.

mod attachment;
mod candidates;
mod cluster;
mod create;
mod docker_commands;
mod help;
mod listing;
mod maintenance;
mod parsers;
#[cfg(test)]
mod tests;
mod trace;
mod update;

use std::error::Error;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::slice::from_ref;
use std::time::SystemTime;

use agent_protocol::token;
pub(crate) use attachment::{AttachmentArguments, ConnectArguments, DisconnectArguments};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::env::{CompleteEnv, Shells};
use clap_complete::{ArgValueCandidates, Shell};
pub(crate) use cluster::ClusterCommand;
pub(crate) use create::CreateArguments;
pub(crate) use listing::{GraphArguments, InspectArguments, ListArguments};
pub(crate) use maintenance::{InstallArguments, PruneArguments, RemoveArguments, RepairArguments, UninstallArguments};
pub(crate) use trace::TraceArguments;
pub(crate) use update::UpdateArguments;

use crate::filter::parse_time;

/// The width of the help texts on wide terminals.
const HELP_WIDTH: usize = 100;

/// The environment variable that a shell's completion script sets when it runs `cnm` to get tab completions. The value
/// is the shell's name.
const COMPLETE_VARIABLE: &str = "CNM_COMPLETE";

const MAIN_HELP: &str = "\
NETWORK is the name or ID of a network. `cnm network create` saves each network as a file in
/etc/cni/net.d. The networks bridge, host and none are built in, and need no file.
SANDBOX is the name or ID of a container, or the path of its network namespace (/proc/PID/ns/net,
where PID is a process in the container). `cnm sandbox create` makes a sandbox without a container.

Environment variables:
  NETCONFPATH     Directory of the network configuration files (default /etc/cni/net.d)
  CNI_PATH        Directories of the plugins, separated by colons. Default: the directory of the cnm
                  binary (if it contains plugins), /opt/cni/bin, /usr/local/libexec/cni,
                  /usr/local/lib/cni, /usr/libexec/cni, /usr/lib/cni
  CNM_TRACE=1     Print each change of links, addresses, routes and sysctls, with its duration
  NO_COLOR=1      Print no colours
  CNI_IFNAME, CNI_ARGS, CAP_ARGS
                  Defaults for --ifname, --args and --cap

`cnm network ls` is the same as `cnm ls`. cnitool's command names work, too: add (connect),
del (disconnect), gc (prune).
The exit status is 1 if the command has failed, and 2 if the command line is wrong.";

/// Manage the networks of containers, with the commands of `docker network`
#[derive(Debug, Parser)]
#[command(name = "cnm", override_usage = "cnm [OPTIONS] <COMMAND>", after_help = MAIN_HELP)]
#[command(max_term_width = HELP_WIDTH, disable_version_flag = true, arg_required_else_help = true)]
// `cnm update` reads like `cnm upgrade`, so the help shows only `cnm network update`.
#[command(mut_subcommand("update", |update| update.hide(true)))]
struct Arguments {
    /// Print the result, or the error, as JSON
    #[arg(long, global = true, display_order = 100)]
    json: bool,
    /// Print the versions of cnm and CNI
    #[arg(short = 'V', long)]
    version: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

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
    #[command(alias = "list", after_help = listing::FORMAT_HELP)]
    Ls(ListArguments),
    /// Display detailed information on networks, in Docker's JSON format
    #[command(after_help = listing::FORMAT_HELP)]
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
    #[command(alias = "add", after_help = attachment::CONNECT_HELP)]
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
    #[command(after_help = trace::TRACE_HELP)]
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
    #[command(override_usage = "cnm network update [OPTIONS] <NETWORK>", after_help = update::UPDATE_HELP)]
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

/// Parses the command line, which begins with the name of the program. `read_variable` returns the value of an
/// environment variable. Returns the command, and whether its output is JSON.
///
/// # Errors
/// If the command line is wrong, or asks for help.
pub(crate) fn parse(
    line: impl IntoIterator<Item = OsString>,
    read_variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(Command, bool), clap::Error> {
    let line = Vec::from_iter(line);
    let parsed = Arguments::try_parse_from(&line).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            help::group_commands(command_with_all_help()).try_get_matches_from(&line).err().unwrap_or(error)
        }
        ErrorKind::InvalidSubcommand => docker_commands::explain(&error, &line).unwrap_or(error),
        _ => explain_unsupported_option(error),
    });
    let arguments = parsed.map_err(|error| redact_keys(error, &line))?;
    let command = if arguments.version { Some(Command::Version) } else { arguments.command };
    let mut command =
        command.ok_or_else(|| Arguments::command().error(ErrorKind::MissingSubcommand, "a command is missing"))?;
    if let Command::Network(command) | Command::NetworkGroup(command) = &mut command {
        command
            .fill_from_environment(read_variable)
            .map_err(|error| Arguments::command().error(ErrorKind::ValueValidation, error))?;
    }
    Ok((command, arguments.json))
}

/// Returns the command with the generated help of `create`, which other calls of `cnm` should not spend time on.
fn command_with_all_help() -> clap::Command {
    let add_help = |parent: clap::Command| parent.mut_subcommand("create", create::add_help);
    add_help(Arguments::command()).mut_subcommand("network", add_help)
}

/// Rewrites clap's `invalid value 'x' for '--link <LINK>'` for an unsupported option, to say that the option itself is
/// the problem.
fn explain_unsupported_option(error: clap::Error) -> clap::Error {
    match (error.source().and_then(|source| source.downcast_ref()), error.get(ContextKind::InvalidArg)) {
        (Some(parsers::Unsupported(instead)), Some(ContextValue::String(option))) => {
            let option = option.split([' ', '[']).next().unwrap_or_default();
            clap::Error::raw(ErrorKind::UnknownArgument, format!("{option} is not supported: {instead}\n"))
        }
        _ => error,
    }
}

/// Redacts the cluster's key from a usage error, which may quote a join token from the command line.
fn redact_keys(error: clap::Error, line: &[OsString]) -> clap::Error {
    if !error.use_stderr() || !line.iter().any(|word| token::is_secret(&word.to_string_lossy())) {
        return error;
    }
    clap::Error::raw(error.kind(), token::hide_keys(error.to_string().trim_start_matches("error: ")))
}

/// Returns the completion script for a shell. Whenever the user presses Tab, the script runs `cnm`, which prints the
/// possible completions (see [`complete`]).
pub(crate) fn completion(shell: Shell) -> String {
    let mut script = Vec::new();
    if let Some(completer) = Shells::builtins().completer(&shell.to_string()) {
        // Writing to a vector cannot fail.
        let _ = completer.write_registration(COMPLETE_VARIABLE, "cnm", "cnm", "cnm", &mut script);
    }
    if shell == Shell::Zsh {
        // At the first Tab, zsh loads the script as the body of the function `_cnm` and calls it. clap's script only
        // defines and registers a completion function, so that first Tab would complete nothing. Append a line that
        // calls clap's completion function if the script is running as `_cnm`.
        script.extend_from_slice(b"[ \"$funcstack[1]\" != _cnm ] || _clap_dynamic_completer_cnm \"$@\"\n");
    }
    String::from_utf8_lossy(&script).into_owned()
}

/// Answers a shell's request for tab completions, and ends the process. Does nothing in a normal run of `cnm`.
pub(crate) fn complete() {
    CompleteEnv::with_factory(Arguments::command).var(COMPLETE_VARIABLE).complete();
}

/// Returns the file name and the roff source of each command's manual page.
pub(crate) fn manual_pages() -> Vec<(String, String)> {
    // The hidden command has a page, too: `man cnm-update`.
    let root = command_with_all_help().mut_subcommand("update", |update| update.hide(false));
    let mut root = root.disable_help_subcommand(true);
    root.build();

    let mut commands = vec![root];
    let mut pages = Vec::new();
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).cloned());
        let page = clap_mangen::Man::new(command);
        let mut roff = Vec::new();
        // Writing to a vector cannot fail.
        let _ = page.render(&mut roff);
        // The section EXTRA holds the `after_help` text, with its tables and examples. Rename the section to NOTES, and
        // keep its line breaks with the roff request `.nf`.
        let roff = String::from_utf8_lossy(&roff).replace("\n.SH EXTRA\n", "\n.SH NOTES\n.nf\n");
        pages.push((page.get_filename(), roff));
    }
    pages
}

/// Writes the manual pages to an existing directory.
pub(crate) fn write_manual(directory: &Path) -> io::Result<()> {
    manual_pages().into_iter().try_for_each(|(name, roff)| fs::write(directory.join(name), roff))
}

impl NetworkCommand {
    /// Fills in missing options from `CNI_IFNAME`, `CNI_ARGS` and `CAP_ARGS`, as cnitool does.
    fn fill_from_environment(&mut self, read_variable: &dyn Fn(&str) -> Option<String>) -> Result<(), String> {
        match self {
            Self::Connect(arguments) => arguments.attachment.fill_from_environment(read_variable),
            Self::Disconnect(arguments) | Self::Del(arguments) => {
                arguments.attachment.fill_from_environment(read_variable)
            }
            Self::Check(arguments) => arguments.fill_from_environment(read_variable),
            _ => Ok(()),
        }
    }
}
