//! Examines podman's DNS server for a container that is in networks of both podman's own driver and cnm's. cnm's
//! resolver takes all of that container's queries, and so hides that the other server is silent.

use std::time::Duration;

use cni_protocol::Error;
use engine_client::podman::internals::{AARDVARK_DOMAIN, DnsBridge, ROOTFUL_DIRECTORY};
use model::Problem;
use packet_trace::{Answer, Namespace, ask};
use resolver_client::read_podman_directories;

use super::remedy::Correctable;

/// How long to wait for a response. It is longer than the resolver waits for aardvark-dns.
const WAIT: Duration = Duration::from_secs(3);

/// Says why the `container` with this `name` gets no response from aardvark-dns. `None` if it does, or needs none.
/// A firewall gives only a warning, because a VPN client may block DNS on purpose.
pub(crate) fn explain_silence(host: &Namespace, container: &Namespace, name: &str) -> Result<Option<Problem>, Error> {
    let mut bridges = Vec::new();
    for directory in read_podman_directories(ROOTFUL_DIRECTORY)? {
        bridges.extend(DnsBridge::read_all(&directory)?);
    }
    let server = host.addresses.iter().find_map(|(index, own)| {
        let link = host.links.get(index)?;
        let bridge = bridges.iter().find(|bridge| bridge.network_interface == link.name)?;
        let veth = host.peer_of(container.link_to_neighbour(own.addr())?)?;
        (veth.master == *index && bridge.has_server_at(own.addr())).then_some((bridge, own.trunc(), own.addr()))
    });
    // No container has this name, and aardvark-dns never forwards it.
    let query = format!("cnm-trace.invalid.{AARDVARK_DOMAIN}");
    let Some((bridge, subnet, gateway)) = server else { return Ok(None) };
    if ask(container, gateway, &query, WAIT).is_final() {
        return Ok(None);
    }

    let subject = format!("podman's DNS server {gateway} (aardvark-dns) of the network {}", bridge.name);
    let accept = format!("let the firewall of the host or the container accept port 53 from {subnet} to {gateway}");
    let answer = ask(host, gateway, &query, WAIT);
    if answer.is_final() {
        return Ok(Some(Problem::warning(format!("{subject} answers the host, but not {name}"), accept)));
    }
    let reload = String::from(Correctable::LostByNetavark(name));
    // If the server had ended, the host would have refused the query.
    let advice =
        if answer == Answer::timeout() { format!("{accept}; or kill aardvark-dns, and run {reload}") } else { reload };
    Ok(Some(Problem::error(format!("{subject} does not respond to {name}"), advice)))
}
