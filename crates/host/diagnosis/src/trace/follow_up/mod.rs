//! Sends further probes and queries where the first one leaves the cause open.

pub(super) mod dns_servers;
pub(super) mod lookup;
mod proxy;
pub(super) mod virtual_address;

use std::net::SocketAddr;

use cni_protocol::Error;
use packet_trace::{Departure, Protocol, Report, Source, Translator, Verdict};
use system::message::quote;

use super::causes::{cluster, explain_rootless_address, mtu, remote_containers};
use super::prober::Prober;

/// Sends the client's probe to `destination`, and explains the result.
pub(super) fn probe(prober: &Prober<'_>, destination: SocketAddr) -> Result<Report, Error> {
    let mut report = prober.probe(&prober.source, destination)?;
    explain(prober, destination, &mut report)?;
    Ok(report)
}

/// Completes the report of a probe to `destination`: follows a proxy, and restates the cause or adds hints.
fn explain(prober: &Prober<'_>, destination: SocketAddr, report: &mut Report) -> Result<(), Error> {
    if let Some(cause) = explain_rootless_address(prober, destination) {
        *report = Report::without_probe(cause);
        return Ok(());
    }
    proxy::examine_receiver(prober, destination, report)?;
    prober.restate(destination, report)?;
    if report.cause.is_none() && report.departure.is_some_and(|departure| departure.tunnel_peer.is_some()) {
        report.cause = remote_containers::explain_pause(prober, destination.ip());
    }
    if report.cause.is_none() {
        report.hints.extend(mtu::find_hint(prober, destination, report));
        report.caveats.extend(cluster::list_path_problems(prober, report));
    } else {
        report.hints.extend(cluster::list_path_problems(prober, report));
        report.hints.extend(find_offload_hint(prober, report)?);
    }
    Ok(())
}

/// Returns a hint if TCP vanishes in a tunnel that a ping passes. Some network cards, such as VMware's, spoil the
/// checksums inside VXLAN, and a ping's checksum is never left to the card.
fn find_offload_hint(prober: &Prober<'_>, report: &Report) -> Result<Option<String>, Error> {
    let Some(Departure { destination, tunnel_peer: Some(peer), .. }) = report.departure else { return Ok(None) };
    let is_imitated = matches!(prober.source, Source::Elsewhere { .. });
    if report.verdict() != Verdict::Unknown || prober.options.to.protocol != Protocol::Tcp || is_imitated {
        return Ok(None);
    }
    let ping = prober.probe_with(&prober.source, (destination.ip(), 0).into(), Protocol::Icmp, Translator::Host)?;
    let uplink = prober.host.link_towards(peer)?;
    let (None, Some(uplink)) = (ping.cause, uplink) else { return Ok(None) };
    Ok(Some(format!(
        "a ping passes the tunnel; unless the other host drops TCP, try without checksum offload on both hosts: ethtool \
         -K {} tx-checksum-ip-generic off",
        quote(&uplink.name)
    )))
}
