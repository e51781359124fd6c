//! New network namespaces for each case. Each request gets a new `linux::Linux`, like the process of a plugin.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::mpsc;
use std::thread;

use linux::{Linux, Sandbox};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::gettid;

/// The namespace of the calling thread is the host. The sandbox exists as long as this value.
pub(crate) struct Namespaces {
    sandbox: File,
}

fn fresh_network() {
    let flags = CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET;
    unshare(flags).unwrap_or_else(|errno| panic!("cannot make a network namespace ({errno}): run this test as root"));
}

/// A new network namespace. It exists as long as the file is open.
fn sandbox() -> File {
    let (sender, receiver) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let keeper = thread::spawn(move || {
        fresh_network();
        sender.send(format!("/proc/self/task/{}/ns/net", gettid())).unwrap();
        // Returns when the other thread has opened the namespace or has panicked.
        let _ = released.recv();
    });
    let sandbox = File::open(receiver.recv().unwrap()).unwrap();
    drop(release);
    keeper.join().unwrap();
    sandbox
}

impl Namespaces {
    /// Runs `work` in a thread with a new host namespace and a sandbox.
    pub(crate) fn with<T: Send>(work: impl FnOnce(&Self) -> T + Send) -> T {
        let inside = || {
            fresh_network();
            work(&Self { sandbox: sandbox() })
        };
        thread::scope(|scope| scope.spawn(inside).join().unwrap())
    }

    /// The real kernel for one request.
    pub(crate) fn linux(&self) -> Linux {
        let path = format!("/proc/self/fd/{}", self.sandbox.as_raw_fd());
        let sandbox = Sandbox::open(&path).unwrap_or_else(|error| panic!("{error}"));
        Linux::open(Some(sandbox)).unwrap_or_else(|error| panic!("{error}"))
    }
}
