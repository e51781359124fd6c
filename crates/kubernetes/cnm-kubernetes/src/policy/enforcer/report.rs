//! Describes the state of the enforcement of NetworkPolicies, for the readiness probe, `cnm status` and the metrics.

use model::{Problem, Severity};
use network_policy::ObjectName;

use super::{Enforcement, Enforcer};

/// The state of the enforcement.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// What keeps policies from being enforced.
    pub problems: Vec<Problem>,
    /// The number of policies in the cluster.
    pub policies: usize,
    /// Whether the firewall rules reflect all changes that the Kubernetes API has reported, and all watches work.
    pub is_applied: bool,
    /// How many connection attempts the policies' firewall rules have refused.
    pub refusals: u64,
}

impl Enforcer {
    /// Returns the warning that policies exist but have no effect.
    #[must_use]
    pub fn unenforced_policies(&self) -> Option<Problem> {
        if self.enforcement != Enforcement::Off {
            return None;
        }
        let advice = "if no other network policy controller enforces them, set NETWORK_POLICY (in the chart: \
                      networkPolicy) to true";
        let namespace = self.cluster.namespaces_with_policies().next()?;
        let msg = format!("cnm does not enforce the cluster's NetworkPolicies, for example in namespace {namespace}");
        Some(Problem::warning(msg, advice))
    }

    /// Returns the problems and counters of the policy enforcement.
    pub fn report(&mut self) -> Report {
        let policies = self.cluster.policy_count();
        if self.enforcement != Enforcement::On {
            let mut problems = Vec::from_iter(self.unenforced_policies());
            if let Some(error) = &self.error {
                let msg = format!("cannot delete the rules of NetworkPolicies: {error}");
                problems.push(Problem::error(msg, "cnm tries again by itself"));
            }
            return Report { problems, policies, ..Report::default() };
        }

        let mut problems = Vec::from_iter(self.explain_outdated_rules());
        let is_applied = problems.is_empty();

        problems.extend(self.gaps.problem());
        problems.extend(self.veth_filters.problem());
        problems.extend(self.cluster.policy_errors().map(|error| Problem::warning(error, "correct the policy")));
        if let Some(ObjectName { namespace, name }) = &self.pod_with_foreign_plugin {
            let msg = format!(
                "pod {namespace}/{name} got its network from another project's `ptp` plugin instead of cnm's; such \
                 pods start before their NetworkPolicies apply, and can forge their source address"
            );
            problems.push(Problem::error(
                msg,
                format!(
                    "delete cnm's pod on this node, so that it reinstalls cnm's plugins; then delete pod \
                     {namespace}/{name}"
                ),
            ));
        }

        // Keep the last value if the counter cannot be read. Prometheus would take 0 for a restart of the counter.
        self.refusals = self.table.refused_count().unwrap_or(self.refusals);
        Report { problems, policies, is_applied, refusals: self.refusals }
    }

    /// Returns the reason why the rules in the kernel may differ from the policies in the API, if there is one.
    fn explain_outdated_rules(&self) -> Option<Problem> {
        if let Some(error) = &self.error {
            return Some(Problem::critical(
                format!("NetworkPolicies are not up to date: {error}"),
                "cnm tries again by itself; until it succeeds, new pods do not start in namespaces with a policy",
            ));
        }
        if let Some(outage) = self.outages.values().min_by_key(|outage| outage.severity()) {
            let severity = if self.has_all_objects() { outage.severity() } else { Severity::Critical };
            return Some(Problem::new(
                severity,
                format!("NetworkPolicies are not up to date: {}", outage.error),
                "cnm tries again by itself; if the API server denies access, apply the whole manifest of this cnm \
                 version to update cnm's permissions",
            ));
        }
        if !self.has_all_objects() {
            return Some(Problem::critical(
                "cnm has not received the NetworkPolicies and their pods from the API server yet",
                "wait: this is normal after cnm's pod starts; if it lasts, check that this node reaches the API server",
            ));
        }
        None
    }
}
