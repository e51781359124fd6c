//! Writes one network's learned addresses and refused names, in a thread that no other network waits for.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use model::{AllowList, KernelError};
use netfilter::refusals::Refusal;
use netfilter::{Answer, Learner, SavedLists};
use system::log;
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::pace::Budget;
use crate::worker::Worker;

/// How long a query waits for its addresses. Clients wait five seconds.
const MAX_LEARNING: Duration = Duration::from_secs(4);
/// How long a query waits for the record of its refusal.
const MAX_RECORDING: Duration = Duration::from_millis(200);
/// A turn takes no further answer after this many addresses.
const ADDRESSES_PER_TURN: usize = 800;

/// Work for which queries wait. Dropping an item's sender tells its query that the work has failed.
#[derive(Debug)]
struct Queue<T> {
    items: RefCell<Vec<(T, oneshot::Sender<()>)>>,
    has_task: Cell<bool>,
}

impl<T> Queue<T> {
    fn new() -> Self {
        Self { items: RefCell::default(), has_task: Cell::default() }
    }

    /// Adds an item, and starts the `task` that empties the queue unless one runs.
    fn push(&self, item: T, task: impl Future<Output = ()> + 'static) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut items = self.items.borrow_mut();
        if items.len() == items.capacity() {
            items.retain(|(_, query)| !query.is_closed());
        }
        items.push((item, sender));
        if !self.has_task.replace(true) {
            spawn_local(task);
        }
        receiver
    }

    /// Whether the task goes on.
    fn keeps_task(&self) -> bool {
        self.has_task.set(!self.items.borrow().is_empty());
        self.has_task.get()
    }
}

/// A network's saved lists, and what its queries are waiting for.
#[derive(Debug)]
pub(crate) struct ListWriter {
    network: String,
    learner: Arc<Learner>,
    worker: Worker,
    host_budget: Rc<Budget>,
    own_budget: Budget,
    answers: Queue<Answer>,
    refusals: Queue<Refusal>,
    last_error: RefCell<Option<KernelError>>,
}

impl ListWriter {
    pub(super) fn new(network: &str, saved: SavedLists, host_budget: &Rc<Budget>) -> Rc<Self> {
        Rc::new(Self {
            network: network.to_owned(),
            learner: Learner::new(saved).into(),
            worker: Worker::new("cnm-allow-list"),
            host_budget: Rc::clone(host_budget),
            own_budget: Budget::of_network(),
            answers: Queue::new(),
            refusals: Queue::new(),
            last_error: RefCell::default(),
        })
    }

    pub(crate) fn allow_to(&self) -> Option<&AllowList> {
        self.learner.saved.lists.to.as_ref()
    }

    /// Waits until the `addresses` of a listed name are open. Returns `false` if that has failed.
    pub(crate) async fn open(self: &Rc<Self>, name: &str, addresses: &[IpAddr]) -> bool {
        if self.learner.reuse(name, addresses) {
            return true;
        }
        let answer = Answer { name: name.to_owned(), addresses: addresses.to_vec() };
        matches!(timeout(MAX_LEARNING, self.answers.push(answer, Rc::clone(self).learn_all())).await, Ok(Ok(())))
    }

    async fn learn_all(self: Rc<Self>) {
        while self.answers.keeps_task() {
            if !self.host_budget.delay().is_zero() && !self.own_budget.delay().is_zero() {
                sleep(self.host_budget.delay()).await;
            }
            let (answers, queries) = self.take_turn();
            let learner = Arc::clone(&self.learner);
            let transactions = self.worker.run(move || learner.learn(&answers)).await;
            for _ in 0..transactions.clone().unwrap_or(1) {
                self.host_budget.spend();
                self.own_budget.spend();
            }
            match transactions {
                Ok(_) => queries.into_iter().for_each(|query| _ = query.send(())),
                Err(error) => self.warn_once("names with new addresses get SERVFAIL", error),
            }
        }
    }

    /// Takes the answers for one turn. Short ones come first, so that one container's flood does not starve them.
    fn take_turn(&self) -> (Vec<Answer>, Vec<oneshot::Sender<()>>) {
        let mut items = self.answers.items.borrow_mut();
        items.retain(|(_, query)| !query.is_closed());
        items.sort_by_key(|(answer, _)| answer.addresses.len());
        let mut count = 0;
        let mut addresses = 0;
        while count < items.len() && addresses < ADDRESSES_PER_TURN {
            addresses += items[count].0.addresses.len();
            count += 1;
        }
        items.drain(..count).unzip()
    }

    /// Records a refused name. The query waits for that, because the resolver ends with the last container.
    pub(crate) async fn record(self: &Rc<Self>, container: String, name: &str) {
        let refusal =
            Refusal { container, destination: name.to_owned(), names: Vec::new(), count: 1, last: SystemTime::now() };
        let _ = timeout(MAX_RECORDING, self.refusals.push(refusal, Rc::clone(self).record_all())).await;
    }

    async fn record_all(self: Rc<Self>) {
        while self.refusals.keeps_task() {
            let start = Instant::now();
            let (refusals, queries): (Vec<_>, Vec<_>) = self.refusals.items.take().into_iter().unzip();
            let learner = Arc::clone(&self.learner);
            if let Err(error) = self.worker.run(move || learner.saved.save_refused_names(refusals)).await {
                self.warn_once("`cnm refused` will lack names", error);
            }
            drop(queries);
            // A flood of refused names gets a fifth of a CPU.
            sleep((start.elapsed() * 4).min(MAX_RECORDING / 2)).await;
        }
    }

    fn warn_once(&self, consequence: &str, error: KernelError) {
        if self.last_error.replace(Some(error.clone())).is_none_or(|last| last.errno != error.errno) {
            log::warn(format!("network {}: {error}; {consequence}", self.network));
        }
    }
}
