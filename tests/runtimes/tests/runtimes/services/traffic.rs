//! Clients that send ten HTTP requests a second to the service `api`.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cnm_tests::{Namespace, Sandbox, eventually};

use super::client::{ClientPrograms, NGINX_PORT, RESOLVER};

const INTERVAL: Duration = Duration::from_millis(100);
/// The most requests of one client, which last for ten minutes.
const MAX_REQUESTS: u32 = 6000;
/// How long a client waits for a connection, and for a response. The kernel repeats a SYN after a second.
const TIMEOUT: Duration = Duration::from_millis(2500);
/// How many requests in a row show which replicas a client uses. They miss one of three replicas once in 60,000 times,
/// and the test then waits for more.
const WINDOW: usize = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    /// Resolves `api` for each request. Like curl, it tries the next address if a connection is refused.
    Name,
    /// Resolves `api.vip.internal` once.
    VirtualAddress,
    /// Asks an nginx whose `upstream` names `api.vip.internal`.
    Nginx,
}

pub(super) const CLIENTS: [Client; 3] = [Client::Name, Client::VirtualAddress, Client::Nginx];

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) client: Client,
    pub(super) sent_at: Instant,
    /// The replica that has responded, or why none has.
    pub(super) outcome: Result<String, String>,
}

#[derive(Default)]
pub(super) struct Traffic {
    ended: Mutex<Vec<Request>>,
    /// When each request was sent, including the open ones.
    send_times: Mutex<Vec<Instant>>,
}

impl Traffic {
    /// Sends requests from `container` while `work` runs, and returns them all.
    pub(super) fn record(container: &Sandbox, work: impl FnOnce(&Self)) -> Vec<Request> {
        let virtual_address = container.resolve(RESOLVER, "api.vip.internal").expect("a response")[0];
        let programs = ClientPrograms::new(container);
        let _nginx = programs.start_nginx("api.vip.internal");
        eventually("nginx responds", || send(container, Client::Nginx, virtual_address));

        let traffic = Self::default();
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let (traffic, is_done) = (&traffic, &is_done);
            scope.spawn(move || {
                let start = Instant::now();
                for number in (1..=MAX_REQUESTS).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    // Give each request a thread, so that one that hangs does not delay the next.
                    for client in CLIENTS {
                        scope.spawn(move || traffic.add(container, client, virtual_address));
                    }
                    #[expect(clippy::disallowed_methods, reason = "the pause between two requests")]
                    thread::sleep((start + INTERVAL * number).saturating_duration_since(Instant::now()));
                }
            });
            let outcome = catch_unwind(AssertUnwindSafe(|| work(traffic)));
            is_done.store(true, Ordering::Relaxed);
            outcome.unwrap_or_else(|panic| resume_unwind(panic));
        });
        traffic.ended.into_inner().expect("no request has panicked")
    }

    fn add(&self, container: &Sandbox, client: Client, virtual_address: IpAddr) {
        let mut send_times = self.send_times.lock().expect("no request has panicked");
        let sent_at = Instant::now();
        send_times.push(sent_at);
        drop(send_times);

        let outcome = send(container, client, virtual_address);
        self.ended.lock().expect("no request has panicked").push(Request { client, sent_at, outcome });
    }

    /// Waits until all requests that were sent before `time` have ended.
    #[track_caller]
    pub(super) fn wait_for_requests_before(&self, time: Instant) {
        let sent = self.send_times.lock().expect("no request has panicked").iter().filter(|at| **at < time).count();
        eventually("the open requests end", || {
            let requests = self.ended.lock().expect("no request has panicked");
            let ended = requests.iter().filter(|request| request.sent_at < time).count();
            if ended == sent { Ok(()) } else { Err(format!("{ended} of {sent}")) }
        });
    }

    /// Waits until exactly these replicas serve each client.
    #[track_caller]
    pub(super) fn wait_for(&self, replicas: &[&str]) {
        let start = Instant::now();
        let expected = BTreeSet::from_iter(replicas.iter().map(|name| Ok((*name).to_owned())));
        for client in CLIENTS {
            eventually(&format!("{replicas:?} serve the client {client:?}"), || {
                let requests = self.ended.lock().expect("no request has panicked");
                let recent = requests.iter().rev().filter(|one| one.client == client && one.sent_at > start);
                let outcomes = Vec::from_iter(recent.take(WINDOW).map(|request| request.outcome.clone()));
                let is_complete = outcomes.len() == WINDOW;
                let outcomes = BTreeSet::from_iter(outcomes);
                if is_complete && outcomes == expected { Ok(()) } else { Err(format!("{outcomes:?}")) }
            });
        }
    }
}

fn send(container: &Namespace, client: Client, virtual_address: IpAddr) -> Result<String, String> {
    match client {
        Client::VirtualAddress => get(container, (virtual_address, 80).into()),
        Client::Nginx => get(container, (Ipv4Addr::LOCALHOST, NGINX_PORT).into()),
        Client::Name => {
            let mut outcome = Err("the name has no address".to_owned());
            // The response lists the nearest replica first. Use the others, too.
            let mut addresses = container.resolve_in_order(RESOLVER, "api")?;
            let order = RandomState::new();
            addresses.sort_by_key(|address| order.hash_one(address));
            for address in addresses {
                outcome = get(container, (address, 80).into());
                if !outcome.as_ref().is_err_and(|error| error.contains("refused")) {
                    break;
                }
            }
            outcome
        }
    }
}

/// Sends an HTTP request, and returns the body of the response.
pub(super) fn get(client: &Namespace, server: SocketAddr) -> Result<String, String> {
    let mut response = String::new();
    let exchanged = client.enter(|| {
        let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut response)
    });
    exchanged.map_err(|error| format!("{server}: {error}"))?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => Ok(body.to_owned()),
        _ => Err(format!("{server}: {:?}", response.lines().next())),
    }
}
