//! Finds a container's own DNS servers (`podman run --dns`), which netavark does not pass to a driver.
//!
//! Only an inspection shows them, and podman keeps the container locked until it has started. So `setup` leaves the
//! inspection to a background process. Meanwhile, the resolver holds the container's queries for external names.

use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::lock;
use engine_client::podman::internals::{Caller, Conmon, Conmons};
use model::KernelNames;
use resolver_client::{ALTERNATIVE_ADDRESS, Directory, OwnServers, PENDING_TIMEOUT, RESOLVER_ADDRESS};
use system::daemon::start_in_background;
use system::log;
use system::process::own_path;

/// The subcommand of the background process.
pub(crate) const INSPECT: &str = "inspect-dns-servers";

/// The pause between two searches for the container's conmon.
const CONMON_INTERVAL: Duration = Duration::from_millis(10);

/// Gives a new attachment the servers of its container's `other_results`, or starts the inspection. The caller holds
/// the sandbox's lock.
pub(crate) fn request(saved: &SavedResult, other_results: &[SavedResult]) -> Result<(), Error> {
    for other in other_results.iter().filter(|other| other.id.container == saved.id.container) {
        if other.netns == saved.netns
            && let Some(servers) = OwnServers::read(&other.id.tag().to_string())?
        {
            return Ok(servers.write(&saved.id)?);
        }
    }
    let Some(program) = own_path() else { return Ok(()) };
    if Caller::find().is_none_or(|caller| caller.sets_no_dns_servers()) {
        return Ok(());
    }
    OwnServers::Pending.write(&saved.id)?;
    start_in_background("cnm", program, &[INSPECT, &saved.netns, &saved.id.container], &Directory::unlocked().log())
        .map_err(|error| Error::io("start", program, error))
}

/// Inspects a container, and saves its servers. Runs in the background process.
pub(crate) fn inspect(runtime: &Runtime, netns: &str, container: &str) -> Result<(), Error> {
    let inspected = ask_podman(runtime, netns, container);
    if attachments(runtime, netns, container)?.is_empty() {
        return Ok(());
    }
    let servers = inspected.unwrap_or_else(|error| {
        log::warn(format!("the container {container:.12} gets its network's DNS servers, even with --dns: {error}"));
        Vec::new()
    });

    let _lock = lock(netns)?;
    let servers = OwnServers::Known(servers);
    Ok(attachments(runtime, netns, container)?.iter().try_for_each(|saved| servers.write(&saved.id))?)
}

fn attachments(runtime: &Runtime, netns: &str, container: &str) -> Result<Vec<SavedResult>, Error> {
    let mut saved_results = runtime.cache.read_container(container)?.saved_results;
    saved_results.retain(|saved| saved.netns == netns);
    Ok(saved_results)
}

fn ask_podman(runtime: &Runtime, netns: &str, container: &str) -> Result<Vec<IpAddr>, Error> {
    let deadline = Instant::now() + PENDING_TIMEOUT;
    let mut conmons = Conmons::list();
    // conmon's command line has the options that select podman's storage.
    let podman = loop {
        if let Some(podman) = conmons.get(container).and_then(Conmon::podman) {
            break podman;
        }
        if Instant::now() > deadline || attachments(runtime, netns, container)?.is_empty() {
            return Err(Error::internal("it has no process"));
        }
        #[expect(clippy::disallowed_methods, reason = "no event reports the start of a process")]
        thread::sleep(CONMON_INTERVAL);
        conmons.refresh();
    };

    let inspections = podman.inspect(&[container], PENDING_TIMEOUT)?;
    let servers = inspections.iter().flat_map(|inspection| &inspection.host_config.dns);
    // A Compose file for other engines may name the resolver itself.
    let is_upstream = |server: &IpAddr| *server != RESOLVER_ADDRESS && *server != ALTERNATIVE_ADDRESS;
    Ok(servers.filter_map(|server| server.parse().ok()).filter(is_upstream).collect())
}
