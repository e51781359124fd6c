//! Finds a container's own DNS servers, which netavark does not pass to a driver. They are `dns_servers` of
//! `containers.conf`, followed by the values of `podman run --dns`.
//!
//! Only an inspection shows `--dns`, and podman keeps the container locked until it has started. So `setup` leaves the
//! inspection to a background process. Meanwhile, the resolver holds the container's queries for external names. If
//! podman stays locked, the resolver uses the servers that are known without an inspection, but never the host's.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::lock;
use engine_client::podman::internals::{Caller, Conmon, Conmons, Settings, is_container_netns};
use model::KernelNames;
use resolver_client::{ALTERNATIVE_ADDRESS, Directory, OwnServers, PENDING_TIMEOUT, RESOLVER_ADDRESS};
use system::daemon::start_in_background;
use system::log;
use system::process::own_path;

/// The subcommand of the background process.
pub(crate) const INSPECT: &str = "inspect-dns-servers";

/// The pause between two searches for the container's conmon.
const CONMON_INTERVAL: Duration = Duration::from_millis(10);

/// How long podman may keep the container locked after it has started conmon.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(3600);

/// The pause after which a failed inspection is repeated. It doubles with each failure, up to the end of the range.
const RETRY_PAUSE: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(10);

/// Saves a new attachment's DNS servers: copies them from the container's `other_results`, or looks them up. The caller
/// holds the sandbox's lock.
pub(crate) fn request(saved: &SavedResult, other_results: &[SavedResult]) -> Result<(), Error> {
    // A build step cannot be inspected. podman writes its own servers into its resolv.conf instead of the network's.
    if !is_container_netns(&saved.netns) {
        return Ok(());
    }
    for other in other_results.iter().filter(|other| other.id.container == saved.id.container) {
        if other.netns == saved.netns
            && let Some(servers) = OwnServers::read(&other.id.tag().to_string())?
        {
            return Ok(servers.write(&saved.id)?);
        }
    }

    let configured = Settings::look_up(Settings::dns_servers)?;
    let caller = Caller::find().filter(|caller| !caller.sets_no_dns_servers());
    let Some((caller, program)) = caller.zip(own_path()) else {
        let servers = parse_servers(&configured);
        return if servers.is_empty() { Ok(()) } else { Ok(OwnServers::Known(servers).write(&saved.id)?) };
    };

    let first_servers = [configured.clone(), caller.dns_servers()].concat();
    OwnServers::Pending(parse_servers(&first_servers)).write(&saved.id)?;
    let mut arguments = vec![INSPECT, &saved.netns, &saved.id.container, &caller.pid];
    arguments.extend(configured.iter().map(String::as_str));
    start_in_background("cnm", program, &arguments, &Directory::unlocked().log())
        .map_err(|error| Error::io("start", program, error))
}

fn parse_servers(servers: &[String]) -> Vec<IpAddr> {
    // A Compose file for other engines may name the resolver itself.
    let is_upstream = |server: &IpAddr| *server != RESOLVER_ADDRESS && *server != ALTERNATIVE_ADDRESS;
    servers.iter().filter_map(|server| server.parse().ok()).filter(is_upstream).collect()
}

/// The work of the background process.
pub(crate) struct Inspection<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) netns: &'a str,
    pub(crate) container: &'a str,
    /// The process id of the podman that starts the container.
    pub(crate) podman_pid: &'a str,
}

impl Inspection<'_> {
    /// Inspects the container, and saves its servers after the `configured` ones.
    pub(crate) fn run(&self, configured: &[&str]) -> Result<(), Error> {
        let inspected = thread::scope(|scope| {
            let (_running, end) = channel();
            thread::Builder::new()
                .spawn_scoped(scope, move || self.keep_pending(&end))
                .map_err(|error| Error::internal(format!("cannot start a thread: {error}")))?;
            self.ask_podman()
        });
        let Some(attachment) = self.attachments()?.pop() else { return Ok(()) };

        let servers = match inspected {
            Ok(inspected) => {
                parse_servers(&Vec::from_iter(configured.iter().map(ToString::to_string).chain(inspected)))
            }
            Err(error) => {
                log::warn(format!("the container {:.12} may not get its --dns: {error}", self.container));
                // Keep the servers that are known without an inspection.
                match OwnServers::read(&attachment.id.tag().to_string())? {
                    Some(OwnServers::Pending(servers) | OwnServers::Known(servers)) => servers,
                    None => Vec::new(),
                }
            }
        };
        let _lock = lock(self.netns)?;
        let servers = OwnServers::Known(servers);
        Ok(self.attachments()?.iter().try_for_each(|saved| servers.write(&saved.id))?)
    }

    /// Keeps the resolver waiting until the sender of `end` is dropped.
    fn keep_pending(&self, end: &Receiver<()>) {
        while end.recv_timeout(PENDING_TIMEOUT / 4) == Err(RecvTimeoutError::Timeout) {
            // Ignore a failed read: the next attempt comes before `PENDING_TIMEOUT`.
            self.attachments().iter().flatten().for_each(|saved| OwnServers::keep_pending(&saved.id));
        }
    }

    fn attachments(&self) -> Result<Vec<SavedResult>, Error> {
        let mut saved_results = self.runtime.cache.read_container(self.container)?.saved_results;
        saved_results.retain(|saved| saved.netns == self.netns);
        Ok(saved_results)
    }

    /// Returns the values of `--dns`, however long podman takes to start the container.
    fn ask_podman(&self) -> Result<Vec<String>, Error> {
        let mut conmons = Conmons::default();
        // conmon's command line has the options that select podman's storage.
        let podman = loop {
            let is_starting = Path::new("/proc").join(self.podman_pid).exists() && !self.attachments()?.is_empty();
            conmons.refresh();
            if let Some(podman) = conmons.get(self.container).and_then(Conmon::podman) {
                break podman;
            }
            if !is_starting {
                return Err(Error::internal("it has no process"));
            }
            #[expect(clippy::disallowed_methods, reason = "no event reports the start of a process")]
            thread::sleep(CONMON_INTERVAL);
        };

        let mut pause = *RETRY_PAUSE.start();
        loop {
            match podman.inspect(&[self.container], INSPECTION_TIMEOUT) {
                Ok(inspections) => return Ok(inspections.into_iter().flat_map(|one| one.host_config.dns).collect()),
                // cnm may not run this host's podman, so waiting would end the DNS of all such containers.
                Err(error) if error.code == Code::InvalidConfig => return Err(error),
                // The inspection also fails if the container has ended.
                Err(error) if self.attachments()?.is_empty() || !Path::new(self.netns).exists() => return Err(error),
                Err(error) if pause == *RETRY_PAUSE.start() => {
                    log::warn(format!("the DNS queries of container {:.12} wait for podman: {error}", self.container));
                }
                Err(_) => {}
            }
            #[expect(clippy::disallowed_methods, reason = "podman needs time to recover")]
            thread::sleep(pause);
            pause = (pause * 2).min(*RETRY_PAUSE.end());
        }
    }
}
