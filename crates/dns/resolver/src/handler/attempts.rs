//! Chooses where a container's query is forwarded.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::rc::{Rc, Weak};

use linux::Linux;
use model::{Kernel, Netns};
use tokio::net::UdpSocket;

use super::Handler;
use super::permission::Permission;
use crate::forward::Attempt;
use crate::message::Query;
use crate::network::NetworkIndex;
use crate::upstream::{DNS_PORT, Origin};

impl Handler {
    /// Chooses the upstream servers for a query, and the network namespace from which each server is queried.
    ///
    /// The servers are the container's `own_servers`, or else come from the first network that configures any, or
    /// else from the host's `resolv.conf`.
    ///
    /// The host's namespace is used for:
    ///
    /// - the servers from the host's `resolv.conf`;
    /// - a server that runs on this host;
    /// - every server, if the client's query has arrived at a gateway address;
    /// - every server for a name in `allowTo`, because a container with `NET_ADMIN` could answer in the server's place.
    ///
    /// Any other server is queried from the container's namespace.
    ///
    /// If the container has only internal networks, the host must not query other machines for it. The result may then
    /// be empty.
    pub(super) fn attempts(
        &self,
        query: &Rc<Query>,
        permission: &Permission<'_>,
        own_servers: &[IpAddr],
        listening_socket: &Weak<UdpSocket>,
    ) -> Vec<Attempt> {
        let Permission { forwarding, isolated, lists_with_name, .. } = permission;
        let is_internal_only = forwarding.is_empty();
        // Use an internal network's upstream servers only if all of the container's networks are internal.
        let networks = if is_internal_only { isolated } else { forwarding };
        let forwarding_network = networks.iter().find(|network| !network.upstream_servers.is_empty());
        // `networks` is empty if their files are unreadable, or their `allowTo` lacks the name. Ignore `own_servers`
        // then.
        let mut configured = if networks.is_empty() { Vec::new() } else { own_servers.to_vec() };
        let is_any_gateway =
            |server: &IpAddr| forwarding.iter().chain(isolated).any(|network| network.gateways.contains(server));
        let mut host_servers = Vec::new();
        // A container's gateway as its only server may mean this resolver, so append the usual servers.
        if own_servers.iter().all(is_any_gateway) {
            match forwarding_network {
                Some(network) => configured.extend(&network.upstream_servers),
                None => host_servers = self.upstream.host_servers(),
            }
        }
        let servers = configured.iter().map(|ip| SocketAddr::new(*ip, DNS_PORT)).chain(host_servers);

        // The host's uplink must not carry the queries of a container whose packets never take it, as in a macvlan.
        let is_routed_by_host = forwarding.iter().any(|network| !network.gateways.is_empty());

        let mut attempts = Vec::new();
        let mut fallbacks = Vec::new();
        for (rank, server) in servers.enumerate() {
            let attempt =
                |origin, health| Attempt { rank, exchange: self.upstream.exchange(query, server, origin), health };
            // A server that runs on this host must be queried from the host's namespace. From the container's
            // namespace, the query could fail: a macvlan container cannot reach its host, and queries to a gateway
            // address are redirected back to this resolver.
            let is_configured = rank < configured.len();
            let is_gateway = is_configured && is_any_gateway(&server.ip());
            let runs_on_host = || is_gateway || (!is_internal_only && linux::is_own_address(server.ip()) == Ok(true));
            // With `--dns 127.0.0.1`, the container may run the server itself.
            let may_be_inside = server.ip().is_loopback() && own_servers.contains(&server.ip());
            if is_configured
                && self.location.is_sandbox()
                && lists_with_name.is_empty()
                && (may_be_inside || !runs_on_host())
            {
                if is_internal_only && is_out_of_reach(server.ip(), isolated, listening_socket) {
                    continue;
                }
                let health = self.health.get(server);
                attempts.push(attempt(Origin::Sandbox(listening_socket.clone()), Rc::clone(&health)));
                // The container may be unable to reach the server, for example if its network does not masquerade. So
                // until the server has answered in the container's namespace, also plan a fallback query from the host.
                if is_routed_by_host && !health.is_reachable.get() {
                    fallbacks.push(attempt(Origin::HostFallback(health), self.upstream.health.get(server)));
                }
            } else if !is_internal_only || is_gateway {
                // On behalf of a container that has only internal networks, the host queries only a server at the
                // network's gateway address.
                attempts.push(attempt(Origin::Host, self.upstream.health.get(server)));
            }
        }
        attempts.extend(fallbacks);
        attempts
    }
}

/// Whether the container of `socket` has no route to `server`, or only one through an `isolated` network.
pub(super) fn is_out_of_reach(server: IpAddr, isolated: &[&NetworkIndex], socket: &Weak<UdpSocket>) -> bool {
    let Some(socket) = socket.upgrade() else { return false };
    let is_refusing =
        |gateway: IpAddr| isolated.iter().any(|network| !network.internal && network.gateways.contains(&gateway));
    match linux::run_in_netns_of(socket.as_fd(), || Linux::open(None)?.route_to(Netns::Host, server)) {
        Ok(Ok(Some(route))) => route.gateway.is_some_and(is_refusing),
        Ok(Ok(None)) => true,
        // If the route is unknown, try the query.
        Ok(Err(_)) | Err(_) => false,
    }
}
