//! Monitors published ports with one long-lived connection and repeated new connections.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use crate::connectivity::Container;
use crate::connectivity::server::{connect, exchange};
use crate::{Namespace, UPLINK};

/// Pause between two messages.
const PAUSE: Duration = Duration::from_millis(100);
/// How long an answer may take: the kernel repeats lost packets after 0.2, 0.6, 1.4 and 3 seconds.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `act` while the published ports of some containers are used from another machine. Returns what failed: one line
/// for each connection.
pub fn watch_ports<'a, T>(
    from: &Namespace,
    containers: impl Iterator<Item = &'a Container>,
    act: impl FnOnce() -> T,
) -> (T, Vec<String>) {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let published = containers.filter_map(|container| Some((container, container.port?)));
        let watches: Vec<ScopedJoinHandle<'_, Vec<String>>> = published
            .map(|(container, port)| {
                let target = (UPLINK[0].parse::<IpAddr>().expect("an address"), port).into();
                let stop = &stop;
                scope.spawn(move || watch(from, target, container.name(), stop))
            })
            .collect();
        let result = act();
        stop.store(true, Ordering::Relaxed);
        (result, watches.into_iter().flat_map(|watch| watch.join().expect("a watch does not panic")).collect())
    })
}

#[expect(clippy::disallowed_methods, reason = "the pause between two messages")]
fn watch(from: &Namespace, target: SocketAddr, name: &str, stop: &AtomicBool) -> Vec<String> {
    let failure = |what: &str, why: &dyn std::fmt::Display| format!("{what} to the port of {name}: {why}");
    let mut kept = match connect(from, target, TIMEOUT) {
        Ok(kept) => kept,
        Err(error) => return vec![failure("the first connection", &error)],
    };
    let mut failures = Vec::new();
    let mut ask = |what: &str, answer: std::io::Result<String>| match answer {
        Ok(answer) if answer.starts_with(name) => {}
        Ok(answer) => failures.push(failure(what, &answer)),
        Err(error) => failures.push(failure(what, &error)),
    };
    while !stop.load(Ordering::Relaxed) {
        ask("the open connection", exchange(&mut kept));
        ask("a new connection", connect(from, target, TIMEOUT).and_then(|mut new| exchange(&mut new)));
        thread::sleep(PAUSE);
    }
    failures.dedup();
    failures
}
