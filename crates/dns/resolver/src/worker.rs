//! A thread for blocking work. tokio's `spawn_blocking` would end the process if it could not start a thread.

use std::cell::RefCell;
use std::sync::mpsc::{self, SendError, Sender};
use std::thread;

use tokio::sync::oneshot;

type Work = Box<dyn FnOnce() + Send>;

/// Runs closures one after the other. The thread starts with the first closure.
#[derive(Debug)]
pub(crate) struct Worker {
    name: &'static str,
    sender: RefCell<Option<Sender<Work>>>,
}

impl Worker {
    /// The thread's `name` must begin with `cnm`: by that, the watcher recognises cnm's own changes of the rules.
    pub(crate) const fn new(name: &'static str) -> Self {
        Self { name, sender: RefCell::new(None) }
    }

    /// Runs `work` after the earlier closures, and waits for its result.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, receiver) = oneshot::channel();
        self.start(move || drop(sender.send(work())));
        receiver.await.expect("the worker's thread does not panic")
    }

    /// Like [`Self::run`], but does not wait. If there is no thread, and none can be started, does the work at once.
    pub(crate) fn start(&self, work: impl FnOnce() + Send + 'static) {
        if let Err(work) = self.try_start(work) {
            work();
        }
    }

    /// Like [`Self::start`], but returns the work if there is no thread for it.
    pub(crate) fn try_start(&self, work: impl FnOnce() + Send + 'static) -> Result<(), Work> {
        let mut slot = self.sender.borrow_mut();
        let sender = slot.get_or_insert_with(|| {
            let (sender, receiver) = mpsc::channel::<Work>();
            // After a failure, the receiver is dropped, and sending fails.
            let _ = thread::Builder::new()
                .name(self.name.to_owned())
                .spawn(move || receiver.into_iter().for_each(|work| work()));
            sender
        });
        sender.send(Box::new(work)).map_err(|SendError(work)| {
            *slot = None;
            work
        })
    }
}
