//! Keeps this node's nftables table for NetworkPolicies in step with the policies, pods and namespaces that the
//! Kubernetes API reports.
//!
//! The table is updated on three occasions:
//! - Synchronization writes the differences after an API event.
//! - Inspection periodically compares the whole table with the desired rules, in case another program has changed it.
//! - Admission writes a new pod's rules while the CNI plugin waits during ADD.
//!
//! The rules filter only new connections. So when a pod's address is reused, its conntrack entries must be deleted, or
//! the new pod would inherit connections that were allowed for the old pod.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, ensure};
use ipnet::IpNet;
use kube::core::DynamicObject;
use model::interface::first_address;
use model::network_group;
use model::pod_admission::{ADMIT, DONE, NAMESPACES, NETWORK, OPEN_NAMESPACES};
use model::pod_policy::transit_address;
use netfilter::Conntrack;
use network_policy::{Announcer, Claim, Cluster, Evaluator, Kind, NodeClaims, ObjectName, Translator};
use pod_routes::policies;
use pod_tables::policy_table::{Integrity, PolicyTable};

pub use self::report::Report;
use super::gap::Gaps;
use super::sandboxes;
use super::veth_filters::VethFilters;
use crate::outage::Outage;

/// The pause between two full checks of the policies' nftables table, as a multiple of the last check's duration. The
/// factor 100 limits the checks to 1 % of the time.
const PAUSE_FACTOR: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Whether this node enforces policies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Enforcement {
    /// It is not known yet whether to enforce policies. That depends on the nodes' annotations, which the Kubernetes
    /// API has not delivered yet. Existing firewall rules stay.
    #[default]
    Undecided,
    /// Policies are enforced.
    On,
    /// Policies are not enforced. If the cluster has any, cnm warns about them.
    Off,
}

/// An event from watching one kind of objects.
pub enum ObjectEvent {
    /// An object was listed, added or changed.
    Changed(Box<DynamicObject>),
    /// An object was deleted.
    Deleted(ObjectName),
    /// The API has finished listing all objects of the kind. Any object that is not named here was deleted.
    Listed(BTreeSet<ObjectName>),
    /// The watch has failed, and is being retried. The node is behind the API until `Listed` or `CaughtUp`.
    Failed(String),
    /// The watch has delivered all changes since its last failure.
    CaughtUp,
}

/// Enforces the policies in the network namespace of the calling thread.
pub struct Enforcer {
    enforcement: Enforcement,
    /// The cached policies, pods and namespaces, and the interfaces of this node's pods.
    cluster: Cluster,
    /// Computes the desired firewall rules from `cluster`, and caches them.
    translator: Translator,
    announcer: Announcer,
    table: PolicyTable,
    veth_filters: VethFilters,
    /// The times in which the rules were missing from the kernel.
    gaps: Gaps,
    /// The object kinds (policies, pods, namespaces) for which the API has delivered a complete list.
    listed_kinds: BTreeSet<Kind>,
    /// The object kinds whose watch is behind the API.
    outages: BTreeMap<Kind, Outage>,
    /// The error of the last [`Enforcer::synchronize`] or [`Enforcer::inspect`].
    error: Option<String>,
    /// Whether the next `synchronize` must also search the node for pods' interfaces, and update the files from which
    /// the CNI plugin learns which namespaces have policies.
    needs_scan: bool,
    next_inspection: Instant,
    /// The IP addresses that were in the conntrack table when this process handled its first new pod.
    ///
    /// A pod that was deleted before this process started may have left conntrack entries. This set shows whether a new
    /// pod's address has such entries, so that the conntrack table need not be searched for each new pod.
    initial_conntrack_addresses: Option<BTreeSet<IpAddr>>,
    /// One of the pods that were connected by another project's `ptp` plugin instead of cnm's, if there are any.
    /// [`Enforcer::report`] names this pod in an error message.
    pod_with_foreign_plugin: Option<ObjectName>,
    /// The last value that was read from the table's counter of refused connections.
    refusals: u64,
}

impl Enforcer {
    /// Creates the enforcer for the node named `this_node`. Nothing changes in the kernel yet.
    pub fn new(this_node: &str) -> anyhow::Result<Self> {
        Ok(Self {
            enforcement: Enforcement::Undecided,
            cluster: Cluster::new(this_node),
            translator: Translator::default(),
            announcer: Announcer::default(),
            // The pods' host-side veths are all in one link group (`IFLA_GROUP`), which is derived from the pod
            // network's name. The rules recognise these interfaces by that group.
            table: PolicyTable::open(network_group(NETWORK))?,
            veth_filters: VethFilters::default(),
            gaps: Gaps::load()?,
            listed_kinds: BTreeSet::new(),
            outages: BTreeMap::new(),
            error: None,
            needs_scan: true,
            next_inspection: Instant::now(),
            initial_conntrack_addresses: None,
            pod_with_foreign_plugin: None,
            refusals: 0,
        })
    }

    /// Sets whether policies are enforced. `pod_cidrs` maps each `podCIDR` of the cluster to its node's addresses of
    /// the same family.
    pub fn configure(&mut self, enforcement: Enforcement, pod_cidrs: &BTreeMap<IpNet, Vec<IpAddr>>) {
        self.needs_scan |= self.enforcement != enforcement;
        self.enforcement = enforcement;
        let gateways = pod_cidrs.iter().filter_map(|(subnet, node)| Some((first_address(*subnet)?, node.clone())));
        self.cluster.set_gateways(gateways.collect());
        self.cluster.set_transit_addresses(pod_cidrs.keys().copied().map(transit_address).collect());
    }

    /// Records an API event without changing the kernel. Pass all events that have already arrived, and then call
    /// [`Enforcer::synchronize`] once.
    pub fn handle(&mut self, kind: Kind, event: ObjectEvent) {
        // Set `needs_scan` in two cases:
        // - For an event of a policy or a namespace, because the files that list the namespaces may need an update.
        // - While the API is still listing the objects of this kind. If this event completes the list, the pods' rules
        //   can be written, which requires a search for the pods' interfaces.
        self.needs_scan |= kind != Kind::Pod || !self.listed_kinds.contains(&kind);
        match event {
            ObjectEvent::Changed(object) => self.cluster.set(kind, &ObjectName::of(&object), Some(&object)),
            ObjectEvent::Deleted(name) => self.cluster.set(kind, &name, None),
            ObjectEvent::Listed(names) => {
                self.cluster.retain(kind, &names);
                self.listed_kinds.insert(kind);
                self.outages.remove(&kind);
            }
            ObjectEvent::Failed(error) => {
                let outage = Outage::after_failure(self.outages.remove(&kind), error);
                self.outages.insert(kind, outage);
            }
            ObjectEvent::CaughtUp => {
                self.outages.remove(&kind);
            }
        }
    }

    /// Records the addresses that the node `node` claims for its new pods. If the result is true, they have changed,
    /// and [`Enforcer::synchronize`] must follow.
    pub fn set_claims(&mut self, node: &str, claims: NodeClaims) -> bool {
        self.cluster.set_claims(node, claims)
    }

    /// Returns the claims that this node must publish for its new pods, or `None` if its annotation can stay as it is.
    pub fn claims_to_publish(&mut self) -> Option<Vec<Claim>> {
        let is_loading = self.enforcement == Enforcement::On && !self.has_all_objects();
        if self.enforcement == Enforcement::Undecided || is_loading || self.error.is_some() {
            return None;
        }
        if self.needs_pods() {
            return self.announcer.plan(&self.cluster, Instant::now());
        }
        // Withdraw all claims, because this node does not follow its pods any more.
        (!self.cluster.own_claims().is_empty()).then(Vec::new)
    }

    /// Whether the caller must watch pods and namespaces, because there is a policy to enforce.
    ///
    /// While this is false, [`Enforcer::synchronize`] discards the cached pods and namespaces. So the caller must list
    /// them again when it becomes true.
    #[must_use]
    pub fn needs_pods(&self) -> bool {
        self.enforcement == Enforcement::On && self.cluster.namespaces_with_policies().next().is_some()
    }

    /// Writes all pending changes to the kernel. If that fails, [`Enforcer::report`] shows the error, and the next call
    /// tries again.
    pub fn synchronize(&mut self) {
        // Check before each change. Otherwise a connection that only the old policies allow could count as part of a
        // later gap.
        self.check_quickly();
        self.error = self.try_synchronize().err().map(|error| format!("{error:#}"));
        self.needs_scan = self.error.is_some();
    }

    /// Finds out whether another program has flushed the table. If so, or if the check fails, the next write replaces
    /// the whole table, and reports any error.
    fn check_quickly(&mut self) {
        if matches!(self.enforcement, Enforcement::Undecided | Enforcement::On) {
            let time = SystemTime::now();
            self.gaps.record_check(self.table.check_quickly().unwrap_or(Integrity::Unknown), time);
        }
    }

    fn try_synchronize(&mut self) -> anyhow::Result<()> {
        if !self.needs_pods() {
            self.forget_pods();
        }
        match self.enforcement {
            Enforcement::On if self.listed_kinds.contains(&Kind::Policy) => {}
            // Clean up after enforcement has been switched off. `configure` sets `needs_scan` when that happens.
            Enforcement::Off if self.needs_scan => {
                self.gaps = Gaps::default();
                self.veth_filters.delete_all()?;
                return policies::remove();
            }
            _ => return Ok(()),
        }

        // If writing the list of namespaces fails, for example on a full disk, still update the firewall rules, and
        // return the error afterwards.
        let written = if self.needs_scan { self.write_namespaces() } else { Ok(()) };
        if !self.needs_pods() {
            self.veth_filters.delete_all()?;
            self.table.delete()?;
            self.gaps.reset()?;
        } else if self.has_all_objects() {
            self.write_rules()?;
        }
        written
    }

    /// Updates the lists from which the CNI plugin learns whether a new pod must wait for its rules.
    fn write_namespaces(&self) -> anyhow::Result<()> {
        let describe_open = || format!("cannot write to {OPEN_NAMESPACES}");
        if self.needs_pods() {
            policies::create_open_namespaces().with_context(describe_open)?;
        } else {
            policies::remove_open_namespaces().with_context(describe_open)?;
        }
        let namespaces = self.cluster.namespaces_with_policies().map(String::as_str).collect();
        policies::write_namespaces(&namespaces).with_context(|| format!("cannot write to {NAMESPACES}"))?;

        // While the watch of policies is behind, a new namespace may have a policy that this node has not received.
        if self.listed_kinds.contains(&Kind::Namespace) && !self.outages.contains_key(&Kind::Policy) {
            let open = self.cluster.namespaces_without_policies().map(String::as_str).collect();
            policies::write_open_namespaces(&open).with_context(describe_open)?;
        }
        Ok(())
    }

    /// Discards everything that is cached about pods and namespaces.
    fn forget_pods(&mut self) {
        for kind in [Kind::Pod, Kind::Namespace] {
            self.cluster.retain(kind, &BTreeSet::new());
            self.listed_kinds.remove(&kind);
            self.outages.remove(&kind);
        }
        self.cluster.set_sandboxes(BTreeMap::new());
        self.cluster.released.clear();
        self.translator.update(&mut self.cluster);
        self.initial_conntrack_addresses = None;
        self.pod_with_foreign_plugin = None;
    }

    /// Whether the API has delivered a complete list of each object kind that the rules depend on.
    fn has_all_objects(&self) -> bool {
        let needed: &[_] =
            if self.needs_pods() { &[Kind::Policy, Kind::Pod, Kind::Namespace] } else { &[Kind::Policy] };
        needed.iter().all(|kind| self.listed_kinds.contains(kind))
    }

    fn write_rules(&mut self) -> anyhow::Result<()> {
        if self.needs_scan {
            let scan = sandboxes::find(&self.cluster).context("cannot find the pods of this node")?;
            self.cluster.set_sandboxes(scan.by_link);
            self.pod_with_foreign_plugin = scan.with_foreign_plugin;
        }
        // Deleting conntrack entries scans the whole conntrack table, so a deleted pod's entries normally stay until
        // the periodic `inspect`. But if a new pod already has the same address, delete them at once.
        let has_reused_address = self.cluster.has_reused_address();
        let changes = self.translator.update(&mut self.cluster);
        let has_new_filters = changes.have_filters_changed || !self.table.is_written();
        self.table.apply(self.translator.ruleset(), &changes)?;
        if has_new_filters {
            self.gaps.record_new_filters();
        }
        // End the connections of a gap while the pods are still closed.
        if self.gaps.is_due() {
            let evaluator = Evaluator::new(&self.cluster, self.translator.ruleset());
            self.gaps.end_connections(&mut self.table, &self.cluster, &evaluator);
        }
        self.veth_filters.update(&mut self.table, self.translator.ruleset())?;
        if has_reused_address {
            self.delete_old_connections()?;
        }
        Ok(())
    }

    /// Deletes the conntrack entries of the addresses that pods have given up (`cluster.released`).
    fn delete_old_connections(&mut self) -> anyhow::Result<()> {
        if !self.cluster.released.is_empty() {
            Conntrack::open()?.delete_connections_of(&self.cluster.released)?;
            self.cluster.released.clear();
        }
        Ok(())
    }

    /// Restores the policies' nftables table if another program has flushed it, and then ends the connections that
    /// have got past the policies meanwhile. Also runs [`Enforcer::inspect`] when it is due. Call this several times
    /// per second.
    pub fn maintain(&mut self) {
        if Instant::now() >= self.next_inspection {
            self.inspect();
        } else {
            self.synchronize();
        }
    }

    /// Returns a message for each time since the last call in which the policies' rules were missing.
    pub fn take_gap_messages(&mut self) -> Vec<String> {
        std::mem::take(&mut self.gaps.messages)
    }

    /// Compares the policies' whole nftables table with the desired rules, and corrects it. Also deletes the conntrack
    /// entries of deleted pods.
    pub fn inspect(&mut self) {
        let start = Instant::now();
        // The quick check comes first, because it knows more exactly when a flush has happened.
        self.check_quickly();
        let time = SystemTime::now();
        let integrity = self.table.check_thoroughly(self.translator.ruleset()).unwrap_or(Integrity::Unknown);
        self.gaps.record_inspection(integrity, time);
        self.veth_filters.examine_all_again();
        self.needs_scan = true;
        self.synchronize();
        if let Err(error) = self.delete_old_connections() {
            self.error = Some(format!("{error:#}"));
        }
        self.next_inspection = Instant::now() + (start.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
    }

    /// Handles the CNI plugin's request to update a pod's rules, and returns the response. [`model::pod_admission`]
    /// describes the protocol.
    pub fn answer(&mut self, request: &str) -> String {
        self.admit(request).map_or_else(|error| format!("{error:#}"), |()| DONE.to_owned())
    }

    /// Brings the firewall rules up to date for a CNI plugin's `request`, which is a verb and the name of a pod's
    /// host-side veth. Fails if the pod's rules cannot be written yet.
    fn admit(&mut self, request: &str) -> anyhow::Result<()> {
        let (verb, link) = request
            .trim()
            .split_once(' ')
            .context("the request names no interface, which is a bug in the CNI plugin")?;
        self.veth_filters.examine_again(link);
        self.needs_scan = true;
        self.synchronize();
        if let Some(error) = &self.error {
            anyhow::bail!("{error}");
        }

        ensure!(self.needs_pods() && self.has_all_objects(), "cnm is still loading the NetworkPolicies and pods");
        ensure!(!self.outages.contains_key(&Kind::Policy), "cnm's pod cannot read the policies from the API");
        let sandbox = self.cluster.sandbox(link).context(
            "cnm's pod does not see the plugin's files in /run/cnm; delete cnm's pod, so that it mounts the \
             node's directory again",
        )?;
        ensure!(self.cluster.has_pod(&sandbox.pod), "the API has not reported this pod to cnm yet");
        // The CNI plugin sends the verb `ADMIT` during ADD, once the new pod has its addresses.
        if verb == ADMIT {
            self.delete_inherited_connections(&sandbox.addresses.clone())?;
        }
        Ok(())
    }

    /// Deletes the conntrack entries that an earlier pod with these addresses has left, even if that pod was deleted
    /// before this process started.
    fn delete_inherited_connections(&mut self, addresses: &[IpAddr]) -> anyhow::Result<()> {
        let initial_conntrack_addresses = match &mut self.initial_conntrack_addresses {
            Some(addresses) => addresses,
            None => self.initial_conntrack_addresses.insert(Conntrack::open()?.addresses()?),
        };
        for address in addresses {
            let had_connections = initial_conntrack_addresses.remove(address);
            if had_connections {
                self.cluster.released.insert(*address);
            }
        }

        if addresses.iter().any(|address| self.cluster.released.contains(address)) {
            self.delete_old_connections()?;
        }
        Ok(())
    }
}
