//! The Unix socket on which the agent answers other programs ([`agent_protocol`]).
//!
//! A connection carries one request and one response, each a line of JSON. Each connection has its own task, which
//! passes the request through a [`Client`] to the [`Server`]. The agent's main loop takes the requests from there.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use agent_protocol::{Request, Response};
use anyhow::{Context, bail};
use model::LockMode;
use system::lock::try_lock_file;
use system::log;
use system::socket::{Replace, listen};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::problem::Problem;

/// The timeout of a client's connection, from accept to response.
pub(crate) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest request has the edits of a long allow-list.
const MAX_REQUEST_BYTES: u64 = 16 << 20;
/// Pause after a connection could not be accepted. The reason is usually that too many files are open.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A request that waits for its response.
#[derive(Debug)]
pub struct PendingRequest {
    /// The client's request.
    pub request: Request,
    response: oneshot::Sender<Response>,
}

impl PendingRequest {
    /// Sends the response.
    pub fn respond(self, response: Response) {
        // Ignore errors: sending fails only if the client has stopped waiting for the response.
        let _ = self.response.send(response);
    }

    /// Sends the response after a delay, without waiting in the caller's task.
    pub(crate) fn respond_after(self, delay: Duration, response: Response) {
        tokio::spawn(async move {
            sleep(delay).await;
            self.respond(response);
        });
    }
}

/// Receives the requests of other programs.
#[derive(Debug)]
pub struct Server {
    requests: mpsc::Receiver<PendingRequest>,
    client: Client,
    /// Locked while this process lives, because two agents on one host would overwrite each other's kernel entries.
    _lock: File,
}

/// Sends requests to the [`Server`] from other tasks of this process.
#[derive(Debug, Clone)]
pub struct Client(mpsc::Sender<PendingRequest>);

impl Client {
    /// Sends a request, and waits for its response. Returns `None` if the agent ends.
    pub async fn send(&self, request: Request) -> Option<Response> {
        let (response, received) = oneshot::channel();
        self.0.send(PendingRequest { request, response }).await.ok()?;
        received.await.ok()
    }
}

impl Server {
    /// Creates the socket, replacing the stale socket file of a killed agent.
    ///
    /// # Errors
    /// If another agent runs on this host, or the socket cannot be created.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let lock = lock(&path.with_extension("lock"))?;
        let listener = bind(path).with_context(|| format!("cannot create the socket {}", path.display()))?;

        let (sender, requests) = mpsc::channel(1);
        let client = Client(sender);
        tokio::spawn(accept_connections(listener, client.clone()));
        Ok(Self { requests, client, _lock: lock })
    }

    /// Returns a client for another task of this process.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Waits for the next request. Cancel safe.
    pub async fn next(&mut self) -> PendingRequest {
        self.requests.recv().await.expect("`client` keeps the channel open")
    }
}

/// Locks the file `path`. Dropping the result releases the lock.
fn lock(path: &Path) -> anyhow::Result<File> {
    let file = File::create(path).with_context(|| format!("create {}", path.display()))?;
    if !try_lock_file(&file, LockMode::Exclusive).with_context(|| format!("lock {}", path.display()))? {
        bail!("overlay-agent is already running on this host; stop it first: systemctl stop overlay-agent");
    }
    Ok(file)
}

/// Creates the socket. Only root can connect to it.
fn bind(path: &Path) -> io::Result<UnixListener> {
    let listener = listen(path, Replace::Always)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn accept_connections(listener: UnixListener, client: Client) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(timeout(CONNECTION_TIMEOUT, serve(stream, client.clone())))),
            Err(error) => {
                log::warn(format!("cannot accept a connection on the agent's Unix socket: {error}"));
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Reads one request from a connection, passes it to the agent's main loop, and writes the response.
async fn serve(mut stream: UnixStream, client: Client) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new((&mut stream).take(MAX_REQUEST_BYTES)).read_line(&mut line).await?;

    let response = match serde_json::from_str(&line) {
        Ok(request) => client.send(request).await,
        Err(error) => {
            let msg = format!("overlay-agent does not understand the request: {error}");
            let error = Problem::error(msg, "install the same version of overlay-agent, the plugins and cnm");
            Some(Response::refused(error))
        }
    };
    if let Some(response) = response {
        stream.write_all(format!("{}\n", serde_json::to_string(&response)?).as_bytes()).await?;
    }
    Ok(())
}
