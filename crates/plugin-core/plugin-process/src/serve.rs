//! The main function of plugins: reads the request from the environment and stdin, and prints the result.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use cni_protocol::{Code, Error, MAX_INPUT, Plugin, Reply, respond};
use model::keys;

use crate::batch::{BATCH_ARGUMENT, serve_batch};
use crate::chain::{CHAIN_ARGUMENTS, serve_chain};
use crate::file_name::{ALIASES, select_plugin};

/// Serves one call of `plugin`. Returns the exit status for `main`.
pub fn serve(plugin: &dyn Plugin) -> ExitCode {
    report_panics();
    match std::env::args_os().nth(1) {
        Some(argument) if argument == BATCH_ARGUMENT => {
            return serve_batch(plugin, variable).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
        }
        Some(argument) => return print_information(plugin, &argument),
        None => {}
    }

    // Show the help if a person has started the plugin in a terminal.
    if variable("CNI_COMMAND").is_none_or(|command| command.is_empty()) && io::stdin().is_terminal() {
        let _ = writeln!(io::stderr(), "{}", help(plugin));
    }
    // Let this process exit without waiting 10 to 30 ms for the kernel to free deleted links and firewall rules.
    system::grace_period::enable_background_waits();
    print(&respond(plugin, &variable, &mut read_input))
}

/// Selects a plugin by this executable's file name (`argv[0]`), and serves one call. Returns the exit status.
///
/// The argument `--plugins` prints all names and aliases.
pub fn serve_by_name(plugins: &[&dyn Plugin]) -> ExitCode {
    let mut arguments = std::env::args_os();
    let started_as = PathBuf::from(arguments.next().unwrap_or_default());
    let names: Vec<&str> = plugins.iter().map(|plugin| plugin.name()).chain(ALIASES.map(|(alias, _)| alias)).collect();
    let arguments = Vec::from_iter(arguments);
    if arguments.first().is_some_and(|argument| argument == "--plugins") {
        return print(&Reply::success(names.join("\n") + "\n"));
    }
    if arguments == CHAIN_ARGUMENTS {
        report_panics();
        return serve_chain(plugins, variable).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }

    let selected = select_plugin(&names[..plugins.len()], &started_as);
    if let Some(plugin) = plugins.iter().find(|plugin| Some(plugin.name()) == selected) {
        return serve(*plugin);
    }

    let name = started_as.file_name().unwrap_or_default();
    let names = names.join(" ");
    let text = format!(
        "this executable selects its plugin by its file name, and {name:?} is not a plugin; \
         copy or link it to one of these names: {names}"
    );
    print(&Reply::failure(&Error::internal(text), None))
}

/// Answers a call with an argument, for example `--help`. Runtimes call plugins without arguments.
fn print_information(plugin: &dyn Plugin, argument: &OsString) -> ExitCode {
    match argument.to_str() {
        Some("--help" | "-h" | "help") => {
            let text = format!(
                "{}\nCNI plugin {}: a runtime calls it with CNI_* variables and a configuration on stdin.\n\
                 To run a network's plugins by hand: cnm connect NETWORK SANDBOX\n",
                help(plugin),
                plugin.name()
            );
            print(&Reply::success(text))
        }
        // `cnm` uses this list to warn of misspelt keys.
        Some("--keys") => {
            print(&Reply::success(keys::read_by(plugin.name()).iter().map(|key| key.path() + "\n").collect()))
        }
        // Without `CNI_COMMAND`, `respond` returns the plugin's version text as stderr. Print that text to stdout.
        Some("--version" | "-V") => print(&Reply::success(respond(plugin, &|_| None, &mut || Ok(Vec::new())).stderr)),
        _ => {
            let text = format!("{}: unknown argument {argument:?}; see --help\n", plugin.name());
            print(&Reply { stdout: String::new(), stderr: text, exit: 1 })
        }
    }
}

fn help(plugin: &dyn Plugin) -> String {
    let entries: String = keys::documented_for(plugin.name()).iter().map(|key| key.help_entry()).collect();
    let heading = if entries.is_empty() { "" } else { "\nKeys:\n" };
    format!("{}\n{heading}{entries}", plugin.help())
}

/// Reads an environment variable. Bytes that are not valid UTF-8 are replaced with U+FFFD.
fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

fn read_input() -> io::Result<Vec<u8>> {
    let mut input = Vec::new();
    // One byte more than the limit, so that `respond` can see that the configuration is too large.
    io::stdin().lock().take(MAX_INPUT as u64 + 1).read_to_end(&mut input)?;
    Ok(input)
}

/// Prints a reply and returns the exit status. If stdout is closed, the runtime cannot read the result, so the status
/// is a failure.
fn print(reply: &Reply) -> ExitCode {
    let _ = io::stderr().write_all(reply.stderr.as_bytes());
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(reply.stdout.as_bytes()).and_then(|()| stdout.flush());
    match written {
        Ok(()) => ExitCode::from(reply.exit),
        Err(error) => {
            let _ = writeln!(io::stderr(), "cannot write the result: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Installs a panic hook that prints the panic as a CNI error. Otherwise the runtime would only report empty output.
#[expect(clippy::disallowed_methods, reason = "a panic hook cannot return to main")]
fn report_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let error = Error::new(Code::Internal, format!("bug in the plugin: {panic}"))
            .with_details("please report it; remove the container to clean up any stale state");
        let _ = print(&Reply { stdout: error.print(None), stderr: format!("{panic}\n"), exit: 1 });
        std::process::exit(1);
    }));
}
