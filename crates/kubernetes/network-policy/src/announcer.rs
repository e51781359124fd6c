//! Decides when this node must publish [`Claim`]s for its new pods.
//!
//! Each change of a Node object is sent to all nodes. So this module asks for as few changes as possible: none for a
//! pod that starts quickly, and none to remove a claim that has lapsed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::claim::Claim;
use crate::cluster::Cluster;

/// How long kubelet may take to report the addresses of a pod without a `postStart` hook. It takes longer if, for
/// example, it must pull the image of the pod's second container.
const REPORT_TIME: Duration = Duration::from_secs(2);
/// How long a lapsed claim stays published at least. Another node may receive the Node's change before kubelet's
/// report. It would then conclude that the pod has given up its addresses, and delete the pod's conntrack entries.
const RETENTION_TIME: Duration = Duration::from_secs(60);

/// When a claim was first and last needed.
#[derive(Debug)]
struct Period {
    first: Instant,
    last: Instant,
}

/// Plans the claims of this node.
#[derive(Debug, Default)]
pub struct Announcer {
    recently_needed: BTreeMap<Claim, Period>,
}

impl Announcer {
    /// Returns the claims that this node's annotation should have, or `None` if the annotation can stay as it is.
    pub fn plan(&mut self, cluster: &Cluster, now: Instant) -> Option<Vec<Claim>> {
        let published = cluster.own_claims();
        self.recently_needed.retain(|_, period| now - period.last < RETENTION_TIME);

        let mut claims = Vec::new();
        for (pod, addresses) in cluster.unreported_pods() {
            let claim = Claim::new(pod, addresses.to_vec());
            let period = self.recently_needed.entry(claim.clone()).or_insert(Period { first: now, last: now });
            period.last = now;
            if pod.has_post_start_hook || now - period.first >= REPORT_TIME || published.contains(&claim) {
                claims.push(claim);
            }
        }
        let mut needs_change = claims.iter().any(|claim| !published.contains(claim));

        for claim in published {
            if claims.contains(claim) {
                continue;
            }
            if cluster.pod(&claim.pod_name()).is_some_and(|pod| pod.is_on_this_node && claim.applies_to(pod)) {
                // The other nodes believe this claim, but the pod has lost the addresses, or has never had them.
                needs_change = true;
            } else if self.recently_needed.contains_key(claim) {
                claims.push(claim.clone());
            }
        }
        needs_change.then_some(claims)
    }
}
