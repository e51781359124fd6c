//! Serves the metrics of `overlay-agent` to Prometheus over HTTP. The values are computed from the agent's status for
//! each request.

use std::io;
use std::net::SocketAddr;

use agent_protocol::status::Status;
use agent_protocol::{Request, Response};
use anyhow::Context;
use netfilter::RefusalCount;
use nix::sys::socket::{setsockopt, sockopt};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use system::log;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::host_counts::HostCounts;
use crate::api::socket::{ACCEPT_PAUSE, CONNECTION_TIMEOUT, Client};

const MAX_REQUEST_BYTES: u64 = 16 * 1024;

type Labels = Vec<(&'static str, String)>;

/// Starts a task that answers every HTTP request to `address` with the metrics. `client` fetches their values from the
/// agent's main loop.
///
/// # Errors
/// If the TCP port is in use.
pub fn serve(address: SocketAddr, client: Client) -> anyhow::Result<()> {
    let listener = listen(address).with_context(|| format!("cannot open TCP port {address} for the metrics"))?;
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(timeout(CONNECTION_TIMEOUT, respond(stream, client.clone())))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    });
    Ok(())
}

/// Listens at `address`, even if the host gets it only later, as from a VPN.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    const BACKLOG: u32 = 128;

    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    setsockopt(&socket, sockopt::IpFreebind, &true)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn respond(mut stream: TcpStream, client: Client) -> io::Result<()> {
    let mut request = BufReader::new((&mut stream).take(MAX_REQUEST_BYTES));
    let mut line = String::new();
    // Read and discard the request, because every path gets the same response. An empty line ends the HTTP headers.
    while request.read_line(&mut line).await? > 0 && !line.trim_end().is_empty() {
        line.clear();
    }

    let Some(Response::Status(status)) = client.send(Request::Status {}).await else { return Ok(()) };
    let overlays = Vec::from_iter(status.networks.iter().map(|network| network.definition.name.clone()));
    let counts = spawn_blocking(move || HostCounts::read(&overlays)).await?.unwrap_or_else(|error| {
        log::warn(format!("some metrics are missing: {error}"));
        HostCounts::default()
    });

    let body = encode_metrics(&status, &counts).map_err(io::Error::other)?;
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    stream.write_all(system::monitoring::http::response(content_type, &body).as_bytes()).await
}

/// Writes the metrics in the OpenMetrics text format.
fn encode_metrics(status: &Status, counts: &HostCounts) -> Result<String, std::fmt::Error> {
    let mut registry = Registry::with_prefix("overlay_agent");
    let alive = Family::<Labels, Gauge>::default();
    let round_trip = Family::<Labels, Gauge<f64, std::sync::atomic::AtomicU64>>::default();
    for host in &status.hosts {
        let labels = vec![("host", escape(&host.name))];
        alive.get_or_create(&labels).set(host.alive.into());
        if let Some(seconds) = host.round_trip_seconds {
            round_trip.get_or_create(&labels).set(seconds);
        }
    }

    let endpoints = Family::<Labels, Gauge>::default();
    for network in &status.networks {
        for endpoint in &network.endpoints {
            let labels = vec![("network", network.definition.name.clone()), ("host", escape(&endpoint.host))];
            endpoints.get_or_create(&labels).inc();
        }
    }

    let refused = Family::<Labels, Counter>::default();
    for (reason, count) in &status.refused_datagrams {
        refused.get_or_create(&vec![("reason", reason.clone())]).inc_by(*count);
    }

    let problems = ConstGauge::new(i64::try_from(status.problems.len()).unwrap_or(i64::MAX));
    let sent = ConstCounter::new(status.sent_bytes);
    let received = ConstCounter::new(status.received_bytes);

    registry.register("host_alive", "Whether this host receives heartbeats from the other host", alive);
    registry.register_with_unit("host_round_trip", "Round trip time of a ping", Unit::Seconds, round_trip);
    registry.register("endpoints", "Containers and gateways", endpoints);
    registry.register("problems", "Problems that cnm overlay shows", problems);
    registry.register_with_unit("sent", "Bytes sent to other agents", Unit::Bytes, sent);
    registry.register_with_unit("received", "Bytes received from other agents", Unit::Bytes, received);
    registry.register("refused_datagrams", "Datagrams that were refused", refused);

    register_services(&mut registry, status, counts);
    register_networks(&mut registry, status, counts);

    let key = Family::<Labels, Gauge>::default();
    if let Some(fingerprint) = &status.key {
        key.get_or_create(&vec![("fingerprint", fingerprint.clone())]).set(1);
    }
    registry.register("key", "The key with which this host sends", key);

    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}

fn register_services(registry: &mut Registry, status: &Status, counts: &HostCounts) {
    let mut services = counts.services.clone();
    for network in &status.networks {
        for service in &network.services {
            services.insert((network.definition.name.clone(), service.name.clone()), (service.ready, service.known));
        }
    }

    let ready = Family::<Labels, Gauge>::default();
    let known = Family::<Labels, Gauge>::default();
    for ((network, service), (ready_count, known_count)) in services {
        let labels = vec![("network", escape(&network)), ("service", escape(&service))];
        ready.get_or_create(&labels).set(ready_count as i64);
        known.get_or_create(&labels).set(known_count as i64);
    }
    registry.register("service_ready_replicas", "Replicas that are ready", ready);
    registry.register("service_replicas", "All replicas, including those on hosts that are down", known);
}

fn register_networks(registry: &mut Registry, status: &Status, counts: &HostCounts) {
    let free = Family::<Labels, Gauge>::default();
    for network in &status.networks {
        if let Some(count) = network.free_addresses {
            free.get_or_create(&vec![("network", network.definition.name.clone())]).set(count.into());
        }
    }

    let refusals = Family::<Labels, Counter>::default();
    for RefusalCount { network, list, packets } in &counts.refusals {
        refusals.get_or_create(&vec![("network", network.clone()), ("list", (*list).to_owned())]).inc_by(*packets);
    }

    let repairs = ConstCounter::new(counts.repairs);

    registry.register("free_addresses", "How many more containers this host can give an address", free);
    registry.register("refused_packets", "Packets that an allow-list has refused", refusals);
    registry.register("repairs", "Connections of containers that the watcher has repaired", repairs);
}

/// Escapes a label's value, which the encoder writes as it is.
fn escape(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}
