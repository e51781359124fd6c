//! Follows the health checks of Docker and podman, and saves each container's health for DNS, ingress and virtual
//! addresses.
//!
//! Each engine has its own thread, so an engine that hangs delays neither the other engine nor a repair. Its containers
//! then keep their last health.
//!
//! - `follower` has the logic, which is the same for both engines.
//! - `engine` says what the follower needs from an engine, and `docker` and `podman` provide that.
//! - `host` has the follower's access to the files.

mod docker;
mod engine;
mod follower;
mod host;
mod podman;
#[cfg(test)]
mod tests;

use std::{io, thread};

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use engine_client::owner::followed_id;
use networks::store::stop_signals;
use system::log;

use docker::DockerEngine;
use engine::Engine;
use follower::Follower;
use host::RealHost;
use podman::PodmanEngine;

/// Starts the threads.
pub(super) fn start(runtime: &Runtime) -> io::Result<()> {
    if let Err(error) = delete_stale_stop_signals(runtime) {
        log::warn(format!("cannot find out which containers were stopping: {error}"));
    }
    start_follower(runtime, DockerEngine::default())?;
    start_follower(runtime, PodmanEngine::new())
}

fn start_follower<E: Engine + Send + 'static>(runtime: &Runtime, engine: E) -> io::Result<()> {
    let mut follower = Follower::new(engine, RealHost::new(runtime, E::NAME));
    let follow = move || {
        loop {
            follower.step();
        }
    };
    thread::Builder::new().spawn(follow).map(drop)
}

/// Deletes the stop signals of the containers that have ended while no watcher ran.
fn delete_stale_stop_signals(runtime: &Runtime) -> Result<(), Error> {
    let saved_results = runtime.cache.read()?;
    saved_results.check_complete()?;
    let saved_results = saved_results.saved_results;
    for id in stop_signals::list()? {
        if saved_results.iter().all(|saved| followed_id(saved) != Some(&id)) {
            stop_signals::remove(&id)?;
        }
    }
    Ok(())
}
