//! Gives the containers whose virtual addresses must change their turns in the kernel.
//!
//! A turn has about one transaction, and then the container goes to the end of the queue. So a container with many
//! changes does not hold up the others. Scans of conntrack take much longer, and have their own queue and thread.

use std::collections::VecDeque;
use std::fs::File;
use std::mem::take;
use std::rc::{Rc, Weak};

use dns_tables::service_table::ServiceTable;
use model::KernelError;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::spawn_local;

use super::kernel::delete_stale_flows;
use super::sandbox::SandboxServices;
use crate::worker::Worker;

/// The most sockets that wait to be closed while the queue is not empty.
const MAX_USED_TABLES: usize = 256;

struct Writer {
    rules: Worker,
    /// The sockets of the last turns. Closing one waits until an RCU grace period has passed since its last change. So
    /// they are closed together, and in another thread.
    used_tables: Vec<ServiceTable>,
}

/// Serves the containers that arrive in the queue, until the process ends. Calls `follow` for each container whose
/// services may have changed.
pub(super) async fn run(mut arrivals: UnboundedReceiver<Rc<SandboxServices>>, follow: impl Fn(&Rc<SandboxServices>)) {
    let slow_worker = Rc::new(Worker::new("cnm-conntrack"));
    let (scans, queued_scans) = unbounded_channel();
    spawn_local(scan(queued_scans, Rc::clone(&slow_worker)));

    let mut writer = Writer { rules: Worker::new("cnm-rules"), used_tables: Vec::new() };
    let mut queue = VecDeque::new();
    let mut prefers_awaited = false;
    loop {
        while let Ok(sandbox) = arrivals.try_recv() {
            follow(&sandbox);
            queue.push_back(sandbox);
        }
        if writer.used_tables.len() >= MAX_USED_TABLES || (queue.is_empty() && !writer.used_tables.is_empty()) {
            let tables = take(&mut writer.used_tables);
            slow_worker.start(move || drop(tables));
        }

        // Every other turn goes to a container for which a query waits. So a query does not wait for the changes of all
        // other containers, and steady queries do not hold up these changes.
        prefers_awaited = !prefers_awaited;
        let awaited = if prefers_awaited { queue.iter().position(|sandbox| sandbox.is_awaited()) } else { None };
        let Some(sandbox) = queue.remove(awaited.unwrap_or(0)) else {
            let Some(sandbox) = arrivals.recv().await else { return };
            queue.push_back(sandbox);
            continue;
        };

        writer.change(&sandbox).await;
        writer.check(&sandbox).await;
        sandbox.end_turn();
        follow(&sandbox);
        if sandbox.has_stale_flows.get() && !sandbox.has_wrong_rules() {
            sandbox.has_stale_flows.set(false);
            // The receiver lives as long as the process.
            let _ = scans.send(Rc::downgrade(&sandbox));
        }
    }
}

impl Writer {
    async fn change(&mut self, sandbox: &SandboxServices) {
        let changes = sandbox.begin_turn();
        if changes.is_empty() {
            return;
        }
        let netns = sandbox.open_netns();
        let work = move || {
            let (table, outcome) = with_table(netns, |table| changes.apply(table));
            (table, changes, outcome)
        };
        let (table, changes, outcome) = self.rules.run(work).await;
        self.used_tables.extend(table);
        sandbox.record(changes, outcome);
    }

    async fn check(&mut self, sandbox: &SandboxServices) {
        let Some((senders, expected)) = sandbox.take_checks() else { return };
        let difference = match expected {
            Ok(expected) => {
                let netns = sandbox.open_netns();
                let work = move || with_table(netns, |table| expected.find_difference(table));
                let (table, outcome) = self.rules.run(work).await;
                self.used_tables.extend(table);
                outcome.unwrap_or_else(|error| Some(error.to_string()))
            }
            Err(difference) => Some(difference),
        };
        for sender in senders {
            // Ignore the error: the request is gone.
            let _ = sender.send(difference.clone().map_or(Ok(()), Err));
        }
    }
}

/// Scans conntrack for each container that arrives in the queue.
async fn scan(mut arrivals: UnboundedReceiver<Weak<SandboxServices>>, worker: Rc<Worker>) {
    let mut batch = Vec::new();
    while arrivals.recv_many(&mut batch, usize::MAX).await > 0 {
        // One scan serves all changes of a container that have happened before it.
        batch.sort_by_key(Weak::as_ptr);
        batch.dedup_by_key(|sandbox| sandbox.as_ptr());
        for sandbox in batch.drain(..).filter_map(|sandbox| sandbox.upgrade()).filter(|sandbox| !sandbox.is_closed()) {
            let netns = sandbox.open_netns();
            let services = sandbox.registry().installed();
            if let Err(error) = worker.run(move || in_container(netns?, || delete_stale_flows(&services))).await {
                // The follower asks for another turn, after which the scan is repeated.
                sandbox.has_stale_flows.set(sandbox.has_stale_flows.get() || error.is_temporary());
                sandbox.note_failure(&error);
            }
        }
    }
}

/// Runs `work` in a container's network namespace. Also returns the table's socket, which is slow to close.
fn with_table<T>(
    netns: Result<File, KernelError>,
    work: impl FnOnce(&mut ServiceTable) -> Result<T, KernelError>,
) -> (Option<ServiceTable>, Result<T, KernelError>) {
    let mut table = None;
    let outcome = netns.and_then(|netns| in_container(netns, || work(table.insert(ServiceTable::open()?))));
    (table, outcome)
}

fn in_container<T>(netns: File, work: impl FnOnce() -> Result<T, KernelError>) -> Result<T, KernelError> {
    linux::run_in_netns(netns, work).map_err(|error| KernelError::io("enter the container", &error))?
}
