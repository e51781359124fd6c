//! The command `cnm`: parses the command line, calls the crate `networks`, and prints the result.

mod arguments;
mod commands;
mod container_names;
mod filter;
mod graph;
mod hosts;
mod ingress_ports;
mod inspect;
mod installation;
mod output;
mod rootless;
mod services;
mod template;

use std::io::{self, Write};
use std::process::ExitCode;
use std::slice::from_ref;
use std::sync::Once;

use arguments::{Command, NetworkCommand, RepairArguments, SandboxCommand};
use cni_protocol::{Code, Error, Version, print_to_stderr};
use cni_runtime::runtime::Runtime;
use commands::{cluster, connect, install, network, overlay, prune, repair, sandbox, status, uninstall, upgrade};
use docker_driver::Containers;
use networks::connect::name_files;
use networks::privileges::require_root;
use networks::remove::IfInUse;
use networks::remove::prune::wait_for_deleted_sandboxes;
use output::{Detail, Output, OutputFormat, Style, escape_control_characters};
use serde_json::json;
use system::process::is_root;

/// Executes the command line of this process. `units` are the names and contents of the systemd units to install.
pub fn run(units: &[(&str, &str)]) -> ExitCode {
    arguments::complete();
    let (command, json) = match arguments::parse(std::env::args_os(), &|name| std::env::var(name).ok()) {
        Ok(parsed) => parsed,
        // clap also reports `--help` as an error, which prints to stdout and has the exit status 0.
        Err(error) => {
            let _ = error.print();
            return u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from);
        }
    };

    let format = if json { OutputFormat::Json } else { OutputFormat::Text };
    let printed = run_command(command, units).and_then(|output| print_output(&output, format).map(|()| output.errors));
    let errors = printed.unwrap_or_else(|error| vec![error]);
    errors.iter().for_each(|error| print_error(error, format));
    if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_command(command: Command, units: &[(&str, &str)]) -> Result<Output, Error> {
    let runtime = Runtime::from_environment()
        .with_warning_handler(|warning| print_to_stderr(escape_control_characters(warning)))
        .with_engine_networks(networks::store::read_engine_network);
    let style = Style::for_stream(&io::stdout());
    rootless::enter_namespaces(&runtime, &command)?;
    match command {
        Command::Network(command) | Command::NetworkGroup(command) => run_network_command(&runtime, command, style),
        Command::Sandbox(SandboxCommand::Create { name }) => {
            require_root().and_then(|()| sandbox::create(&runtime, &name, style))
        }
        Command::Sandbox(SandboxCommand::Rm { name, force }) => {
            let if_in_use = if force { IfInUse::Force } else { IfInUse::Refuse };
            require_root().and_then(|()| sandbox::remove(&runtime, &name, if_in_use, style))
        }
        Command::Sandbox(SandboxCommand::Ls) => sandbox::list(&runtime, style),
        Command::Cluster(command) => require_root().and_then(|()| cluster::run(&runtime, command, style)),
        Command::Overlay { verbose } => {
            require_root().and_then(|()| overlay::overlay(&runtime, Detail::from_flag(verbose), style))
        }
        Command::Drain { container, undo } => {
            require_root()?;
            docker_driver::catch_up(&runtime, Containers::New);
            let change = if undo { commands::drain::undo } else { commands::drain::drain };
            change(&runtime, &container, style)
        }
        Command::Completion { shell } => {
            let script = arguments::completion(shell);
            Ok(Output::new(script.clone(), json!({"script": script})))
        }
        Command::Install(arguments) => install::install(&runtime, &arguments, units),
        Command::Uninstall(arguments) => uninstall::uninstall(&runtime, &arguments),
        Command::Upgrade { from: _ } => {
            require_root().and_then(|()| upgrade::upgrade(&runtime, upgrade::Caller::Upgrade))
        }
        Command::Man { directory } => {
            arguments::write_manual(&directory).map_err(|error| {
                Error::io("write the manual pages to", &directory, error)
                    .with_details("the directory must exist and be writable")
            })?;
            Ok(Output::new(String::new(), json!({"directory": directory})))
        }
        Command::Version => {
            let versions: Vec<&str> = Version::ALL.iter().map(|version| version.as_str()).collect();
            let version = env!("CARGO_PKG_VERSION");
            let text = format!("cnm {version}\nCNI versions: {}\n", versions.join(", "));
            Ok(Output::new(text, json!({"version": version, "cniVersions": versions})))
        }
    }
}

fn run_network_command(runtime: &Runtime, command: NetworkCommand, style: Style) -> Result<Output, Error> {
    if let NetworkCommand::Repair(arguments @ RepairArguments { watch: true, .. }) = &command {
        // Return before `prepare_change` blocks signals: `cnm repair --watch` runs until a signal stops it. If the
        // signal interrupts a repair, the next start completes that repair.
        return require_root().and_then(|()| repair::watch(runtime, arguments));
    }
    if let NetworkCommand::Repair(RepairArguments { shutdown: true, .. }) = &command {
        return require_root().and_then(|()| repair::announce_shutdown(runtime));
    }
    if command.is_change() {
        prepare_change()?;
    }
    let names = if let NetworkCommand::Create(arguments) = &command {
        Some(from_ref(&arguments.name))
    } else {
        command.networks()
    };
    // Docker does not pass a network's name to cnm's driver, so cnm may know a Docker network only by its id, for
    // example right after `docker network create`. The user may refer to such a network by name, so fetch the missing
    // name from Docker's API.
    if is_root()
        && let Some(names @ [_, ..]) = names
    {
        docker_driver::learn_names(runtime, |name| names.iter().any(|wanted| wanted == name));
    }

    match command {
        NetworkCommand::Create(arguments) => network::create(runtime, arguments),
        NetworkCommand::Rm(arguments) => {
            wait_for_deleted_sandboxes(runtime)?;
            let removed = run_batched(runtime, |runtime| network::remove(runtime, &arguments));
            // The `resolv.conf` of a named network namespace (in `/etc/netns`) may still refer to a removed network.
            name_files::update_all(runtime);
            removed
        }
        NetworkCommand::Ls(arguments) => network::list(runtime, &arguments, style),
        NetworkCommand::Inspect(arguments) => network::inspect(runtime, &arguments, style),
        NetworkCommand::Graph(arguments) => {
            run_batched(runtime, |runtime| commands::graph::graph(runtime, &arguments, style))
        }
        NetworkCommand::Exists { network } => network::exists(runtime, &network),
        NetworkCommand::Connect(arguments) => connect::connect(&runtime.with_chain_process(), arguments, style),
        NetworkCommand::Disconnect(arguments) => connect::disconnect(&runtime.with_chain_process(), arguments, style),
        NetworkCommand::Del(arguments) => connect::del(runtime, arguments, style),
        NetworkCommand::Check(arguments) => {
            require_root()?;
            docker_driver::catch_up(runtime, Containers::New);
            connect::check(runtime, arguments, style)
        }
        // Any user may ask for the status of one network, so there is no `require_root` here. Without root, the status
        // leaves out the checks of the host and of the containers. Some networks need root nevertheless: those whose
        // CNI version is 1.1.0 or later.
        NetworkCommand::Status { network: Some(network), verbose } => {
            run_batched(runtime, |runtime| status::of_network(runtime, &network, Detail::from_flag(verbose), style))
        }
        NetworkCommand::Status { network: None, verbose } => {
            require_root()?;
            run_batched(runtime, |runtime| status::of_host(runtime, Detail::from_flag(verbose), style))
        }
        NetworkCommand::Trace(arguments) => {
            require_root()?;
            run_batched(runtime, |runtime| commands::trace::trace(runtime, arguments, style))
        }
        NetworkCommand::Refused { network, since } => {
            require_root()?;
            commands::refused::refused(runtime, network.as_deref(), since, style)
        }
        NetworkCommand::Prune(arguments) => {
            require_root()?;
            wait_for_deleted_sandboxes(runtime)?;
            cache_lists();
            // `choose_unused_networks` may ask the user for confirmation. Call it before `prepare_change` blocks
            // signals, so that Ctrl-C works at the prompt.
            let unused = prune::choose_unused_networks(runtime, &arguments)?;
            prepare_change()?;
            let is_dry_run = arguments.dry_run;
            let pruned = run_batched(runtime, |runtime| prune::prune(runtime, arguments, &unused, style));
            if !is_dry_run {
                name_files::update_all(runtime);
            }
            pruned
        }
        NetworkCommand::Repair(arguments) => {
            let repaired = run_batched(runtime, |runtime| repair::repair(runtime, &arguments, style));
            if !arguments.dry_run {
                name_files::update_all(runtime);
            }
            repaired
        }
        NetworkCommand::Update(arguments) => commands::update::update(runtime, &arguments),
        NetworkCommand::Reload { .. } => Err(Error::config("there is no command `reload`")
            .with_details("`cnm repair` restores the firewall rules, links and addresses of all containers")),
    }
}

/// Runs a command that may visit every network and container, and shows its progress.
///
/// To make such a command faster, netlink dumps are cached, and one process of each cnm plugin serves many calls.
fn run_batched<T>(runtime: &Runtime, command: impl FnOnce(&Runtime) -> T) -> T {
    cache_lists();
    let _progress = system::progress::show();
    command(&runtime.batched())
}

/// Enables the cache of netlink dumps. Enabling it a second time would empty it.
fn cache_lists() {
    static ENABLED: Once = Once::new();
    ENABLED.call_once(linux::cache_lists);
}

/// Checks that the user is root, and blocks termination signals in this process. Ctrl-C then ends only the running
/// plugin, and `cnm` survives to roll back the unfinished change.
fn prepare_change() -> Result<(), Error> {
    require_root()?;
    system::process::block_termination_signals()
        .map_err(|error| Error::internal(format!("cannot block termination signals: {error}")))
}

fn print_output(output: &Output, format: OutputFormat) -> Result<(), Error> {
    let text = if format == OutputFormat::Json { format!("{:#}\n", output.json) } else { output.text.clone() };
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        // The reader has closed the pipe, for example `cnm ls | head -1`.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(|error| Error::new(Code::Io, format!("cannot write to stdout: {error}"))),
    }
}

/// Prints an error on stderr. Prints nothing for an empty message, which commands like `cnm exists` use to set only the
/// exit status.
fn print_error(error: &Error, format: OutputFormat) {
    if error.msg.is_empty() {
        return;
    }
    let mut stderr = io::stderr().lock();
    let text = if format == OutputFormat::Json {
        error.print(None)
    } else {
        let label = Style::for_stream(&stderr).bold_red("error:");
        let details = if error.details.is_empty() { String::new() } else { format!("\n  {}", error.details) };
        format!("{label} {}", escape_control_characters(&format!("{}{details}", error.msg)))
    };
    // Ignore errors: there is no other place to report them.
    let _ = writeln!(stderr, "{text}");
}
