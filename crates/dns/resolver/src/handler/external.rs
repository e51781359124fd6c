//! Handles a query for a name that no container has: forwards it, or refuses it.

use std::net::IpAddr;
use std::os::fd::AsFd;
use std::rc::Rc;

use resolver_client::{RESOLVER_ADDRESS, attachment_address};

use super::attempts::is_out_of_reach;
use super::forwarding::Forwarding;
use super::lookup::Sender;
use super::permission::Permission;
use super::{Arrival, Handler, Reply};
use crate::message::{HTTPS, Query, Rcode, SVCB};
use crate::network::NetworkIndex;
use crate::networks::foreign_addresses;
use crate::podman::{Aardvark, ContainerResolvConf};

pub(super) struct ExternalQuery<'a> {
    /// Whether a container has the name, though without the requested record type.
    pub(super) name_exists: bool,
    pub(super) networks: &'a [Rc<NetworkIndex>],
    pub(super) aardvark: Option<Rc<Aardvark>>,
    pub(super) sender: Sender<'a>,
    pub(super) arrival: &'a Arrival,
}

impl Handler {
    pub(super) fn reply_for_external_name(&self, query: Query, external: &ExternalQuery<'_>) -> Reply {
        let ExternalQuery { name_exists, networks, sender, arrival, .. } = *external;
        let failure = || Reply::Response(query.response(Rcode::SERVFAIL, &[]));
        let own_servers = match self.own_servers.read(&sender.tags()) {
            Ok(Some(servers)) => servers,
            Ok(None) if external.aardvark.as_ref().is_some_and(|aardvark| aardvark.has_address(&query)) => Vec::new(),
            Ok(None) => return self.waiting.acquire(None).map_or_else(failure, Reply::Hold),
            Err(_) => return failure(),
        };

        let Ok(permission) = Permission::read(&query, networks, &self.upstream.allow_lists) else { return failure() };
        // Suppress HTTPS and SVCB records: a client would use their address hints, which the allow-list does not learn.
        if !permission.lists_with_name.is_empty() && matches!(query.kind, HTTPS | SVCB) {
            return Reply::Response(query.response(Rcode::NOERROR, &[]));
        }

        let query = Rc::new(query);
        let attempts = match &external.aardvark {
            Some(aardvark) if is_for_podman(aardvark, &query, &permission, &own_servers) => {
                vec![aardvark.attempt(&query, &arrival.socket)]
            }
            _ => self.attempts(&query, &permission, &own_servers, &arrival.socket),
        };
        let permit = self.forwarded.acquire(self.client(arrival.peer));
        // There may be no usable upstream server, for example if the container has only internal networks.
        if attempts.is_empty() {
            let rcode = if name_exists { Rcode::NOERROR } else { self.refusal_code(&permission, external) };
            let records = permission.into_records(&query, sender);
            return match permit {
                Some(permit) if !records.is_empty() => Reply::Refuse(query, rcode, records, permit),
                _ => Reply::Response(query.response(rcode, &[])),
            };
        }
        if permit.is_none() {
            return Reply::Response(query.response(Rcode::SERVFAIL, &[]));
        }
        let lists = permission.lists_with_name;
        Reply::Forward(Forwarding { name_exists, lists, ..Forwarding::new(query, attempts, permit) })
    }

    /// Returns the response code if no server gets the query.
    ///
    /// Only after NXDOMAIN does musl stop waiting, and try its next search domain. But only after SERVFAIL does a
    /// client ask its next server.
    fn refusal_code(&self, permission: &Permission<'_>, external: &ExternalQuery<'_>) -> Rcode {
        let is_final = permission.forwarding.is_empty()
            && (permission.is_unlisted || !permission.isolated.is_empty() && self.is_only_server(permission, external));
        if is_final { Rcode::NXDOMAIN } else { Rcode::SERVFAIL }
    }

    /// Whether the client is known to be a container that reaches no other DNS server.
    fn is_only_server(&self, permission: &Permission<'_>, external: &ExternalQuery<'_>) -> bool {
        if !self.location.is_sandbox() {
            return false;
        }
        // The queries to podman's DNS server are redirected to this resolver.
        let aardvark_networks = external.aardvark.as_ref().map(|aardvark| &aardvark.networks);

        if let Some(servers) = self.resolv_conf.get().and_then(ContainerResolvConf::read_servers) {
            let tags = external.sender.tags();
            return servers.into_iter().all(|server| {
                server == RESOLVER_ADDRESS
                    || tags.iter().any(|tag| server == attachment_address(tag))
                    || external.networks.iter().any(|network| network.gateways.contains(&server))
                    || aardvark_networks.is_some_and(|networks| networks.servers().any(|own| own == server))
                    || is_out_of_reach(server, &permission.isolated, &external.arrival.socket)
            });
        }

        // The servers are unknown. Any other network may lead to one, even a network without container DNS.
        let Some(socket) = external.arrival.socket.upgrade() else { return false };
        let addresses = linux::run_in_netns_of(socket.as_fd(), || foreign_addresses::list(external.networks));
        let Ok(Ok(addresses)) = addresses else { return false };
        addresses
            .iter()
            .all(|foreign| aardvark_networks.is_some_and(|networks| networks.contains(foreign.address.addr())))
    }
}

/// Whether podman's DNS server takes the place of the upstream servers.
fn is_for_podman(aardvark: &Aardvark, query: &Query, permission: &Permission<'_>, own_servers: &[IpAddr]) -> bool {
    if aardvark.has_address(query) {
        return true;
    }
    // An allow-list learns addresses only from queries that are sent from the host's namespace.
    if !aardvark.networks.is_open || !permission.lists_with_name.is_empty() {
        return false;
    }
    let would_use_hosts_servers =
        own_servers.is_empty() && permission.forwarding.iter().all(|network| network.upstream_servers.is_empty());
    permission.forwarding.is_empty() || aardvark.networks.has_upstream_servers && would_use_hosts_servers
}
