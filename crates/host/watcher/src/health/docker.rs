//! Reads the health of Docker's containers. The poll is Docker's list of containers.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use engine_client::container::{ContainerInfo, Event};
use engine_client::docker::Session;
use engine_client::owner::docker_id;

use super::engine::{Container, Containers, Engine, Summary};

/// The pause between two looks for a running dockerd.
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// How long the stop signals are awaited after dockerd has closed its API. It sends them all at once.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct DockerEngine {
    session: Option<Session>,
    /// When and why the last attempt to open a session has failed.
    failure: Option<(Instant, Error)>,
}

impl DockerEngine {
    fn session(&mut self) -> Result<&mut Session, Error> {
        let session = match (self.session.take(), &self.failure) {
            (Some(session), _) => session,
            (None, Some((time, error))) if time.elapsed() < CONNECT_INTERVAL => return Err(error.clone()),
            (None, _) => Session::open().inspect_err(|error| self.failure = Some((Instant::now(), error.clone())))?,
        };
        Ok(self.session.insert(session))
    }
}

/// Whether a session has nothing more to report. It must then be closed, because dockerd's shutdown waits for it.
fn is_finished(session: &Session, containers: &Containers) -> bool {
    let Some(closed_at) = session.closed_at() else { return containers.is_empty() };
    let awaits_signal =
        |container: &Container| container.current_run().is_some() && !container.is_in_run(container.stop_signal);
    !session.expects_events() || !containers.values().any(awaits_signal) || closed_at.elapsed() > SIGNAL_TIMEOUT
}

impl Engine for DockerEngine {
    const NAME: &str = "Docker";
    const POLL_INTERVAL: Duration = Duration::from_secs(5);
    const INSPECTION_INTERVAL: Duration = Duration::from_secs(300);
    const MAX_INSPECTED: usize = 1;

    fn container_id(saved: &SavedResult) -> Option<&str> {
        docker_id(saved)
    }

    fn wait_for_events(&mut self, containers: &Containers, timeout: Duration) -> Vec<Event> {
        if self.session.take_if(|session| is_finished(session, containers)).is_some() && !containers.is_empty() {
            // systemd needs a moment to learn that dockerd is stopping.
            self.failure = Some((Instant::now(), Session::not_running()));
        }
        let Some(session) = &mut self.session else {
            #[expect(
                clippy::disallowed_methods,
                reason = "no event reports a new saved result or the start of dockerd"
            )]
            thread::sleep(timeout);
            return Vec::new();
        };

        session.wait_for_events(timeout)
    }

    fn poll(&mut self, _: &Containers) -> Result<BTreeMap<String, Summary>, Error> {
        let mut summaries = BTreeMap::new();
        for listed in self.session()?.list()? {
            let summary = Summary { health: listed.health(), name: Some(listed.name().to_owned()) };
            summaries.insert(listed.id, summary);
        }
        Ok(summaries)
    }

    fn inspect(&mut self, _: &Containers, ids: &[&str]) -> Result<Vec<ContainerInfo>, Error> {
        let session = self.session()?;
        ids.iter().map(|id| Ok(session.inspect(id)?.unwrap_or_else(|| ContainerInfo::without_process(id)))).collect()
    }
}
