//! Remembers the containers of unreachable hosts, so that load-balanced connections to them survive a short outage.
//!
//! When a host has not answered for about two seconds, the agent forgets the host's containers, so that new connections
//! go elsewhere. Normally the routing mesh would then delete their conntrack entries, and the routes to their ingress
//! addresses (the virtual addresses to which it DNATs connections). But an open connection needs both to resume. So
//! this module saves a copy of the containers, and the mesh keeps their entries and routes while the copy exists.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::networks::{RemoteNetwork, Vni};

/// How long open connections to an unreachable host are kept. This is enough for an outage of one minute, plus the time
/// that the agents need to reconnect.
const OUTAGE_TIME: Duration = Duration::from_secs(80);

/// The endpoints of each unreachable host and the start of its outage, by VNI and tunnel address.
#[derive(Default)]
pub(crate) struct Outages(BTreeMap<(Vni, IpAddr), (RemoteNetwork, Instant)>);

impl Outages {
    /// Begins a host's outage: saves the host's own endpoint (the gateway) and its containers with published ports.
    pub(crate) fn begin(&mut self, vni: Vni, vtep: IpAddr, remote: &RemoteNetwork) {
        let mut host = RemoteNetwork::default();
        for (mac, located) in remote.endpoints.iter().filter(|(_, located)| located.vtep == vtep) {
            if located.endpoint.is_gateway() || !located.endpoint.ports.is_empty() {
                host.endpoints.insert(*mac, located.clone());
            }
        }
        // Also save the host's range of DNAT targets (ingress addresses). The range identifies the connections that the
        // host has forwarded to local containers, whose replies must go back to that host.
        host.ingress.extend(remote.ingress.get_key_value(&vtep));

        // There are no endpoints to save if the host has returned briefly, and failed again before it sent them. In
        // that case, do not overwrite the endpoints that were saved at its first failure.
        if !host.endpoints.is_empty() {
            self.0.insert((vni, vtep), (host, Instant::now()));
        }
    }

    /// Returns the saved endpoints of the hosts that are still unreachable. `remote` has the endpoints of the reachable
    /// hosts.
    pub(super) fn unreachable(&mut self, vni: Vni, remote: &RemoteNetwork) -> RemoteNetwork {
        self.0.retain(|_, (_, since)| since.elapsed() < OUTAGE_TIME);

        let mut unreachable = RemoteNetwork::default();
        for ((_, vtep), (host, _)) in self.0.iter().filter(|((network, _), _)| *network == vni) {
            // Use the saved endpoints until the host has sent its endpoints again. Testing `remote.vteps` instead would
            // break connections, because a returning host appears there before its endpoints arrive.
            if !remote.endpoints.values().any(|located| located.vtep == *vtep) {
                unreachable.endpoints.extend(host.endpoints.clone());
                unreachable.ingress.extend(&host.ingress);
            }
        }
        unreachable
    }
}

#[cfg(test)]
mod tests {
    use model::Mac;

    use super::*;
    use crate::networks::{Endpoint, RemoteEndpoint};

    #[tokio::test(start_paused = true)]
    async fn a_host_is_remembered_until_it_returns_or_the_outage_is_long() {
        let vtep = IpAddr::from([192, 0, 2, 2]);
        let gateway = (Mac([2, 0, 0, 0, 0, 2]), RemoteEndpoint { vtep, endpoint: Endpoint::default() });
        let (with_host, without) =
            (RemoteNetwork { endpoints: [gateway].into(), ..Default::default() }, Default::default());
        let mut outages = Outages::default();
        outages.begin(7, vtep, &with_host);

        tokio::time::advance(Duration::from_secs(65)).await;
        assert_eq!(outages.unreachable(7, &without), with_host);
        assert_eq!(outages.unreachable(7, &with_host), without);
        assert_eq!(outages.unreachable(8, &without), without);

        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(outages.unreachable(7, &without), without);
    }
}
