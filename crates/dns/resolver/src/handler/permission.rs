//! Decides by `internal` and `allowTo` whether a query may leave a container's networks.

use std::net::IpAddr;
use std::rc::Rc;

use model::{KernelError, NamePattern};
use resolver_client::PROBE_QUERY_ID;

use super::lookup::Sender;
use crate::allow_lists::{AllowLists, ListWriter};
use crate::message::{Query, answer_addresses};
use crate::network::NetworkIndex;

/// What a container's networks say about one query.
#[derive(Default)]
pub(super) struct Permission<'a> {
    /// The networks that forward the query.
    pub(super) forwarding: Vec<&'a NetworkIndex>,
    /// The networks that forward it only to a server in the network: the internal ones, and those whose
    /// `allowTo` is `none`, or has only addresses.
    pub(super) isolated: Vec<&'a NetworkIndex>,
    /// Whether a network refuses the query because its `allowTo` lists only other names.
    pub(super) is_unlisted: bool,
    /// The lists that have the name.
    pub(super) lists_with_name: Vec<Rc<ListWriter>>,
    refusing: Vec<(&'a NetworkIndex, Rc<ListWriter>)>,
}

impl<'a> Permission<'a> {
    pub(super) fn read(
        query: &Query,
        networks: &'a [Rc<NetworkIndex>],
        lists: &AllowLists,
    ) -> Result<Self, KernelError> {
        let mut permission = Self::default();
        for network in networks {
            let mut is_isolated = network.internal;
            let mut is_unlisted = false;
            for writer in lists.of(&network.file_name)?.iter() {
                let Some(list) = writer.allow_to() else { continue };
                if query.is_standard() && list.has_name(&query.name) {
                    permission.lists_with_name.push(Rc::clone(writer));
                } else if list.limits_dns() {
                    permission.refusing.push((network, Rc::clone(writer)));
                    is_isolated = true;
                    is_unlisted |= !list.names().is_empty();
                }
            }
            if is_unlisted {
                permission.is_unlisted = true;
            } else if is_isolated {
                permission.isolated.push(network);
            } else {
                permission.forwarding.push(network);
            }
        }
        Ok(permission)
    }

    /// Returns the lists that record the query's refusal, each with the sender's name. Only plain domain names are
    /// recorded, or a container could make `cnm refused` suggest `internet` or `*.com`.
    pub(super) fn into_records(self, query: &Query, sender: Sender<'_>) -> Vec<(Rc<ListWriter>, String)> {
        let is_reverse = query.name.ends_with(".in-addr.arpa") || query.name.ends_with(".ip6.arpa");
        let is_probe = query.id() == PROBE_QUERY_ID.to_be_bytes();
        if !self.forwarding.is_empty() || is_probe || is_reverse || NamePattern::exact(&query.name).is_none() {
            return Vec::new();
        }
        // A container with a second network leaves by the one that allows something.
        let is_closed = |writer: &ListWriter| writer.allow_to().is_some_and(|list| list.0.is_empty());
        let are_all_closed = self.refusing.iter().all(|(_, writer)| is_closed(writer));
        let ways_out = self.refusing.into_iter().filter(|(_, writer)| are_all_closed || !is_closed(writer));
        ways_out.map(|(network, writer)| (writer, name_sender(network, sender))).collect()
    }
}

fn name_sender(network: &NetworkIndex, sender: Sender<'_>) -> String {
    match sender {
        Sender::Sandbox(services) => {
            let endpoints = services.endpoints_in(network);
            network.find_local_name(|endpoint, _| endpoints.contains(endpoint)).unwrap_or("?").to_owned()
        }
        Sender::AtGateway(peer) => {
            network.find_local_name(|_, address| address == peer).map_or(peer.to_string(), str::to_owned)
        }
    }
}

/// Opens the addresses of a `response` in all `lists`. Returns `false` if the client must not get it.
pub(super) async fn open_addresses(lists: &[Rc<ListWriter>], query: &Query, response: &[u8]) -> bool {
    let mut addresses: Vec<IpAddr> = if lists.is_empty() { Vec::new() } else { answer_addresses(response) };
    addresses.retain(|address| NamePattern::can_open(*address));
    for list in lists {
        if !list.open_addresses(&query.name, &addresses).await {
            return false;
        }
    }
    true
}
