//! The thread that enforces NetworkPolicies in `cnm-kubernetes`.
//!
//! The daemon's main loop maintains the routes, and often waits for pings and locks. A changed policy or a starting pod
//! must not be delayed by that, so policies have a thread of their own.
//!
//! The thread passes three inputs to `Enforcer`, which writes the policies' nftables table:
//! - changes of policies, pods and namespaces, from the Kubernetes API;
//! - the nodes' addresses, and the addresses that the nodes claim for their new pods, from the daemon's main loop;
//! - requests on a Unix socket from the CNI plugin, whose ADD waits until a new pod has its rules.

mod api;
mod claims;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use cnm_kubernetes::policy::{Claim, Enforcement, Enforcer, Kind, NodeClaims, Report};
use cnm_kubernetes::settings::Settings;
use futures_util::stream::{self, SelectAll};
use futures_util::{FutureExt, StreamExt};
use ipnet::IpNet;
use model::pod_admission::SOCKET;
use system::log;
use system::socket::{self, Replace};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::api::NodeObjects;

/// How often the policies' nftables table is checked. After another program has flushed it, isolated pods are closed
/// for up to this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often the policy thread wakes up while it has no NetworkPolicy to enforce.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// If NetworkPolicies are not enforced, cnm warns with a Kubernetes Event. It repeats the Event at this interval,
/// because the API server deletes Events after an hour.
const EVENT_INTERVAL: Duration = Duration::from_mins(50);
/// The reason of the Event that warns of policies that have no effect.
const NOT_ENFORCED: &str = "NetworkPolicyNotEnforced";
/// The reason of the Event that says that the policies' rules were missing for a while.
const INTERRUPTED: &str = "NetworkPolicyInterrupted";
/// How long the policy thread waits for the request after the CNI plugin has connected to the Unix socket.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// If the policy thread has not published a report for this time, the daemon exits, so that kubelet restarts it.
const MAX_SILENCE: Duration = Duration::from_secs(120);

/// The data about the nodes that the daemon's main loop passes to the thread that enforces NetworkPolicies.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct NodeState {
    /// Whether this node enforces NetworkPolicies.
    pub(crate) enforcement: Enforcement,
    /// Maps each `podCIDR` to its node's addresses of the same family.
    pub(crate) pod_cidrs: BTreeMap<IpNet, Vec<IpAddr>>,
    /// This node's address.
    pub(crate) address: Option<IpAddr>,
}

/// The main loop's handle for the thread that enforces NetworkPolicies.
pub(crate) struct PolicyThread {
    nodes: watch::Sender<NodeState>,
    /// Passes the name and the claims of a changed node to the thread.
    claims: mpsc::UnboundedSender<(String, NodeClaims)>,
    /// The latest report of the thread, and the time at which it was published.
    report: watch::Receiver<(Report, Instant)>,
}

impl PolicyThread {
    pub(crate) fn start(settings: &Settings) -> anyhow::Result<Self> {
        let (nodes, node_receiver) = watch::channel(NodeState::default());
        let (claims, claim_receiver) = mpsc::unbounded_channel();
        let (report_sender, report) = watch::channel((Report::default(), Instant::now()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let settings = settings.clone();
        std::thread::spawn(move || {
            if let Err(error) = runtime.block_on(run(&settings, node_receiver, claim_receiver, &report_sender)) {
                log::error(format!("cannot enforce NetworkPolicies: {error:#}"));
            }
        });
        Ok(Self { nodes, claims, report })
    }

    /// Passes new data about the nodes to the policy thread. Does not wake the thread if nothing has changed.
    pub(crate) fn configure(&self, state: NodeState) {
        if *self.nodes.borrow() != state {
            self.nodes.send_replace(state);
        }
    }

    /// Returns the same events as `objects`, and passes the claims in them to the policy thread. That saves a second
    /// watch of all nodes.
    pub(crate) fn read_claims_from(&self, objects: NodeObjects) -> NodeObjects {
        let sender = self.claims.clone();
        let objects = objects.inspect(move |event| {
            if let Some(node_claims) = claims::read(event) {
                // Ignore errors: `report` notices that the thread has ended.
                let _ = sender.send(node_claims);
            }
        });
        objects.boxed()
    }

    /// Returns the thread's latest report on the state of the enforcement, for `cnm status` and the metrics.
    ///
    /// # Errors
    /// If the thread has ended or hangs.
    pub(crate) fn report(&self) -> anyhow::Result<Report> {
        let (report, time) = self.report.borrow().clone();
        let is_alive = self.report.has_changed().is_ok() && time.elapsed() < MAX_SILENCE;
        ensure!(
            is_alive,
            "the thread that enforces NetworkPolicies has stopped; kubelet restarts this container. If no earlier \
             log line names a cause, report this as a bug"
        );
        Ok(report)
    }
}

/// The loop of the policy thread. It handles API events, requests from the CNI plugin and changes of `nodes`, and
/// regularly publishes a `report`.
async fn run(
    settings: &Settings,
    mut nodes: watch::Receiver<NodeState>,
    mut node_claims: mpsc::UnboundedReceiver<(String, NodeClaims)>,
    report: &watch::Sender<(Report, Instant)>,
) -> anyhow::Result<()> {
    let mut client = crate::api::connect()?;
    let mut enforcer = Enforcer::new(&settings.routed.node)?;
    let listener = listen().with_context(|| format!("listen at {SOCKET}"))?;
    let mut policies = api::watch(&client, Kind::Policy);
    let mut pods_and_namespaces = SelectAll::new();
    let mut address = None;
    let mut next_check = Instant::now();
    let mut next_warning = Instant::now();
    let (wanted_claims, claim_receiver) = watch::channel(None::<Vec<Claim>>);
    tokio::spawn(claims::publish(client.clone(), settings.routed.node.clone(), claim_receiver));

    loop {
        let wanted = enforcer.claims_to_publish();
        if *wanted_claims.borrow() != wanted {
            wanted_claims.send_replace(wanted);
        }

        if !enforcer.needs_pods() {
            pods_and_namespaces.clear();
        } else if pods_and_namespaces.is_empty() {
            pods_and_namespaces.extend([Kind::Pod, Kind::Namespace].map(|kind| api::watch(&client, kind)));
        }
        let mut events = stream::select(&mut policies, &mut pods_and_namespaces);

        tokio::select! {
            Some((kind, event)) = events.next() => {
                enforcer.handle(kind, event);
                // Take all events that have already arrived, so that the rules are written only once.
                while let Some((kind, event)) = events.next().now_or_never().flatten() {
                    enforcer.handle(kind, event);
                }
                enforcer.synchronize();
            }
            Some((node, claimed)) = node_claims.recv() => {
                if enforcer.set_claims(&node, claimed) {
                    enforcer.synchronize();
                }
            }
            Ok((stream, _)) = listener.accept() => {
                // Errors can be ignored. If the CNI plugin waits for a response and gets none, it repeats its request.
                // When the plugin only reports a change, such as a deleted pod, it does not wait for a response at all.
                let _ = respond(stream, &mut enforcer).await;
            }
            Ok(()) = nodes.changed() => {
                let state = nodes.borrow_and_update().clone();
                if address.is_some() && state.address != address {
                    // This node's address has changed, so restart the watches. Their TCP connections may use the old
                    // address, and would hang until a timeout.
                    client = crate::api::connect()?;
                    policies = api::watch(&client, Kind::Policy);
                    pods_and_namespaces.clear();
                }
                address = state.address;
                enforcer.configure(state.enforcement, &state.pod_cidrs);
                enforcer.synchronize();
                next_check = Instant::now();
            }
            () = sleep_until(next_check) => {
                enforcer.maintain();
                report.send_replace((enforcer.report(), Instant::now()));
                next_check = Instant::now() + if enforcer.needs_pods() { CHECK_INTERVAL } else { IDLE_INTERVAL };

                for message in enforcer.take_gap_messages() {
                    log::warn(&message);
                    tokio::spawn(crate::events::warn(client.clone(), settings.clone(), INTERRUPTED, message));
                }
                if Instant::now() >= next_warning && let Some(warning) = enforcer.unenforced_policies() {
                    let message = warning.to_string();
                    tokio::spawn(crate::events::warn(client.clone(), settings.clone(), NOT_ENFORCED, message));
                    next_warning = Instant::now() + EVENT_INTERVAL;
                }
            }
        }
    }
}

fn listen() -> std::io::Result<UnixListener> {
    let listener = socket::listen(SOCKET.as_ref(), Replace::Always)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Reads one request from the CNI plugin, lets `enforcer` handle it, and sends the response.
async fn respond(mut stream: UnixStream, enforcer: &mut Enforcer) -> std::io::Result<()> {
    let mut request = String::new();
    timeout(REQUEST_TIMEOUT, BufReader::new(&mut stream).read_line(&mut request)).await??;
    stream.write_all(format!("{}\n", enforcer.answer(&request)).as_bytes()).await
}
