//! Virtual addresses. When a container first asks for `NAME.vip.internal`, the resolver gives the container rules that
//! translate the service's address to its replicas. From then on, it keeps these rules up to date.
//!
//! The thread that answers queries only decides what must change. Two other threads change the kernel: one writes the
//! rules, and one scans conntrack.
//!
//! - `registry` lists the services of one container, and compares them with what the kernel has.
//! - `sandbox` lets queries and requests change that list, and wait for the kernel.
//! - `follower` notices when replicas change.
//! - `writer` gives each container with changes its turn in the other threads.
//! - `kernel` has the work of these threads.

mod follower;
mod kernel;
mod registry;
mod sandbox;
mod writer;

use std::rc::Rc;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::spawn_local;

use self::follower::Follower;
pub(crate) use self::registry::{ServiceAttachment, WantedService};
pub(crate) use self::sandbox::{Resolution, SandboxServices};
use crate::networks::Networks;

/// The virtual addresses of all containers.
#[derive(Debug, Clone)]
pub(crate) struct Services {
    networks: Rc<Networks>,
    follower: Rc<Follower>,
    queue: UnboundedSender<Rc<SandboxServices>>,
}

impl Services {
    /// Starts the tasks that keep the rules up to date. They cost nothing until a container has a virtual address.
    pub(crate) fn start(networks: &Rc<Networks>) -> Self {
        let follower = Follower::new(networks);
        let (queue, queued) = unbounded_channel();
        spawn_local(Rc::clone(&follower).run());
        spawn_local(writer::run(queued, Rc::clone(&follower)));
        Self { networks: Rc::clone(networks), follower, queue }
    }

    /// Returns the empty list of a new container.
    pub(crate) fn new_sandbox(&self) -> Rc<SandboxServices> {
        SandboxServices::new(&self.networks, self.queue.clone())
    }

    /// Reads the files, and waits until the rules in the containers of a network agree with them.
    pub(crate) async fn follow_files(&self, network: &str) -> Result<(), String> {
        self.networks.expire();
        let mut outcome = Ok(());
        for sandbox in self.follower.update_all().await {
            if sandbox.network_names().iter().any(|name| name == network) {
                outcome = outcome.and(sandbox.wait_for_changes().await);
            }
        }
        outcome
    }
}
