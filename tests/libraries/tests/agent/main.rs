//! Tests of the agent in network namespaces, with the real kernel.

mod agent;
mod gossip;
mod kernel;
mod overlay;
mod ping;
mod socket;

/// Runs asynchronous code in this thread, so that its sockets are in the thread's network namespace.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("the runtime can be created").block_on(work)
}
