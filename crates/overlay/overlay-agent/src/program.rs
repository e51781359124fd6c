//! The entry point of `overlay-agent`: its command line, its log and systemd's watchdog.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use agent_protocol::token::{self, Token};
use anyhow::{Context, ensure};
use clap::Parser;
use system::daemon::watch_binary;
use system::log;
use tokio::sync::oneshot;

use crate::agent::signals::Signals;
use crate::agent::{self, own_address};
use crate::config::{self, Config};

/// Connects the containers of overlay networks across hosts.
///
/// The agent advertises this host's containers to the other hosts, and configures the kernel to reach their containers.
///
/// Use the same configuration file on all hosts. `cnm overlay` shows the hosts and containers that the agent knows.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = agent_protocol::CONFIG_FILE)]
    config: PathBuf,
    /// Unix socket on which the agent answers the plugin vxlan-overlay and `cnm overlay`
    #[arg(long, value_name = "FILE", default_value = model::OVERLAY_AGENT_SOCKET)]
    socket: PathBuf,
    /// Directory in which the agent keeps its state across restarts
    #[arg(long, value_name = "DIRECTORY", default_value = model::OVERLAY_AGENT_DIRECTORY)]
    state: PathBuf,
    /// Print a new key for the configuration file, and exit
    #[arg(long)]
    new_key: bool,
    /// Check the configuration file, and exit
    #[arg(long)]
    check: bool,
    /// Print the token with which other hosts join this host's cluster, and exit
    #[arg(long)]
    token: bool,
}

/// Reads the command line, and runs the agent until a signal ends the process.
///
/// The Tokio runtime has a worker thread besides the main thread, so that the agent keeps sending heartbeats to the
/// other hosts while its main loop blocks on the kernel or on a lock.
#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
pub async fn main() -> ExitCode {
    // Reject a token or a key among the arguments before clap parses them, because clap's error message would print
    // that secret.
    if std::env::args_os().any(|word| token::is_secret(&word.to_string_lossy())) {
        eprintln!(
            "error: a token or a key must not be passed to overlay-agent; to use a token, run: cnm cluster join TOKEN"
        );
        return ExitCode::from(2);
    }
    let arguments = Arguments::parse();
    if arguments.new_key {
        return print_new_key();
    }

    // Watch for an upgrade that replaces the agent's binary on disk. The channel passes the new binary to the `select!`
    // below, which executes it in this process.
    let (notify, upgrade) = oneshot::channel();
    watch_binary(move |binary| drop(notify.send(binary)));
    let ended = tokio::select! {
        biased;
        ended = run(&arguments) => ended,
        Ok(binary) = upgrade => Err(binary.execute(&[])).context("execute the new binary"),
        never = notify_watchdog() => never,
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error(format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Notifies systemd's watchdog regularly. This runs in the main loop's thread, so systemd restarts the agent if that
/// thread is blocked.
async fn notify_watchdog() -> ! {
    let Some(interval) = system::notify::watchdog_interval() else { std::future::pending().await };
    loop {
        tokio::time::sleep(interval).await;
        system::notify::alive().unwrap_or_else(|error| log::error(format!("cannot notify the watchdog: {error}")));
    }
}

#[expect(clippy::print_stdout, reason = "the key is the output")]
fn print_new_key() -> ExitCode {
    println!("{}", config::new_key());
    ExitCode::SUCCESS
}

#[expect(clippy::print_stdout, reason = "the token is the output")]
async fn print_token(config: &Config) -> anyhow::Result<()> {
    let own = own_address::find(config).await?;

    // Hosts outside of this host's private network reach the cluster only at a public address.
    let is_public = |address: &IpAddr| model::is_public_subnet((*address).into());
    let seeds = match config.seeds.first().and_then(|seed| seed.parse().ok()) {
        Some(seed) if is_public(&seed) && !is_public(&own) => vec![seed],
        _ => vec![own],
    };
    println!("{}", Token { port: config.port, seeds, keys: config.encoded_keys.clone() });
    Ok(())
}

/// Runs the agent until it ends. With `--check` or `--token`, performs only that action instead.
async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let signals = Signals::listen().context("handle signals")?;
    if arguments.check {
        let config = Config::read(&arguments.config)?;
        // `--check` must also fail for malformed seeds. `Config::read` rejects all other invalid settings, but only
        // logs malformed seeds and lists them in `seed_errors`.
        ensure!(config.seed_errors.is_empty(), "{} is not valid: correct `seeds`", arguments.config.display());
        log::info(format!("{} is valid", arguments.config.display()));
        return Ok(());
    }
    if arguments.token {
        return print_token(&Config::read(&arguments.config)?).await;
    }
    agent::run(&arguments.config, &arguments.socket, &arguments.state, signals).await
}
