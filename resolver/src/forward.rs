//! Decides when each upstream server is asked, and which response counts.
//!
//! The servers are asked in their order. If one is silent, the next is asked, too, and the first may still respond. The
//! waiting times count from when a server became silent, so only the first queries wait for a dead one.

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

/// How long a server may need for a response. glibc and musl wait as long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server is silent until the next one is asked, too.
const NEXT_SERVER: Duration = Duration::from_secs(1);
/// How long a server is silent until NXDOMAIN of a later one counts: the first may be that of a VPN, and know more
/// names. Docker waits as long.
const PATIENCE: Duration = Duration::from_secs(4);
/// How long each query waits for a silent server before that. The server may have failed only for another name.
const MIN_PATIENCE: Duration = Duration::from_millis(100);

/// Sends a query to one server when it is first polled, and returns the response.
pub(crate) type Exchange = Pin<Box<dyn Future<Output = io::Result<Vec<u8>>>>>;

/// What earlier queries have shown about a server.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// When it got the first query after its last response.
    silent_since: Cell<Option<Instant>>,
    /// Whether a task waits for it to respond to a query that another server has answered.
    is_probed: Cell<bool>,
    /// Whether it has ever responded.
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
    /// The position of the server in its list.
    pub(crate) rank: usize,
    pub(crate) exchange: Exchange,
    pub(crate) health: Rc<Health>,
}

/// An attempt whose query was sent.
struct Pending {
    attempt: Attempt,
    sent: Instant,
    silent_since: Instant,
}

/// A response that counts only if no other server has a better one.
struct Fallback {
    response: Vec<u8>,
    /// Servers before this position may have a better one.
    rank: usize,
}

/// Asks the servers, and returns the best response. `None` if none has responded.
pub(crate) async fn forward(attempts: Vec<Attempt>) -> Option<Vec<u8>> {
    let mut pending = Vec::new();
    let response = ask(attempts, &mut pending).await;
    if response.is_some() {
        pending.into_iter().for_each(probe);
    }
    response
}

/// Asks the servers until a response counts. Leaves those that have not responded in `pending`.
async fn ask(attempts: Vec<Attempt>, pending: &mut Vec<Pending>) -> Option<Vec<u8>> {
    let mut unsent = attempts.into_iter().peekable();
    let mut nxdomain: Option<Fallback> = None;
    let mut failure: Option<Fallback> = None;
    loop {
        let asks_next = nxdomain.is_none() && unsent.peek().is_some();
        let deadline = if asks_next {
            pending.iter().map(|server| server.silent_since + NEXT_SERVER).max()
        } else if let Some(Fallback { rank, .. }) = nxdomain.as_ref().or(failure.as_ref()) {
            pending.iter().filter(|server| server.attempt.rank < *rank).map(Pending::end_of_patience).max()
        } else {
            pending.iter().map(|server| server.sent + TIMEOUT).max()
        };

        match next_result(pending, deadline).await {
            Some((rank, Ok(response))) => match Rcode::of(&response) {
                Rcode::NXDOMAIN if nxdomain.as_ref().is_some_and(|earlier| earlier.rank < rank) => {}
                Rcode::NXDOMAIN => nxdomain = Some(Fallback { response, rank }),
                rcode if rcode.is_failure() => failure = Some(Fallback { response, rank: usize::MAX }),
                _ => return Some(response),
            },
            // Nobody listens there, or there is no route.
            Some((_, Err(_))) => {}
            None if asks_next => pending.extend(unsent.next().map(Pending::new)),
            None => return nxdomain.or(failure).map(|fallback| fallback.response),
        }
    }
}

/// Waits until an exchange ends, and removes it. Returns its rank and its result, or `None` at the deadline. Without a
/// deadline, it does not wait.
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

/// Goes on waiting for a server in the background, to notice that it works. One such task for each server is enough.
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
        let sent = Instant::now();
        let silent_since = attempt.health.silent_since.get().unwrap_or(sent);
        attempt.health.silent_since.set(Some(silent_since));
        Self { attempt, sent, silent_since }
    }

    /// Until when a worse response of another server is held back.
    fn end_of_patience(&self) -> Instant {
        (self.silent_since + PATIENCE).max(self.sent + MIN_PATIENCE)
    }
}

#[cfg(test)]
mod tests;
