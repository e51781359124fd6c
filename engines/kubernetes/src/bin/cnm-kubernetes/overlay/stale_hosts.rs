//! Makes `overlay-agent` forget the hosts of deleted nodes, because Kubernetes gives their `podCIDR` to other nodes.

use std::time::Duration;

use agent_protocol::Request;
use agent_protocol::status::Status;
use cnm_kubernetes::overlay::nodes::is_stale;
use model::OVERLAY_AGENT_POD_SOCKET;
use pod_routes::Nodes;
use serde_json::{Value, json};
use system::log;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::objects::Objects;

/// The pause between two comparisons of hosts and nodes while a stale host is left, or may still appear.
const SHORT_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two comparisons while no host is stale. Each comparison makes the agent ping all hosts.
const LONG_PAUSE: Duration = Duration::from_secs(60);
/// How long a stale host may appear after a change: a new agent first asks its peers for the hosts that are down.
const SETTLING_TIME: Duration = Duration::from_secs(15);

/// Compares the agent's hosts with the nodes after each change, and regularly.
pub(crate) async fn forget_continually(mut objects: watch::Receiver<Objects>) {
    let mut settled = Instant::now() + SETTLING_TIME;
    loop {
        let nodes = objects.borrow_and_update().nodes.clone();
        let is_done = match nodes {
            Some(nodes) => forget(&nodes).await.unwrap_or(false),
            None => true,
        };

        let pause = if is_done && Instant::now() > settled { LONG_PAUSE } else { SHORT_PAUSE };
        match timeout(pause, objects.changed()).await {
            Ok(Ok(())) => settled = Instant::now() + SETTLING_TIME,
            Ok(Err(_)) => return,
            Err(_) => {}
        }
    }
}

/// Removes the stale hosts. Returns whether none is left: a host stays as long as its agent runs.
///
/// # Errors
/// If the agent does not run.
async fn forget(nodes: &Nodes) -> anyhow::Result<bool> {
    let status: Status = serde_json::from_value(ask(&Request::Status {}).await?)?;
    let mut is_done = true;
    for host in status.hosts.iter().filter(|host| is_stale(nodes, host)) {
        if !host.alive && ask(&Request::Remove { host: host.name.clone() }).await?.get("error").is_none() {
            log::info(format!("forgot {} at {}: its node is deleted", host.name, host.address.ip()));
        } else {
            is_done = false;
        }
    }
    Ok(is_done)
}

/// Sends a request to the agent. The agent closes the connection after five seconds at most.
async fn ask(request: &Request) -> anyhow::Result<Value> {
    let mut socket = UnixStream::connect(OVERLAY_AGENT_POD_SOCKET).await?;
    socket.write_all(format!("{}\n", json!(request)).as_bytes()).await?;

    let mut response = String::new();
    BufReader::new(socket).read_line(&mut response).await?;
    Ok(serde_json::from_str(&response)?)
}
