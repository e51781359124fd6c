//! The command line of `cnm`. clap parses it, and also creates the help texts, the shell completion and the manual
//! pages.

mod attachment;
mod candidates;
mod cluster;
mod commands;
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
use std::path::Path;
use std::{fs, io};

use agent_protocol::token;
pub(crate) use attachment::{AttachmentArguments, ConnectArguments, DisconnectArguments};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};
use clap_complete::Shell;
use clap_complete::env::{CompleteEnv, Shells};
pub(crate) use cluster::ClusterCommand;
pub(crate) use commands::{Command, NetworkCommand, SandboxCommand};
pub(crate) use create::CreateArguments;
pub(crate) use listing::{GraphArguments, InspectArguments, ListArguments};
pub(crate) use maintenance::{InstallArguments, PruneArguments, RemoveArguments, RepairArguments, UninstallArguments};
pub(crate) use trace::TraceArguments;
pub(crate) use update::UpdateArguments;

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
    if let Command::Network(command) | Command::NetworkGroup(command) = &mut command
        && let Some(attachment) = command.attachment_mut()
    {
        attachment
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
