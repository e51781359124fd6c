//! Remembers the containers of unreachable hosts, so that load-balanced connections to them survive a short outage.
//!
//! A connection to a container on another host works only as long as its conntrack entry and the route to the
//! container's ingress address exist.
//!
//! When a host has not answered for about two seconds, the agent forgets that host's endpoints, so that new connections
//! go elsewhere. If the agent also deleted their conntrack entries and routes, open connections could not resume when
//! the host returns. So this module keeps a copy of the endpoints for up to [`OUTAGE_TIME`]. While the copy exists, the
//! agent leaves their conntrack entries and routes in place.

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
    /// Notes that the host with the tunnel address `vtep` has become unreachable. Copies some of that host's
    /// endpoints from `remote`: its gateway interface, and its containers with published ports.
    pub(crate) fn begin(&mut self, vni: Vni, vtep: IpAddr, remote: &RemoteNetwork) {
        let mut host = RemoteNetwork::default();
        for (mac, located) in remote.endpoints.iter().filter(|(_, located)| located.vtep == vtep) {
            if located.endpoint.is_gateway() || !located.endpoint.ports.is_empty() {
                host.endpoints.insert(*mac, located.clone());
            }
        }
        // Connections also run in the other direction: the unreachable host has forwarded some to this host's
        // containers, by DNAT to its own range of ingress addresses. Save that range too. This host needs it to
        // recognise the containers' replies, and to send them back to the unreachable host.
        host.ingress.extend(remote.ingress.get_key_value(&vtep));

        // A host may come back briefly, and fail a second time before it has advertised its endpoints again. The new
        // copy is then empty, and must not overwrite the copy from the first failure.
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
            // Treat a host as unreachable until its endpoints are back in `remote`. Checking `remote.vteps` would not
            // do, because a returning host is listed there before its endpoints arrive. In between, its open
            // connections still depend on the saved endpoints.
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
    use crate::networks::{EndpointDetails, RemoteEndpoint};

    #[tokio::test(start_paused = true)]
    async fn a_host_is_remembered_until_it_returns_or_the_outage_is_long() {
        let vtep = IpAddr::from([192, 0, 2, 2]);
        let gateway = (Mac([2, 0, 0, 0, 0, 2]), RemoteEndpoint { vtep, endpoint: EndpointDetails::default() });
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
