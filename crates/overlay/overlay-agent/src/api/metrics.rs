//! Serves the metrics of `overlay-agent` to Prometheus over HTTP. The values are computed from the agent's status for
//! each request.

use std::io;
use std::net::SocketAddr;

use agent_protocol::status::Status;
use agent_protocol::{Request, Response};
use anyhow::Context;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::api::socket::{ACCEPT_PAUSE, CONNECTION_TIMEOUT, Client};

const MAX_REQUEST_BYTES: u64 = 16 * 1024;

type Labels = Vec<(&'static str, String)>;

/// Starts a task that answers every HTTP request to `address` with the metrics. `client` fetches their values from the
/// agent's main loop.
///
/// # Errors
/// If the TCP port is in use.
pub async fn serve(address: SocketAddr, client: Client) -> anyhow::Result<()> {
    let listener =
        TcpListener::bind(address).await.with_context(|| format!("cannot open TCP port {address} for the metrics"))?;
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

async fn respond(mut stream: TcpStream, client: Client) -> io::Result<()> {
    let mut request = BufReader::new((&mut stream).take(MAX_REQUEST_BYTES));
    let mut line = String::new();
    // Read and discard the request, because every path gets the same response. An empty line ends the HTTP headers.
    while request.read_line(&mut line).await? > 0 && !line.trim_end().is_empty() {
        line.clear();
    }

    let Some(Response::Status(status)) = client.send(Request::Status {}).await else { return Ok(()) };
    let body = encode_metrics(&status).map_err(io::Error::other)?;
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    stream.write_all(system::monitoring::http::response(content_type, &body).as_bytes()).await
}

/// Writes the metrics in the OpenMetrics text format.
fn encode_metrics(status: &Status) -> Result<String, std::fmt::Error> {
    let mut registry = Registry::with_prefix("overlay_agent");
    let alive = Family::<Labels, Gauge>::default();
    let round_trip = Family::<Labels, Gauge<f64, std::sync::atomic::AtomicU64>>::default();
    for host in &status.hosts {
        let labels = vec![("host", host.name.clone())];
        alive.get_or_create(&labels).set(host.alive.into());
        if let Some(seconds) = host.round_trip_seconds {
            round_trip.get_or_create(&labels).set(seconds);
        }
    }

    let endpoints = Family::<Labels, Gauge>::default();
    for network in &status.networks {
        for endpoint in &network.endpoints {
            let labels = vec![("network", network.definition.name.clone()), ("host", endpoint.host.clone())];
            endpoints.get_or_create(&labels).inc();
        }
    }

    let refused = Family::<Labels, Counter>::default();
    for (reason, count) in &status.refused_datagrams {
        refused.get_or_create(&vec![("reason", reason.clone())]).inc_by(*count);
    }

    let problems = Gauge::<i64>::default();
    let sent = Counter::<u64>::default();
    let received = Counter::<u64>::default();
    problems.set(i64::try_from(status.problems.len()).unwrap_or(i64::MAX));
    sent.inc_by(status.sent_bytes);
    received.inc_by(status.received_bytes);

    registry.register("host_alive", "Whether this host receives heartbeats from the other host", alive);
    registry.register_with_unit("host_round_trip", "Round trip time of a ping", Unit::Seconds, round_trip);
    registry.register("endpoints", "Containers and gateways", endpoints);
    registry.register("problems", "Problems that cnm overlay shows", problems);
    registry.register_with_unit("sent", "Bytes sent to other agents", Unit::Bytes, sent);
    registry.register_with_unit("received", "Bytes received from other agents", Unit::Bytes, received);
    registry.register("refused_datagrams", "Datagrams that were refused", refused);

    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}
