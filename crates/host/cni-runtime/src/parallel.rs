//! Processes many containers in parallel threads, for commands that call the plugins for every container.

use std::num::NonZero;
use std::sync::{Mutex, PoisonError};
use std::thread;

use system::progress;

use crate::runtime::Runtime;

/// The minimum number of containers per thread. Every thread has to start its own plugin processes. For fewer
/// containers, starting these processes would take more time than the thread saves.
const CONTAINERS_PER_THREAD: usize = 50;
/// The maximum number of threads. With more, the plugins would mostly wait for kernel locks and for replies from the
/// containers' DNS server, `cnm-resolver`.
const MAX_THREADS: usize = 4;

/// Calls `work` for each container, and shows the progress. `work` gets a [batched](Runtime::batched) runtime. The
/// calls begin in the order of `containers`, and the results have that order, too.
pub fn visit<T: Sync, R: Send>(runtime: &Runtime, containers: &[T], work: impl Fn(&Runtime, &T) -> R + Sync) -> Vec<R> {
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    let threads = (containers.len() / CONTAINERS_PER_THREAD).min(processors).min(MAX_THREADS);

    let queue = Mutex::new(progress::count("container", containers.iter().enumerate()));
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let drain_queue = |runtime: Runtime| -> Vec<(usize, R)> {
        std::iter::from_fn(next).map(|(index, container)| (index, work(&runtime, container))).collect()
    };

    let mut results = thread::scope(|scope| {
        // If a thread cannot be started, the others do its work.
        let start = |_| thread::Builder::new().spawn_scoped(scope, || drain_queue(runtime.with_own_batch())).ok();
        let workers: Vec<_> = (1..threads).filter_map(start).collect();
        let mut results = drain_queue(runtime.batched());
        for worker in workers {
            results.extend(worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        results
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_have_the_order_of_the_containers() {
        for count in [0, 1, 1000] {
            let containers = Vec::from_iter(0..count);
            let visited = visit(&Runtime::from_environment(), &containers, |_, number| {
                thread::yield_now();
                *number
            });
            assert_eq!(visited, containers);
        }
    }
}
