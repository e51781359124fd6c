//! The virtual addresses of one container, as queries and requests see them. A change puts the container into the
//! writer's queue, and the caller may wait for the container's turns.

use std::cell::{Cell, Ref, RefCell};
use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use dns_tables::service_table::FLOW_TIMEOUT;
use model::KernelError;
use system::log;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{oneshot, watch};

use super::kernel::{Applied, Changes, Expected};
use super::registry::{Registry, ServiceAttachment, WantedService};
use crate::network::NetworkIndex;
use crate::networks::Networks;

/// How long a container gets no further service after the kernel has refused one. A refused transaction blocks the
/// writer for milliseconds, which a container must not be able to repeat at will.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// The result of [`SandboxServices::resolve`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// The forms of the virtual address, which work in the container.
    Addresses(Vec<IpAddr>),
    /// The rules are not written yet. Ask again after [`SandboxServices::wait_for_turn`].
    Pending,
    /// The container cannot get the address. The log says why.
    Failed,
}

/// Receives the result of a check.
pub(super) type CheckSender = oneshot::Sender<Result<(), String>>;

/// The virtual addresses of one container.
#[derive(Debug)]
pub(crate) struct SandboxServices {
    networks: Rc<Networks>,
    queue: UnboundedSender<Rc<Self>>,
    /// One of the resolver's sockets in the container, through which it enters the network namespace.
    socket: RefCell<Weak<UdpSocket>>,
    /// The network namespace for the next turn, which deletes the rules after the sockets are closed.
    last_netns: RefCell<Option<File>>,
    registry: RefCell<Registry>,
    /// Whether the container is in the writer's queue, or has its turn.
    is_queued: Cell<bool>,
    begun_turns: Cell<u64>,
    ended_turns: watch::Sender<u64>,
    checks: RefCell<Vec<CheckSender>>,
    /// Whether conntrack may have entries that lead to a replica which gets no new connections.
    pub(super) has_stale_flows: Cell<bool>,
    /// Until this time, conntrack may have flows that the table has not noted, because it was missing or damaged.
    has_unnoted_flows_until: Cell<Instant>,
    /// The last failure and its time. A failure is logged only once.
    failure: RefCell<Option<(String, Instant)>>,
}

impl SandboxServices {
    pub(crate) fn new(networks: &Rc<Networks>, queue: UnboundedSender<Rc<Self>>) -> Rc<Self> {
        Rc::new(Self {
            networks: Rc::clone(networks),
            queue,
            socket: RefCell::default(),
            last_netns: RefCell::default(),
            registry: RefCell::default(),
            is_queued: Cell::new(false),
            begun_turns: Cell::new(0),
            ended_turns: watch::Sender::new(0),
            checks: RefCell::default(),
            has_stale_flows: Cell::new(false),
            has_unnoted_flows_until: Cell::new(Instant::now()),
            failure: RefCell::default(),
        })
    }

    /// Returns the container's list of services. Do not keep it across an `await`.
    pub(crate) fn registry(&self) -> Ref<'_, Registry> {
        self.registry.borrow()
    }

    /// Whether the container has no services, and the kernel has nothing of former ones.
    pub(super) fn is_unused(&self) -> bool {
        let registry = self.registry();
        registry.is_empty() && !registry.has_failed()
    }

    /// Returns the endpoint hashes of the container's attachments to `network`.
    pub(crate) fn endpoints_in(&self, network: &NetworkIndex) -> Vec<String> {
        let registry = self.registry();
        let in_network = registry.attachments().filter(|attachment| attachment.network == network.file_name);
        in_network.filter_map(|attachment| Some(attachment.tag.split_once('-')?.1.to_owned())).collect()
    }

    pub(crate) fn tags(&self) -> Vec<String> {
        self.registry().attachments().map(|attachment| attachment.tag.clone()).collect()
    }

    pub(super) fn network_names(&self) -> Vec<String> {
        self.registry().attachments().map(|attachment| attachment.network.clone()).collect()
    }

    /// Returns the container's networks whose files can be read. Do not keep them across an `await`: a change of the
    /// files would then copy the whole index.
    fn indexes(&self) -> Vec<Rc<NetworkIndex>> {
        let names = self.network_names();
        let mut indexes = Vec::from_iter(names.iter().filter_map(|name| self.networks.get(name).ok().flatten()));
        indexes.sort_by(|one, other| one.search_order().cmp(&other.search_order()));
        indexes
    }

    /// Takes over the saved services of new attachments, deletes the services of the attachments that are gone, and
    /// writes all remaining rules again. [`Self::wait_for_changes`] waits for the kernel.
    pub(crate) fn set_attachments(
        self: &Rc<Self>,
        current: &[ServiceAttachment],
        socket: Weak<UdpSocket>,
    ) -> Result<(), KernelError> {
        self.socket.replace(socket);
        self.registry.borrow_mut().set_attachments(current)?;
        if current.is_empty() {
            if self.registry().needs_clean_up() {
                self.last_netns.replace(Some(self.open_netns()?));
            }
            self.socket.take();
        }
        self.update();
        Ok(())
    }

    /// Returns the virtual address of a service, once it works in the container. `networks` are the container's.
    pub(crate) fn resolve(self: &Rc<Self>, networks: &[Rc<NetworkIndex>], wanted: WantedService<'_>) -> Resolution {
        let mut registry = self.registry.borrow_mut();
        registry.choose_networks(networks);
        if let Some((address, service)) = registry.find(wanted) {
            service.asked_at = Instant::now();
            // No turn changes a service that has failed, or whose network is unknown.
            let network = if service.has_failed { None } else { service.network(networks) };
            match service.usable_addresses(address) {
                Some(addresses) if network.is_none_or(|network| !service.lacks_first_replica(network)) => {
                    if registry.is_unsaved && !self.has_just_failed() {
                        self.enqueue();
                    }
                    return Resolution::Addresses(addresses);
                }
                None if network.is_none() => return Resolution::Failed,
                _ => {}
            }
        } else if self.has_just_failed() {
            return Resolution::Failed;
        } else if !self.checks.borrow().is_empty() {
            // The check needs a moment in which the list does not change.
        } else if let Err(error) = registry.add(networks, wanted) {
            self.note_failure(&error);
            return Resolution::Failed;
        }
        self.enqueue();
        Resolution::Pending
    }

    /// Compares the services with their replicas, and asks for a turn if the kernel must change. Returns whether the
    /// container waits for a turn.
    pub(super) fn update(self: &Rc<Self>) -> bool {
        if !self.is_queued.get() {
            self.registry.borrow_mut().retry();
            if self.needs_turn() || self.has_stale_flows.get() {
                self.enqueue();
            }
        }
        self.is_queued.get()
    }

    fn needs_turn(&self) -> bool {
        let indexes = self.indexes();
        let mut registry = self.registry.borrow_mut();
        registry.choose_networks(&indexes);
        registry.has_changes(&indexes) || !self.checks.borrow().is_empty()
    }

    fn enqueue(self: &Rc<Self>) {
        if !self.is_queued.replace(true) {
            // Sending fails only if the process is ending.
            let _ = self.queue.send(Rc::clone(self));
        }
    }

    /// Waits for the end of the container's current or next turn, if it has one.
    pub(crate) async fn wait_for_turn(&self) {
        if self.is_queued.get() {
            // `self` has the sender, so there is no error.
            let _ = self.ended_turns.subscribe().changed().await;
        }
    }

    /// Whether a query or request waits for the container's turn.
    pub(super) fn is_awaited(&self) -> bool {
        self.ended_turns.receiver_count() > 0 || !self.checks.borrow().is_empty()
    }

    /// Waits until the kernel has the changes that are due now. It does not wait for services that are added meanwhile.
    pub(crate) async fn wait_for_changes(&self) -> Result<(), String> {
        let last_turn = self.begun_turns.get() + u64::from(self.registry().needs_clean_up());
        while self.is_queued.get() && (*self.ended_turns.borrow() < last_turn || self.has_wrong_rules()) {
            self.wait_for_turn().await;
        }
        match &*self.failure.borrow() {
            Some((message, _)) if self.registry().has_failed() => Err(message.clone()),
            _ => Ok(()),
        }
    }

    pub(super) fn has_wrong_rules(&self) -> bool {
        let indexes = self.indexes();
        self.registry().has_wrong_rules(&indexes)
    }

    /// Fails if a rule or route of a service is missing.
    pub(crate) async fn check(self: &Rc<Self>) -> Result<(), String> {
        if self.registry().is_empty() {
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        self.checks.borrow_mut().push(sender);
        self.update();
        receiver.await.map_err(|error| error.to_string())?
    }

    /// Begins a turn of the writer, and returns its changes.
    pub(super) fn begin_turn(&self) -> Changes {
        self.begun_turns.set(self.begun_turns.get() + 1);
        let indexes = self.indexes();
        let mut registry = self.registry.borrow_mut();
        registry.choose_networks(&indexes);
        if let Err(error) = registry.save() {
            registry.remove_new();
            self.note_failure(&error);
        }
        registry.plan(&indexes)
    }

    /// Notes the `outcome` of the turn's `changes`.
    pub(super) fn record(&self, changes: Changes, outcome: Result<Applied, KernelError>) {
        let mut registry = self.registry.borrow_mut();
        match outcome {
            Ok(applied) => {
                if !changes.reduced.is_empty() {
                    if !applied.was_intact {
                        self.has_unnoted_flows_until.set(Instant::now() + FLOW_TIMEOUT);
                    }
                    if applied.has_movable_flows || Instant::now() < self.has_unnoted_flows_until.get() {
                        self.has_stale_flows.set(true);
                    }
                }
                registry.record(changes, applied).unwrap_or_else(|error| self.note_failure(&error));
            }
            Err(error) => {
                registry.record_failure(changes);
                self.note_failure(&error);
            }
        }
    }

    /// Returns the waiting checks, and what they must find. `None` if there are none, or changes must come first.
    pub(super) fn take_checks(&self) -> Option<(Vec<CheckSender>, Result<Expected, String>)> {
        if self.checks.borrow().is_empty() {
            return None;
        }
        let indexes = self.indexes();
        let registry = self.registry();
        if registry.has_changes(&indexes) { None } else { Some((self.checks.take(), registry.expected(&indexes))) }
    }

    /// Ends a turn, and asks for another if changes are left.
    pub(super) fn end_turn(self: &Rc<Self>) {
        self.is_queued.set(false);
        if self.needs_turn() {
            self.enqueue();
        }
        self.ended_turns.send_replace(self.begun_turns.get());
    }

    /// Opens the container's network namespace.
    pub(super) fn open_netns(&self) -> Result<File, KernelError> {
        const WHAT: &str = "enter the container";
        if let Some(netns) = self.last_netns.take() {
            return Ok(netns);
        }
        let socket = self.socket.borrow().upgrade().ok_or_else(|| KernelError::other(WHAT, "it has no DNS socket"))?;
        linux::netns_of_socket(socket.as_fd()).map_err(|error| KernelError::io(WHAT, &error))
    }

    /// Whether the resolver has closed its sockets in the container, so that no failed change can be repeated.
    pub(crate) fn is_closed(&self) -> bool {
        self.socket.borrow().strong_count() == 0
    }

    fn has_just_failed(&self) -> bool {
        self.failure.borrow().as_ref().is_some_and(|(_, time)| time.elapsed() < FAILURE_PAUSE)
    }

    pub(super) fn note_failure(&self, error: &KernelError) {
        let message = error.to_string();
        let is_new =
            self.failure.replace(Some((message.clone(), Instant::now()))).is_none_or(|(last, _)| last != message);
        if is_new && !self.is_closed() {
            log::warn(format!("a virtual address does not work in a container: {message}"));
        }
    }
}
