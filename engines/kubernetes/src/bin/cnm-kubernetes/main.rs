//! The containers of the DaemonSet in `deploy/kubernetes/cnm.yaml`.
//!
//! `agent` talks to the API and to other nodes. `network` can enter network namespaces, and talks to nobody. They share
//! a volume, in which `agent` leaves the network's configuration.

#![forbid(unsafe_code)]

mod agent;
mod api;
mod daemon;
mod files;
mod network;
mod stale_hosts;

use std::env;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use system::log;

const USAGE: &str = "usage: cnm-kubernetes install DIRECTORY | agent | network | ready";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error(format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &[&str]) -> anyhow::Result<()> {
    match arguments {
        ["install", target] => {
            let binary = env::current_exe().context("find the binaries of the image")?;
            cnm_kubernetes::install::install(&binary.with_file_name(""), Path::new(target))
        }
        ["agent"] => agent::run().await,
        ["network"] => network::run().await,
        ["ready"] => network::check_ready(),
        _ => bail!(USAGE),
    }
}
