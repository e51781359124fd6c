//! Forwards a client's DNS query to the upstream servers: decides when to query each server, and which response the
//! client gets.
//!
//! The servers are queried in order. Once a server has been unresponsive for one second, the next server is queried in
//! parallel. A server is *unresponsive* for as long as its oldest unanswered query has been waiting, even if that query
//! was for another name. So if the first server has been down for a while, a new query goes to the first and the second
//! server at once.
//!
//! The client gets the first response that is neither NXDOMAIN nor an error such as SERVFAIL. NXDOMAIN and errors are
//! only fallbacks. The resolver holds them back for a few seconds at most, while it waits for a better response:
//!
//! - After NXDOMAIN, it waits for the servers that come earlier in the list, because they may know the name.
//! - After an error, it waits for all other servers.

pub(crate) mod pending;

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{Instant, timeout, timeout_at};

use crate::message::Rcode;

/// The timeout for an upstream server's response. glibc and musl have the same timeout.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// How long an upstream server may be unresponsive before the next server is queried, too.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);
/// How long the resolver waits for an unresponsive server when a later server in the list has already responded with
/// NXDOMAIN. The time counts from the unresponsive server's oldest unanswered query.
///
/// The wait is needed because the unresponsive server may know more names, for example if it belongs to a VPN. Docker
/// waits equally long.
const PREFERRED_SERVER_WAIT: Duration = Duration::from_secs(4);
/// The time that an upstream server always gets to answer a query, before the client gets a later server's NXDOMAIN.
///
/// This minimum matters once a server has been unresponsive for longer than [`PREFERRED_SERVER_WAIT`]. Such a server
/// may have ignored just one query, and may still answer queries for other names.
const MIN_PREFERRED_SERVER_WAIT: Duration = Duration::from_millis(100);

/// A future that sends a query to one upstream server when it is first polled, and returns the response.
pub(crate) type Exchange = Pin<Box<dyn Future<Output = io::Result<Vec<u8>>>>>;

/// Tracks whether an upstream server responds to queries.
///
/// A `Health` covers only the queries that are sent from one network namespace, either a container's or the host's.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The time of the first query after the server's last response. `None` if no query was sent after that response.
    silent_since: Cell<Option<Instant>>,
    /// Whether a background task waits for a late response from the server, see [`probe`].
    is_probed: Cell<bool>,
    /// Whether the server has ever responded to a query from the network namespace that this `Health` describes.
    ///
    /// A container may have no route to the server. So until the server has responded in the container's namespace, the
    /// resolver may repeat the container's queries from the host's namespace.
    pub(crate) is_reachable: Cell<bool>,
}

impl Health {
    fn record_response(&self) {
        self.silent_since.set(None);
        self.is_reachable.set(true);
    }
}

/// The exchange of one query with one server.
pub(crate) struct Attempt {
    /// The position of the server in the list of upstream servers. Lower is preferred.
    pub(crate) rank: usize,
    pub(crate) exchange: Exchange,
    pub(crate) health: Rc<Health>,
}

/// A query that was sent to an upstream server, and has no response yet.
struct Pending {
    attempt: Attempt,
    sent_at: Instant,
    /// The server's [`Health::silent_since`] when this query was sent: the time of its oldest unanswered query.
    silent_since: Instant,
}

/// An NXDOMAIN or error response, which the client gets only if no other server has a better response.
struct Fallback {
    response: Vec<u8>,
    /// Selects the servers that may still send a better response: all whose [`Attempt::rank`] is lower than this
    /// number. The resolver waits for them before it gives `response` to the client.
    ///
    /// - For NXDOMAIN, this is the responding server's rank, which selects the servers before it in the list.
    /// - For an error, this is `usize::MAX`, which selects all servers.
    rank: usize,
}

/// Queries the upstream servers, and returns the best response, or `None` if no server has responded.
pub(crate) async fn forward(attempts: Vec<Attempt>) -> Option<Vec<u8>> {
    let mut pending = Vec::new();
    let response = ask(attempts, &mut pending).await;
    if response.is_some() {
        pending.into_iter().for_each(probe);
    }
    response
}

/// Queries the upstream servers in order, and returns the first response that is neither NXDOMAIN nor a server failure.
/// If no such response arrives in time, returns an NXDOMAIN, or else a failure response.
///
/// The queries that are still unanswered at that point remain in `pending`.
async fn ask(attempts: Vec<Attempt>, pending: &mut Vec<Pending>) -> Option<Vec<u8>> {
    let mut unsent = attempts.into_iter().peekable();
    let mut nxdomain: Option<Fallback> = None;
    let mut failure: Option<Fallback> = None;
    loop {
        // Once a server has responded with NXDOMAIN, query no further servers. A response to a query that was already
        // sent can still replace the NXDOMAIN.
        let asks_next = nxdomain.is_none() && unsent.peek().is_some();
        let deadline = if asks_next {
            pending.iter().map(|server| server.silent_since + NEXT_SERVER_DELAY).max()
        } else if let Some(Fallback { rank, .. }) = nxdomain.as_ref().or(failure.as_ref()) {
            pending.iter().filter(|server| server.attempt.rank < *rank).map(Pending::fallback_deadline).max()
        } else {
            pending.iter().map(|server| server.sent_at + TIMEOUT).max()
        };

        match next_result(pending, deadline).await {
            Some((rank, Ok(response))) => match Rcode::of(&response) {
                Rcode::NXDOMAIN if nxdomain.as_ref().is_some_and(|earlier| earlier.rank < rank) => {}
                Rcode::NXDOMAIN => nxdomain = Some(Fallback { response, rank }),
                rcode if rcode.is_failure() => failure = Some(Fallback { response, rank: usize::MAX }),
                _ => return Some(response),
            },
            // The server's port is closed or unreachable.
            Some((_, Err(_))) => {}
            None if asks_next => pending.extend(unsent.next().map(Pending::new)),
            None => return nxdomain.or(failure).map(|fallback| fallback.response),
        }
    }
}

/// Waits until one of the `pending` queries finishes, and removes it. Returns the server's position in the upstream
/// list, and the query's result.
///
/// Returns `None` at the deadline, or at once if there is no deadline.
async fn next_result(pending: &mut Vec<Pending>, deadline: Option<Instant>) -> Option<(usize, io::Result<Vec<u8>>)> {
    let first_result = poll_fn(|context| {
        for (position, server) in pending.iter_mut().enumerate() {
            if let Poll::Ready(result) = server.attempt.exchange.as_mut().poll(context) {
                return Poll::Ready((position, result));
            }
        }
        Poll::Pending
    });
    let (position, result) = timeout_at(deadline?, first_result).await.ok()?;

    let server = pending.remove(position);
    if result.is_ok() {
        server.attempt.health.record_response();
    }
    Some((server.attempt.rank, result))
}

/// Keeps waiting for a slow server's response in the background, to notice that the server works again. Starts at most
/// one task per server.
fn probe(Pending { attempt: Attempt { exchange, health, .. }, .. }: Pending) {
    if health.is_probed.replace(true) {
        return;
    }
    spawn_local(async move {
        if matches!(timeout(TIMEOUT, exchange).await, Ok(Ok(_))) {
            health.record_response();
        }
        health.is_probed.set(false);
    });
}

impl Pending {
    fn new(attempt: Attempt) -> Self {
        let sent_at = Instant::now();
        let silent_since = attempt.health.silent_since.get().unwrap_or(sent_at);
        attempt.health.silent_since.set(Some(silent_since));
        Self { attempt, sent_at, silent_since }
    }

    /// Returns the time at which to stop waiting for this server, and to use another server's NXDOMAIN or error.
    fn fallback_deadline(&self) -> Instant {
        (self.silent_since + PREFERRED_SERVER_WAIT).max(self.sent_at + MIN_PREFERRED_SERVER_WAIT)
    }
}

#[cfg(test)]
mod tests;
