//! Removes deleted Kubernetes nodes from the list of hosts that `overlay-agent` (the agent) keeps.
//!
//! As long as the agent lists a host, that host's `podCIDR` stays reserved for it. But Kubernetes gives a deleted
//! node's `podCIDR` to another node, so the reservation must be freed.
//!
//! A *stale host* is a host that the agent still lists, although no Kubernetes node matches its name, address and
//! `podCIDR`.

use std::time::Duration;

use agent_protocol::Request;
use agent_protocol::status::Status;
use cnm_kubernetes::upgrade::nodes::is_stale;
use model::OVERLAY_AGENT_POD_SOCKET;
use pod_routes::Nodes;
use serde_json::{Value, json};
use system::log;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::objects::Objects;

/// The short pause between two searches for deleted nodes. It is used in two cases:
///
/// - A deleted node is still in the list.
/// - This process has started, or the nodes have changed, within the last `SETTLING_TIME`.
const SHORT_PAUSE: Duration = Duration::from_secs(1);
/// The normal pause between two searches for deleted nodes. It is long, because each search requests the agent's
/// status, and that makes the agent ping all hosts.
const LONG_PAUSE: Duration = Duration::from_secs(60);
/// How long the search for deleted nodes is repeated at short intervals. The period begins when this process starts,
/// and again whenever the nodes change.
///
/// One search could miss a deleted node, because `overlay-agent`'s list of hosts is incomplete just after the agent has
/// started. The agent learns of hosts that are down only later, from the other agents.
const SETTLING_TIME: Duration = Duration::from_secs(15);

/// Removes deleted Kubernetes nodes from `overlay-agent`'s list of hosts. Does so periodically, and whenever the nodes
/// change.
pub(crate) async fn forget_continually(mut objects: watch::Receiver<Objects>) {
    let mut settled_at = Instant::now() + SETTLING_TIME;
    loop {
        let nodes = objects.borrow_and_update().nodes.clone();
        let all_removed = match nodes {
            // An error means that the agent is not running, so try again soon.
            Some(nodes) => remove_stale_hosts(&nodes).await.unwrap_or(false),
            // The Kubernetes API has not delivered the list of nodes yet.
            None => true,
        };

        let pause = if all_removed && Instant::now() > settled_at { LONG_PAUSE } else { SHORT_PAUSE };
        match timeout(pause, objects.changed()).await {
            Ok(Ok(())) => settled_at = Instant::now() + SETTLING_TIME,
            // The channel is closed, because the watches of the API have ended.
            Ok(Err(_)) => return,
            Err(_) => {}
        }
    }
}

/// Asks the local `overlay-agent` to remove the hosts that match no Kubernetes node. Returns `true` if all were
/// removed. A host cannot be removed as long as the agent on that host still sends heartbeats.
///
/// # Errors
/// If the local agent is not running.
async fn remove_stale_hosts(nodes: &Nodes) -> anyhow::Result<bool> {
    let status: Status = serde_json::from_value(ask_agent(&Request::Status {}).await?)?;
    let mut all_removed = true;
    for host in status.hosts.iter().filter(|host| is_stale(nodes, host)) {
        if !host.alive && ask_agent(&Request::Remove { host: host.name.clone() }).await?.get("error").is_none() {
            log::info(format!(
                "removed host {} at {} from the overlay: its node is deleted",
                host.name,
                host.address.ip()
            ));
        } else {
            all_removed = false;
        }
    }
    Ok(all_removed)
}

/// Sends a request to the local `overlay-agent`, and returns its response. No timeout is needed here, because the agent
/// closes the connection after five seconds at most.
async fn ask_agent(request: &Request) -> anyhow::Result<Value> {
    let mut socket = UnixStream::connect(OVERLAY_AGENT_POD_SOCKET).await?;
    socket.write_all(format!("{}\n", json!(request)).as_bytes()).await?;

    let mut response = String::new();
    BufReader::new(socket).read_line(&mut response).await?;
    Ok(serde_json::from_str(&response)?)
}
