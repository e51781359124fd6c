//! Follows the objects of one kind in the Kubernetes API, and says when the node has fallen behind the API and when it
//! has caught up.
//!
//! kube's own `watcher` cannot say either. It replaces a silent connection without reporting that, and after a failure
//! it delivers nothing until an object changes.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::{BuildHasher, RandomState};
use std::mem::take;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::{Api, Client, Config, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The time after which the API server ends a watch request. That end is the only sign of life while no object changes,
/// so this time limits how long a dead connection goes unnoticed.
const WATCH_SECONDS: u32 = 20;
/// The duration of the watch request after a failure. The node has caught up when the API server has ended this
/// request. That the server has accepted it shows nothing, because an error or silence may follow.
const CATCH_UP_SECONDS: u32 = 1;
/// A watch request that ends sooner than this has failed.
const MIN_WATCH_TIME: Duration = Duration::from_millis(500);
/// How long a watch request may stay silent after it should have ended.
const END_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the API server may take to accept a watch request.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the API server may take to deliver one page of a list.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit for the requests that have no timeout of their own.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest pause after a failure. It is short, because new policies have no effect until the node has caught up.
const MAX_PAUSE_SECONDS: u32 = 4;
/// The status with which the API server refuses a `resourceVersion` that is too old.
const HTTP_GONE: u16 = 410;
const NO_RESPONSE: &str = "the API server does not answer";

/// Creates a client of the Kubernetes API that passes each failure on.
pub fn create_client(mut config: Config) -> anyhow::Result<Client> {
    // By default, kube repeats a request after the statuses 429, 503 and 504, with pauses that grow to minutes.
    config.default_retry = false;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    Client::try_from(config).context("cannot create the Kubernetes API client")
}

/// What [`watch`] delivers.
#[derive(Debug)]
pub enum ApiEvent<K> {
    /// A list of all objects begins. It replaces an earlier list that is incomplete.
    ListStarted,
    /// An object of the current list.
    Listed(K),
    /// The list is complete, so the node is up to date. An object that the list lacks was deleted.
    ListComplete,
    /// An object was added or changed.
    Changed(K),
    /// An object was deleted.
    Deleted(K),
    /// A request has failed, and will be repeated. The node is behind the API until `ListComplete` or `CaughtUp`.
    Failed(String),
    /// All changes since the last failure have been delivered.
    CaughtUp,
}

/// Lists all objects, and then reports each change. The stream never ends.
///
/// Without a `page_size`, the list is fetched by a single request.
pub fn watch<K>(api: Api<K>, page_size: Option<u32>) -> BoxStream<'static, ApiEvent<K>>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let watch = Watch {
        api,
        page_size,
        next_page: None,
        version: None,
        request: None,
        pending: VecDeque::new(),
        failures: 0,
        pause: None,
    };
    stream::unfold(watch, |mut watch| async move {
        let event = watch.next_event().await;
        Some((event, watch))
    })
    .boxed()
}

struct Watch<K> {
    api: Api<K>,
    page_size: Option<u32>,
    /// The token for the next page of an incomplete list.
    next_page: Option<String>,
    /// The `resourceVersion` up to which all changes have arrived. `None` until a list is complete.
    version: Option<String>,
    request: Option<WatchRequest<K>>,
    /// The events that have arrived, but are not delivered yet.
    pending: VecDeque<ApiEvent<K>>,
    /// The number of requests that have failed in a row.
    failures: u32,
    /// How long to wait before the next request.
    pause: Option<Duration>,
}

/// A watch request that the API server has accepted.
struct WatchRequest<K> {
    events: BoxStream<'static, kube::Result<WatchEvent<K>>>,
    sent_at: Instant,
    /// When the API server should end the request.
    ends_at: Instant,
}

impl<K> Watch<K>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    async fn next_event(&mut self) -> ApiEvent<K> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return event;
            }
            if let Some(pause) = self.pause.take() {
                sleep(pause).await;
            }

            let outcome = match self.version.clone() {
                Some(version) => self.read_change(version).await,
                None => self.read_page().await,
            };
            if let Err(error) = outcome {
                return self.record_failure(&error);
            }
        }
    }

    async fn read_page(&mut self) -> anyhow::Result<()> {
        let parameters =
            ListParams { limit: self.page_size, continue_token: self.next_page.clone(), ..ListParams::default() };
        let page = timeout(PAGE_TIMEOUT, self.api.list(&parameters)).await.ok().context(NO_RESPONSE)??;
        let version = page.metadata.resource_version.context("the API server's list has no resourceVersion")?;
        self.failures = 0;

        if self.next_page.is_none() {
            self.pending.push_back(ApiEvent::ListStarted);
        }
        self.pending.extend(page.items.into_iter().map(ApiEvent::Listed));
        self.next_page = page.metadata.continue_.filter(|token| !token.is_empty());
        if self.next_page.is_none() {
            self.pending.push_back(ApiEvent::ListComplete);
            self.version = Some(version);
        }
        Ok(())
    }

    /// Waits for the next change after `version`, or for the end of the watch request.
    async fn read_change(&mut self, version: String) -> anyhow::Result<()> {
        let mut request = match self.request.take() {
            Some(request) => request,
            None => self.start_request(version).await?,
        };

        // `END_TIMEOUT` is a second wait and not a later deadline, because this thread may have been busy at the
        // deadline.
        let on_time = timeout_at(request.ends_at, request.events.next()).await;
        let event = match on_time {
            Ok(event) => event,
            Err(_) => timeout(END_TIMEOUT, request.events.next()).await.ok().context(NO_RESPONSE)?,
        };
        let Some(event) = event else {
            ensure!(request.sent_at.elapsed() >= MIN_WATCH_TIME, "the API server ends the watch at once");
            if take(&mut self.failures) > 0 {
                self.pending.push_back(ApiEvent::CaughtUp);
            }
            return Ok(());
        };

        match event? {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                self.version = object.resource_version();
                self.pending.push_back(ApiEvent::Changed(object));
            }
            WatchEvent::Deleted(object) => {
                self.version = object.resource_version();
                self.pending.push_back(ApiEvent::Deleted(object));
            }
            WatchEvent::Bookmark(bookmark) => self.version = Some(bookmark.metadata.resource_version),
            WatchEvent::Error(status) => return Err(kube::Error::Api(status).into()),
        }
        if self.version.is_some() {
            self.request = Some(request);
        }
        Ok(())
    }

    async fn start_request(&mut self, version: String) -> anyhow::Result<WatchRequest<K>> {
        let seconds = if self.failures == 0 { WATCH_SECONDS } else { CATCH_UP_SECONDS };
        let parameters = WatchParams { timeout: Some(seconds), ..WatchParams::default() };
        let sent_at = Instant::now();
        let events =
            timeout(ACCEPT_TIMEOUT, self.api.watch(&parameters, &version)).await.ok().context(NO_RESPONSE)??;
        let ends_at = Instant::now() + Duration::from_secs(seconds.into());
        Ok(WatchRequest { events: events.boxed(), sent_at, ends_at })
    }

    fn record_failure(&mut self, error: &anyhow::Error) -> ApiEvent<K> {
        self.failures = self.failures.saturating_add(1);
        // Shorten the pause by a random amount, so that the nodes do not all return at the same moment.
        let random = RandomState::new().hash_one(()) % 500;
        self.pause = Some(Duration::from_millis(1000 - random) * self.failures.min(MAX_PAUSE_SECONDS));

        let Some(kube::Error::Api(status)) = error.downcast_ref::<kube::Error>() else {
            return ApiEvent::Failed(format!("{error:#}"));
        };
        if status.code == HTTP_GONE {
            self.version = None;
            self.next_page = None;
        }
        ApiEvent::Failed(format!("the API server answers with status {}: {}", status.code, status.message))
    }
}
