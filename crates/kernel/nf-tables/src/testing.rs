//! A helper for the unit tests that need the kernel's nf_tables.

use nix::sched::{CloneFlags, unshare};

/// Runs a test in a new network namespace, which ends with it.
pub(crate) fn run_in_new_netns(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).expect("root is needed: run with sudo");
        test();
    });
    thread.join().unwrap();
}
