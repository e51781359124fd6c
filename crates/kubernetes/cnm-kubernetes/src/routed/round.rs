//! One iteration ("round") of the reconciliation loop in cnm's Kubernetes daemon. A round corrects the routes, writes
//! the CNI configuration, pings the other nodes, and updates cnm's annotation on this node's Node object.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use cni_runtime::cache::Tracker;
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use model::{Family, Problem};
use pod_routes::{DuplicatePodCidr, Nodes, PodCidrOverlap, Router, Update, find_duplicates, policies};
use system::log;

use super::forwarding::Forwarding;
use super::metrics::Metrics;
use super::pods::Pods;
use super::probes::Probes;
use super::runtime_plugins::{PluginNames, RuntimePlugins, installed_names};
use super::{earlier_pods, plugins, preceding_file};
use crate::conflist::{use_own_plugin_names, valid_subnets};
use crate::node_api::{NodeEvent, NodePatch};
use crate::outage::Outage;
use crate::policy::Enforcement;
use crate::settings::Settings;
use crate::{files, network_file};

/// How often the daemon looks for pods that have a wrong MTU, or whose network namespace was deleted without DEL.
const PODS_INTERVAL: Duration = Duration::from_secs(10);
/// The interval between two checks of all routes in the kernel, as a multiple of the time that the last check took.
/// With 200, the daemon spends 0.5 % of its time on these checks.
const ROUTES_PAUSE_FACTOR: u32 = 200;
/// The longest pause between two checks of all of the kernel's routes to other nodes.
const MAX_ROUTES_PAUSE: Duration = Duration::from_secs(60);
const API_ADVICE: &str =
    "check that kube-proxy is running, or set KUBERNETES_SERVICE_HOST in cnm's DaemonSet to the API server's address";

/// The cached result and the next due time of a check that is too expensive to run in every reconciliation round.
struct PeriodicStep {
    problems: Vec<Problem>,
    due: Instant,
}

impl PeriodicStep {
    fn due_now() -> Self {
        Self { problems: Vec::new(), due: Instant::now() }
    }
}

/// The state of the daemon on a node with the mode `vxlan`, `direct` or `wireguard`.
pub struct RoutedNode {
    settings: Settings,
    router: Router,
    enforcement: Enforcement,
    /// Whether the daemon has received the first complete list of nodes from the Kubernetes API.
    has_nodes: bool,
    has_network: bool,
    /// Set while the watch of the nodes is behind the Kubernetes API.
    outage: Option<Outage>,
    /// The periodic check and correction of all routes in the kernel.
    route_comparison: PeriodicStep,
    pods: Pods,
    /// The runtime's CNI cache, with the pods of all networks.
    saved_results: Tracker,
    /// The periodic check of the pods, the plugin binaries and the firewall.
    pod_visit: PeriodicStep,
    runtime_plugins: RuntimePlugins,
    /// The problem that the runtime does not find cnm's plugins, if the last round has had it.
    directory_mismatch: Option<Problem>,
    probes: Probes,
    /// One check for IPv4 and one for IPv6.
    forwarding: [Forwarding; 2],
}

impl RoutedNode {
    /// Creates the daemon's state. Nothing in the kernel changes before the first `run_round`.
    pub fn new(settings: Settings) -> anyhow::Result<Self> {
        // The policies may have changed while no daemon was running.
        policies::mark_outdated()
            .context("cannot mark the saved list of namespaces that have NetworkPolicies as outdated")?;
        Ok(Self {
            router: Router::new(settings.routed.clone(), Nodes::new())?,
            settings,
            enforcement: Enforcement::Undecided,
            has_nodes: false,
            has_network: false,
            outage: None,
            route_comparison: PeriodicStep::due_now(),
            pods: Pods::default(),
            saved_results: Tracker::new(&Runtime::from_environment().cache),
            pod_visit: PeriodicStep::due_now(),
            runtime_plugins: RuntimePlugins::new(),
            directory_mismatch: None,
            probes: Probes::default(),
            forwarding: Default::default(),
        })
    }

    /// Applies a change of the Kubernetes nodes. If the result is [`Update::NeedsFullSync`], call `run_round` soon.
    pub fn handle(&mut self, event: anyhow::Result<NodeEvent>) -> Update {
        match event {
            Ok(NodeEvent::All(nodes)) => {
                self.router.set_nodes(nodes);
                self.has_nodes = true;
                self.outage = None;
                // Ignore errors: the next round tries again, and reports them.
                let _ = self.complete_settings();
                Update::NeedsFullSync
            }
            Ok(NodeEvent::One(name, node)) => self.router.update(&name, node),
            Ok(NodeEvent::CaughtUp) => {
                self.outage = None;
                Update::Done
            }
            Err(error) => {
                self.outage = Some(Outage::after_failure(self.outage.take(), error.to_string()));
                Update::Done
            }
        }
    }

    /// Chooses the mode and whether to enforce NetworkPolicies, unless that is already decided. The API must have
    /// listed the nodes.
    fn complete_settings(&mut self) -> anyhow::Result<()> {
        if self.enforcement != Enforcement::Undecided {
            return Ok(());
        }
        let mode = self.settings.mode_among(self.router.nodes())?;
        let network_policy = match self.settings.network_policy_among(self.router.nodes()) {
            Some(network_policy) => network_policy,
            None => is_new_or_enforcing()?,
        };

        log::info(format!("routing pod traffic in the mode {mode}"));
        self.enforcement = if network_policy { Enforcement::On } else { Enforcement::Off };
        self.router.set_settings(pod_routes::Settings { mode, network_policy, ..self.settings.routed.clone() });
        Ok(())
    }

    /// Reconciles the node once, and returns its problems. `patch_node` must send the given patch for this node's Node
    /// object to the Kubernetes API.
    pub async fn run_round(
        &mut self,
        patch_node: impl AsyncFnOnce(NodePatch<'_>) -> anyhow::Result<()>,
    ) -> Vec<Problem> {
        if !self.has_nodes {
            let error = self.outage.as_ref().map(|outage| outage.error.as_str());
            let msg = error.unwrap_or("the Kubernetes API has not listed the nodes yet");
            return vec![Problem::critical(msg, API_ADVICE)];
        }

        let mut problems = self.connect().unwrap_or_else(|error| vec![critical(&error)]);
        if let Some(outage) = &self.outage {
            let error = &outage.error;
            let msg = format!("requests to the Kubernetes API fail, so this node does not learn of new nodes: {error}");
            let advice = format!("cnm tries again by itself; if the API server works, {API_ADVICE}");
            problems.push(Problem::new(outage.severity(), msg, advice));
        }
        let (Some(wiring), Some(node)) = (self.router.wiring(), self.router.nodes().get(&self.settings.routed.node))
        else {
            return problems;
        };

        let is_advertised = node.advertisement.as_ref() == Some(&wiring.advertisement);
        if is_advertised {
            match self.probes.run(wiring, self.router.nodes()).context("cannot ping the other nodes") {
                Ok(unreachable) => problems.extend(unreachable),
                Err(error) => problems.push(critical(&error)),
            }
        } else {
            // cnm's annotation on this node's Node object is missing or outdated, so the other nodes cannot create
            // their routes to this node yet. Do not ping them: the pings would only time out, and delay the patch
            // below, which writes the annotation.
            problems.push(Problem::critical(
                "the other nodes do not know this node's mode (MODE) yet, so they cannot reach its pods",
                "wait: cnm keeps trying to publish the mode in an annotation of this Node",
            ));
        }

        let clears_network_unavailable = node.is_network_unavailable && is_connected(&problems);
        let patch = NodePatch { advertisement: &wiring.advertisement, clears_network_unavailable };
        if (!is_advertised || clears_network_unavailable)
            && let Err(error) = patch_node(patch).await
        {
            // Put this error first, because the readiness probe shows only the first critical problem.
            problems.insert(0, critical(&error));
        }
        problems
    }

    /// Gives the node its routes and its CNI configuration.
    fn connect(&mut self) -> anyhow::Result<Vec<Problem>> {
        self.complete_settings()?;

        if self.router.nodes().get(&self.settings.routed.node).is_none_or(|node| node.pod_cidrs.is_empty()) {
            // This node was deleted or has no podCIDR. Delete the CNI configuration, so that no new pod gets an address
            // from the previous podCIDR, which Kubernetes may give to another node.
            network_file::remove()?;
        }

        let start = Instant::now();
        if self.router.wiring().is_none() || start >= self.route_comparison.due {
            let installed = files::read_installed_conflist()?.unwrap_or_default();
            self.router.set_installed_pod_cidrs(valid_subnets(&installed).unwrap_or_default());
            let outcome = self.router.synchronize();
            if outcome.as_ref().is_err_and(|error| error.is::<PodCidrOverlap>() || error.is::<DuplicatePodCidr>()) {
                // Other machines or another node's pods have addresses of the podCIDR, so delete the CNI configuration
                // to keep new pods from starting.
                network_file::remove()?;
            }
            let problems = outcome?;
            let pause = (start.elapsed() * ROUTES_PAUSE_FACTOR).min(MAX_ROUTES_PAUSE);
            self.route_comparison = PeriodicStep { problems, due: start + pause };
        }
        let wiring = self.router.wiring().context(
            "the routes to other nodes' pods are missing, although cnm has just set them up; report this as a bug",
        )?;
        if self.enforcement == Enforcement::On && !self.has_network && !policies::is_list_current() {
            // Do not install the CNI configuration yet. It would let pods start unprotected, because the plugin does
            // not know yet which namespaces have NetworkPolicies.
            return Ok(vec![Problem::critical(
                "the node has not read the NetworkPolicies yet",
                "wait: new pods can start once cnm has read them; if this lasts, see the log of cnm's pod",
            )]);
        }

        self.runtime_plugins
            .check(self.router.nodes().get(&self.settings.routed.node).map_or("", |node| &node.runtime));
        let installed = files::read_installed_conflist()?.as_ref().map(installed_names);
        let names = self.runtime_plugins.choose_names(installed, self.pods.evidence);
        let mut configuration = wiring.configuration();
        if names == PluginNames::Own {
            use_own_plugin_names(&mut configuration);
        }
        let of_earlier_pods = earlier_pods::reserve_addresses(&mut self.saved_results, &wiring.pod_cidrs)?;
        if installed.is_none() && preceding_file::has_any_file()? {
            // The other network may be connecting a pod right now. The next round finds it, and then admits new pods.
            network_file::install_without_stamp(configuration.clone())?;
        } else {
            network_file::install(configuration.clone())?;
        }
        self.has_network = true;

        if start >= self.pod_visit.due {
            let mut problems = self.pods.visit(&wiring.pod_cidrs, wiring.mtu, names)?;
            problems.extend(plugins::examine(&configuration, &wiring.advertisement)?);
            problems.extend(self.pods.find_diversion(&wiring.pod_cidrs)?);
            problems.extend(self.check_forwarding());
            self.pod_visit = PeriodicStep { problems, due: Instant::now() + PODS_INTERVAL };
        }

        let mut problems = Vec::from_iter(preceding_file::examine(&configuration)?);
        let of_runtime = self.runtime_plugins.problem(names, self.pods.evidence);
        self.directory_mismatch = if self.runtime_plugins.has_mismatch() { of_runtime.clone() } else { None };
        problems.extend(of_runtime);
        problems.extend(of_earlier_pods);
        problems.extend_from_slice(&self.route_comparison.problems);
        problems.extend_from_slice(&self.pod_visit.problems);
        Ok(problems)
    }

    /// Tests whether this node's firewall forwards the pods' packets. Returns at most one problem for IPv4 and one for
    /// IPv6.
    fn check_forwarding(&mut self) -> Vec<Problem> {
        for (check, family) in self.forwarding.iter_mut().zip(Family::BOTH) {
            let pods = Vec::from_iter(self.pods.running.iter().filter(|pod| Family::of(pod.address) == family));
            check.check(&pods, self.probes.reachable.iter().copied().find(|address| Family::of(*address) == family));
        }
        self.forwarding.iter().filter_map(|check| check.problem.clone()).collect()
    }

    /// Whether `run_round` has written the node's CNI configuration.
    #[must_use]
    pub const fn has_network(&self) -> bool {
        self.has_network
    }

    /// Returns the problem that the container runtime looks for plugins in another directory than cnm's.
    #[must_use]
    pub const fn directory_mismatch(&self) -> Option<&Problem> {
        self.directory_mismatch.as_ref()
    }

    /// Returns whether this node enforces NetworkPolicies.
    #[must_use]
    pub const fn enforcement(&self) -> Enforcement {
        self.enforcement
    }

    /// Maps each `podCIDR` to its node's addresses of the same family.
    #[must_use]
    pub fn pod_cidrs(&self) -> BTreeMap<IpNet, Vec<IpAddr>> {
        let duplicates = find_duplicates(self.router.nodes());
        let mut pod_cidrs = BTreeMap::new();
        for (_, node) in self.router.nodes().iter().filter(|(name, _)| !duplicates.contains_key(*name)) {
            for pod_cidr in &node.pod_cidrs {
                let same_family =
                    node.addresses.iter().filter(|address| address.is_ipv6() == pod_cidr.addr().is_ipv6());
                pod_cidrs.insert(*pod_cidr, same_family.copied().collect());
            }
        }
        pod_cidrs
    }

    /// Returns the first address in this node's Node object. `None` if no local interface has that address any more.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        let address = *self.router.nodes().get(&self.settings.routed.node)?.addresses.first()?;
        linux::is_own_address(address).unwrap_or(true).then_some(address)
    }

    /// Returns the node's metrics. `problems` is the result of the last `run_round`.
    #[must_use]
    pub fn metrics(&self, problems: &[Problem]) -> Metrics {
        Metrics {
            is_ready: is_connected(problems),
            problems: problems.iter().filter(|problem| !problem.is_warning()).count(),
            peers: self.router.wiring().map_or(0, |wiring| wiring.peers.len()),
            unreachable: self.probes.unreachable_nodes(),
            changes: self.router.changes(),
            ..Metrics::default()
        }
    }
}

/// Whether this node is new or has enforced NetworkPolicies before. A node counts as new if it has no CNI configuration
/// from cnm yet.
///
/// The result decides whether the node enforces policies, unless the variable `NETWORK_POLICY` or a Node annotation has
/// already decided that.
fn is_new_or_enforcing() -> anyhow::Result<bool> {
    Ok(files::read_installed_conflist()?.is_none() || policies::has_namespace_list()?)
}

fn critical(error: &anyhow::Error) -> Problem {
    Problem::critical(format!("{error:#}"), "")
}

/// Whether a node's pods reach the rest of the cluster. They count as cut off if the node has a critical problem, for
/// example if most other nodes do not answer its pings.
fn is_connected(problems: &[Problem]) -> bool {
    !problems.iter().any(Problem::is_critical)
}
