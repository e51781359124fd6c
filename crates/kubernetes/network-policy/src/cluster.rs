//! Caches what a node needs to enforce NetworkPolicies: the policies, pods and namespaces from the Kubernetes API, and
//! the sandboxes of the node's own pods.
//!
//! `Translator` computes the firewall rules from this cache. The cache records what has changed since the rules were
//! last computed, so that only those parts are computed again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kube_core::{DynamicObject, ResourceExt};

use crate::claim::{Claim, NodeClaims};
use crate::pod::{Labels, ObjectName, Pod, PodId};
use crate::policy::Policy;

/// The kinds of Kubernetes objects from which the firewall rules for NetworkPolicies are computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `NetworkPolicy`.
    Policy,
    /// `Namespace`.
    Namespace,
    /// `Pod`.
    Pod,
}

/// A pod on this node, with the addresses that it really has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The pod for which the runtime has created the sandbox.
    pub pod: PodId,
    /// The addresses that the node routes to the sandbox. The API learns them only later.
    pub addresses: Vec<IpAddr>,
}

/// A Kubernetes namespace, with its NetworkPolicies and pods by name.
#[derive(Debug, Default)]
pub(crate) struct Namespace {
    /// The namespace's labels. `None` if the API has reported objects in the namespace, but not the Namespace object.
    pub(crate) labels: Option<Labels>,
    pub(crate) policies: BTreeMap<String, Policy>,
    pub(crate) pods: BTreeMap<String, Arc<Pod>>,
}

/// What one node knows about the cluster.
#[derive(Debug, Default)]
pub struct Cluster {
    this_node: String,
    pub(crate) namespaces: BTreeMap<String, Namespace>,
    /// The sandboxes by the name of their interface on the node.
    pub(crate) sandboxes: BTreeMap<String, Sandbox>,
    /// For each IP address of a sandbox on this node, the pod to which the sandbox belongs.
    pub(crate) local_addresses: BTreeMap<IpAddr, PodId>,
    /// One entry for each `podCIDR` of each node: the gateway address, and the node's own IP addresses of the same
    /// family, as its kubelet reports them.
    pub(crate) gateways: BTreeMap<IpAddr, Vec<IpAddr>>,
    /// The [transit addresses](model::pod_policy::transit_address) of all nodes.
    pub(crate) transit_addresses: BTreeSet<IpAddr>,
    /// The claims of the nodes that have any, by the node's name.
    claims: BTreeMap<String, NodeClaims>,
    /// For each address, the pods that list it in `status.podIPs`, or for which it is claimed. While an address passes
    /// from an old pod to a new one, both may be here.
    pods_by_address: BTreeMap<IpAddr, Vec<Arc<Pod>>>,
    /// Each distinct set of pod labels. Replicas share one copy, which saves most of the memory.
    label_sets: BTreeSet<Arc<Labels>>,
    /// The addresses whose pod, labels or node may have changed since the last `Translator::update`.
    pub(crate) changed_addresses: BTreeSet<IpAddr>,
    /// Whether `Translator::update` must recompute the filters. Set when a policy changes, and when a pod or sandbox of
    /// this node changes.
    pub(crate) needs_new_filters: bool,
    /// The addresses that pods have given up, and that may still have conntrack entries. A new pod with such an address
    /// would inherit the connections that were allowed for the old pod. `Enforcer` therefore deletes these entries, and
    /// then empties this set.
    pub released: BTreeSet<IpAddr>,
}

impl Cluster {
    /// Returns an empty cluster, as the node with this name sees it.
    #[must_use]
    pub fn new(this_node: &str) -> Self {
        Self { this_node: this_node.to_owned(), ..Self::default() }
    }

    /// Adds or replaces an object, or deletes it if `object` is `None`.
    pub fn set(&mut self, kind: Kind, name: &ObjectName, object: Option<&DynamicObject>) {
        match kind {
            Kind::Policy => self.set_policy(name, object.map(|object| Policy::parse(name, &object.data["spec"]))),
            Kind::Namespace => self.set_namespace(&name.name, object.map(|object| object.labels().clone())),
            Kind::Pod => self.set_pod(name, object.and_then(|object| Pod::parse(object, &self.this_node))),
        }

        let key = if kind == Kind::Namespace { &name.name } else { &name.namespace };
        let namespace = &self.namespaces[key];
        if namespace.labels.is_none() && namespace.policies.is_empty() && namespace.pods.is_empty() {
            self.namespaces.remove(key);
        }
    }

    /// Deletes all objects of a kind, except the `listed` ones.
    pub fn retain(&mut self, kind: Kind, listed: &BTreeSet<ObjectName>) {
        let mut deleted = Vec::new();
        for (key, namespace) in &self.namespaces {
            let object_name = |name: &String| ObjectName { namespace: key.clone(), name: name.clone() };
            let names: Vec<_> = match kind {
                Kind::Policy => namespace.policies.keys().map(object_name).collect(),
                Kind::Namespace => vec![ObjectName { namespace: String::new(), name: key.clone() }],
                Kind::Pod => namespace.pods.keys().map(object_name).collect(),
            };
            deleted.extend(names.into_iter().filter(|name| !listed.contains(name)));
        }
        for name in deleted {
            self.set(kind, &name, None);
        }
    }

    fn set_policy(&mut self, name: &ObjectName, policy: Option<Policy>) {
        let policies = &mut self.namespaces.entry(name.namespace.clone()).or_default().policies;
        self.needs_new_filters |= policies.remove(&name.name) != policy;
        if let Some(policy) = policy {
            policies.insert(name.name.clone(), policy);
        }
    }

    fn set_namespace(&mut self, name: &str, labels: Option<Labels>) {
        let namespace = self.namespaces.entry(name.to_owned()).or_default();
        if namespace.labels != labels {
            namespace.labels = labels;
            self.changed_addresses.extend(namespace.pods.values().flat_map(|pod| pod.all_addresses()));
            // A pod on this node may already have an address that the API has not reported yet, and that is therefore
            // missing from `pod.addresses`. So also mark the addresses of all local sandboxes as changed.
            self.changed_addresses.extend(self.local_addresses.keys());
        }
    }

    /// Adds or replaces the pod `name`, or deletes it if `new` is `None`. Records which addresses this affects.
    fn set_pod(&mut self, name: &ObjectName, mut new: Option<Pod>) {
        if let Some(pod) = new.as_mut().filter(|pod| !pod.is_on_this_node) {
            let claims = self.claims.get(&*pod.node);
            pod.claimed_addresses = claims.map(|claims| claims.addresses_of(pod)).unwrap_or_default();
        }
        let pods = &mut self.namespaces.entry(name.namespace.clone()).or_default().pods;
        if pods.get(&name.name).map(Arc::as_ref) == new.as_ref() {
            return;
        }
        let old = pods.remove(&name.name);

        for pod in old.as_deref().into_iter().chain(&new) {
            self.changed_addresses.extend(pod.all_addresses());
            if pod.is_on_this_node {
                self.needs_new_filters = true;
                let sandboxes = self.sandboxes.values().filter(|sandbox| sandbox.pod.name == *name);
                self.changed_addresses.extend(sandboxes.flat_map(|sandbox| &sandbox.addresses));
            }
        }
        // To find the addresses for `released`, compare each address's holder before and after the change. Only the
        // pods of other nodes are examined here; `set_sandboxes` releases the addresses of local pods.
        let remote_pods = old.as_deref().into_iter().chain(&new).filter(|pod| !pod.is_on_this_node);
        let addresses = remote_pods.flat_map(Pod::all_addresses);
        let holders = Vec::from_iter(addresses.filter_map(|address| Some((address, self.holder(address)?.id.clone()))));

        if let Some(old) = old {
            self.forget_pod(&old);
        }
        if let Some(new) = new {
            self.insert_pod(new);
        }
        for (address, previous) in holders {
            if self.holder(address).is_none_or(|holder| holder.id != previous) {
                self.released.insert(address);
            }
        }
    }

    /// Removes a pod from `pods_by_address` and `label_sets`. The caller has already removed it from its namespace.
    fn forget_pod(&mut self, pod: &Pod) {
        for address in pod.all_addresses() {
            let pods = self.pods_by_address.entry(address).or_default();
            pods.retain(|other| other.id != pod.id);
            if pods.is_empty() {
                self.pods_by_address.remove(&address);
            }
        }
        // Delete the shared copy of the labels if only `label_sets` and this pod refer to it.
        if Arc::strong_count(&pod.labels) == 2 {
            self.label_sets.remove(&pod.labels);
        }
    }

    fn insert_pod(&mut self, mut pod: Pod) {
        if let Some(shared) = self.label_sets.get(&pod.labels) {
            pod.labels = Arc::clone(shared);
        } else {
            self.label_sets.insert(Arc::clone(&pod.labels));
        }
        let pod = Arc::new(pod);
        for address in pod.all_addresses() {
            self.pods_by_address.entry(address).or_default().push(Arc::clone(&pod));
        }
        let ObjectName { namespace, name } = pod.id.name.clone();
        self.namespaces.entry(namespace).or_default().pods.insert(name, pod);
    }

    /// Replaces the claims of the node with the name `node`. Returns whether they have changed.
    pub fn set_claims(&mut self, node: &str, claims: NodeClaims) -> bool {
        let new = Some(claims).filter(|new| !new.claims.is_empty());
        if self.claims.get(node) == new.as_ref() {
            return false;
        }
        let old = self.claims.remove(node);
        let old_and_new = old.iter().chain(&new).flat_map(|node| &node.claims);
        let pod_names = BTreeSet::from_iter(old_and_new.map(Claim::pod_name));
        if let Some(new) = new {
            self.claims.insert(node.to_owned(), new);
        }

        for name in pod_names {
            if let Some(pod) = self.pod(&name).cloned() {
                self.set_pod(&name, Some(pod));
            }
        }
        true
    }

    /// Returns the claims that the API has for this node.
    #[must_use]
    pub fn own_claims(&self) -> &[Claim] {
        self.claims.get(&self.this_node).map(|node| node.claims.as_slice()).unwrap_or_default()
    }

    /// Returns the local pods whose addresses kubelet has not reported, each with these addresses.
    pub(crate) fn unreported_pods(&self) -> Vec<(&Pod, &[IpAddr])> {
        let mut pods = Vec::new();
        for Sandbox { pod, addresses } in self.sandboxes.values() {
            if let Some(pod) = self.find_pod(pod)
                && !addresses.is_empty()
                && !addresses.iter().any(|address| pod.addresses.contains(address))
            {
                pods.push((pod, addresses.as_slice()));
            }
        }
        pods
    }

    /// Replaces this node's sandboxes. The keys are the names of their interfaces on the node.
    pub fn set_sandboxes(&mut self, sandboxes: BTreeMap<String, Sandbox>) {
        for (link, old) in self.sandboxes.iter().filter(|(link, old)| sandboxes.get(*link) != Some(old)) {
            self.changed_addresses.extend(&old.addresses);
            let kept = sandboxes.get(link).map(|new| new.addresses.as_slice()).unwrap_or_default();
            self.released.extend(old.addresses.iter().filter(|address| !kept.contains(address)));
        }
        self.local_addresses.clear();
        for (link, new) in &sandboxes {
            if self.sandboxes.get(link) != Some(new) {
                self.changed_addresses.extend(&new.addresses);
            }
            self.local_addresses.extend(new.addresses.iter().map(|address| (*address, new.pod.clone())));
        }
        self.needs_new_filters |= self.sandboxes != sandboxes;
        self.sandboxes = sandboxes;
    }

    /// Replaces the addresses of the cluster's nodes. See [`Cluster::gateways()`].
    pub fn set_gateways(&mut self, gateways: BTreeMap<IpAddr, Vec<IpAddr>>) {
        let all = self.gateways.keys().chain(gateways.keys());
        self.changed_addresses.extend(all.filter(|gateway| self.gateways.get(gateway) != gateways.get(gateway)));
        self.gateways = gateways;
    }

    /// Replaces the [transit addresses](model::pod_policy::transit_address) of the cluster's nodes.
    pub fn set_transit_addresses(&mut self, addresses: BTreeSet<IpAddr>) {
        self.needs_new_filters |= self.transit_addresses != addresses;
        self.transit_addresses = addresses;
    }

    /// Returns the own IP addresses of each node, by the node's gateway address of the same family.
    #[must_use]
    pub const fn gateways(&self) -> &BTreeMap<IpAddr, Vec<IpAddr>> {
        &self.gateways
    }

    /// Returns the pod that currently has `address`. Local pods are found by their sandboxes' actual addresses, because
    /// the Kubernetes API lags behind.
    pub(crate) fn holder(&self, address: IpAddr) -> Option<&Pod> {
        match self.local_addresses.get(&address) {
            Some(id) => self.find_pod(id),
            None => self.likeliest_pod(address).filter(|pod| !pod.is_on_this_node),
        }
    }

    /// Returns the most likely user of `address` among the pods that list it in the API. kubelet's report wins against
    /// a claim, so that a forged claim cannot take a pod's address. Then a running pod wins against a terminating pod,
    /// and then the newest pod wins.
    fn likeliest_pod(&self, address: IpAddr) -> Option<&Pod> {
        let pods = self.pods_by_address.get(&address)?.iter().map(Arc::as_ref);
        pods.max_by_key(|pod| (pod.addresses.contains(&address), !pod.is_terminating, pod.created_at, &pod.id.uid))
    }

    /// Returns the pod `name`, on any node.
    pub(crate) fn pod(&self, name: &ObjectName) -> Option<&Pod> {
        self.namespaces.get(&name.namespace)?.pods.get(&name.name).map(Arc::as_ref)
    }

    /// Returns the pod `id`, if the API has reported it and has assigned it to this node.
    pub(crate) fn find_pod(&self, id: &PodId) -> Option<&Pod> {
        let pod = self.pod(&id.name)?;
        // Old runtimes do not pass the pod's UID. The name alone must then identify the pod.
        (pod.is_on_this_node && (id.uid.is_empty() || id.uid == pod.id.uid)).then_some(pod)
    }

    /// Returns the pod that has `address` according to the Kubernetes API, if that pod runs on this node.
    #[must_use]
    pub fn local_pod_with(&self, address: IpAddr) -> Option<&PodId> {
        self.likeliest_pod(address).filter(|pod| pod.is_on_this_node).map(|pod| &pod.id)
    }

    /// Returns an upper bound for the number of addresses that pods and gateways have.
    pub(crate) fn address_count(&self) -> usize {
        self.pods_by_address.len() + self.local_addresses.len() + self.gateways.len()
    }

    /// Whether a pod of any node has `address`.
    #[must_use]
    pub fn is_pod_address(&self, address: IpAddr) -> bool {
        self.holder(address).is_some()
    }

    /// Returns the sandbox whose veth has the name `link` on the node.
    #[must_use]
    pub fn sandbox(&self, link: &str) -> Option<&Sandbox> {
        self.sandboxes.get(link)
    }

    /// Whether the API has reported this pod, and has assigned it to this node.
    #[must_use]
    pub fn has_pod(&self, id: &PodId) -> bool {
        self.find_pod(id).is_some()
    }

    /// Whether a pod has taken over the former address of another pod since the firewall rules were last computed. The
    /// old pod's conntrack entries must then be deleted at once.
    #[must_use]
    pub fn has_reused_address(&self) -> bool {
        let mut candidates = self.changed_addresses.intersection(&self.released);
        candidates.any(|address| self.local_addresses.contains_key(address) || self.holder(*address).is_some())
    }

    /// Returns the namespaces that have a policy.
    pub fn namespaces_with_policies(&self) -> impl Iterator<Item = &String> {
        self.namespaces.iter().filter(|(_, namespace)| !namespace.policies.is_empty()).map(|(name, _)| name)
    }

    /// Returns the namespaces that the API has reported, and that have no policy.
    pub fn namespaces_without_policies(&self) -> impl Iterator<Item = &String> {
        let is_open = |namespace: &Namespace| namespace.labels.is_some() && namespace.policies.is_empty();
        self.namespaces.iter().filter(move |(_, namespace)| is_open(namespace)).map(|(name, _)| name)
    }

    /// Returns the number of policies.
    #[must_use]
    pub fn policy_count(&self) -> usize {
        self.namespaces.values().map(|namespace| namespace.policies.len()).sum()
    }

    /// Returns a message for each part of a policy that cannot be understood.
    pub fn policy_errors(&self) -> impl Iterator<Item = &String> {
        self.namespaces.values().flat_map(|namespace| namespace.policies.values()).flat_map(|policy| &policy.errors)
    }
}
