//! Leads a port that a container publishes in several networks to the network with the container's default route.
//!
//! Responses leave by that route. In another network than the request's, `allowTo` or `rp_filter` would drop them, and
//! a UDP server would give them the wrong source address. The network that has published a port first gets it, so the
//! others publish it again.

use std::collections::HashSet;
use std::time::SystemTime;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::plugin_chain::publish_again;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::Sandbox;
use model::{Kernel, LinkName, Netns};

/// An attachment that publishes ports, and has a default route.
struct Publisher<'a> {
    saved: &'a SavedResult,
    /// Whether the route is for IPv6, whose metrics are not comparable with IPv4's, and its metric.
    route: (bool, u32),
    published_at: Option<SystemTime>,
}

/// Orders the attachments that share a port with `saved`. The caller holds their sandbox's lock.
pub(crate) fn follow_default_route(
    runtime: &Runtime,
    saved: &SavedResult,
    host_results: &[SavedResult],
) -> Result<(), Error> {
    let ports: HashSet<u16> = saved.port_mappings().iter().map(|mapping| mapping.host_port).collect();
    let sandbox = Sandbox::at(&saved.netns);
    let shares_port = |other: &&SavedResult| {
        other.id.container == saved.id.container
            && other.id != saved.id
            && sandbox.is_at(&other.netns)
            && other.port_mappings().iter().any(|mapping| ports.contains(&mapping.host_port))
    };
    let rivals = Vec::from_iter(host_results.iter().filter(shares_port));
    if rivals.is_empty() {
        return Ok(());
    }

    let mut kernel = sandbox.open()?;
    let routes = kernel.default_routes(Netns::Sandbox)?;
    let mut publishers = Vec::new();
    for saved in rivals.into_iter().chain([saved]) {
        let Some(link) = kernel.link(Netns::Sandbox, &LinkName::Name(saved.id.ifname.clone()))? else { continue };
        let own_routes = routes.iter().filter(|route| route.link == link.index);
        if let Some(route) = own_routes.map(|route| (route.family.is_v6(), route.priority)).min() {
            publishers.push(Publisher { saved, route, published_at: runtime.cache.try_saved_at(saved)? });
        }
    }
    publishers.sort_by_key(|publisher| (publisher.route, publisher.published_at));

    let in_order = publishers.windows(2).take_while(|pair| pair[0].published_at < pair[1].published_at).count();
    publishers.iter().skip(in_order + 1).try_for_each(|publisher| publish_again(runtime, publisher.saved))
}
