//! Sends requests through nine events in the life of a service on two hosts, and counts the lost ones.

use std::time::Instant;

use cnm_tests::cluster::{Agents, Cluster, Plan};
use cnm_tests::{Host, Root};

use super::client::RESOLVER;
use super::host::{Engine, ServiceHost};
use super::traffic::{CLIENTS, Request, Traffic};

/// The only event that may lose requests.
const CRASH: &str = "crash of a host";
/// The requests of three seconds.
const MAX_LOST_IN_CRASH: usize = 30;

/// Runs the events. The clients are on the first host, and the second host crashes.
pub(crate) fn assert_only_a_crash_loses_requests(root: &Root, start: fn(&Host) -> ServiceHost<'_>) {
    let cluster = Cluster::build(Plan::hosts(2).switched().root(root));
    let _configured = Agents::configure(&cluster);
    let hosts = [1, 2].map(|number| start(cluster.host(number)));
    hosts.iter().for_each(ServiceHost::start_daemons);
    hosts.iter().for_each(|host| host.create_overlay(""));
    let [first, second] = &hosts;
    let client = first.run_client("client");
    add(first, "one");
    add(second, "two");
    client.assert_resolves(RESOLVER, "api", &[first.address("one"), second.address("two")]);

    let mut events = Vec::new();
    let requests = Traffic::record(&client, |traffic| {
        let mut run = |event, change: &dyn Fn()| {
            let start = Instant::now();
            events.push((event, start));
            // A request counts for the event in which it was sent, so the next event must not hit it.
            traffic.wait_for_requests_before(start);
            change();
        };
        run("restart", &|| {
            for (host, replica) in [(first, "one"), (second, "two")] {
                drain_for_podman(host, replica);
                host.command(&format!("restart {replica}"));
                host.wait_for_health(replica, "healthy");
                traffic.wait_for(&["one", "two"]);
            }
        });
        run("recreation", &|| {
            remove(second, "two");
            add(second, "two");
            traffic.wait_for(&["one", "two"]);
        });
        run("scale up", &|| {
            add(second, "three");
            traffic.wait_for(&["one", "two", "three"]);
        });
        run("scale down", &|| {
            remove(second, "three");
            traffic.wait_for(&["one", "two"]);
        });
        run("sickness", &|| {
            second.set_flag("two", "sick");
            second.wait_for_health("two", "unhealthy");
            traffic.wait_for(&["one"]);
            second.clear_flag("two", "sick");
            second.wait_for_health("two", "healthy");
            traffic.wait_for(&["one", "two"]);
        });
        run("rolling update", &|| {
            for (host, old, new) in [(first, "one", "new-one"), (second, "two", "new-two")] {
                add(host, new);
                remove(host, old);
            }
            traffic.wait_for(&["new-one", "new-two"]);
        });
        run("move", &|| {
            // The service has only one replica, which moves from the second host to the first.
            remove(first, "new-one");
            add(first, "moved");
            // On a busy host, the engine can report a replica as healthy before cnm has published its names.
            traffic.wait_for(&["moved", "new-two"]);
            remove(second, "new-two");
            traffic.wait_for(&["moved"]);
            add(second, "last");
            traffic.wait_for(&["moved", "last"]);
        });
        run(CRASH, &|| {
            // Unplug first, so that the first host gets no reset and no last message.
            cluster.unplug(2, 0);
            second.lose_power();
            traffic.wait_for(&["moved"]);
        });
        run("reboot", &|| {
            cluster.plug(2, 0);
            second.boot();
            second.command("start last");
            second.wait_for_health("last", "healthy");
            traffic.wait_for(&["moved", "last"]);
        });
    });
    assert_losses(&events, &requests);
}

fn add(host: &ServiceHost<'_>, replica: &str) {
    host.run_replica(replica, "");
    host.wait_for_health(replica, "healthy");
}

fn remove(host: &ServiceHost<'_>, replica: &str) {
    drain_for_podman(host, replica);
    host.command(&format!("stop {replica}"));
    host.command(&format!("rm {replica}"));
}

/// Drains a replica of podman, which reports a stop only after the container has exited.
fn drain_for_podman(host: &ServiceHost<'_>, replica: &str) {
    if let Engine::Podman(_) = host.engine {
        host.cnm(&format!("drain {replica}"));
    }
}

/// Prints the lost requests of each event and client, and checks them. `events` has the time at which each one began.
#[expect(clippy::print_stdout, reason = "the report")]
fn assert_losses(events: &[(&str, Instant)], requests: &[Request]) {
    let mut unexpected = Vec::new();
    println!("{:16}{}", "lost requests", CLIENTS.map(|client| format!("{:>22}", format!("{client:?}"))).concat());
    for (event, start) in events {
        let is_in_event = |request: &&Request| {
            let current = events.iter().rfind(|(_, start)| *start <= request.sent_at).unwrap_or(&events[0]);
            current.0 == *event
        };
        let allowed = if *event == CRASH { MAX_LOST_IN_CRASH } else { 0 };
        let cells = CLIENTS.map(|client| {
            let sent = Vec::from_iter(requests.iter().filter(is_in_event).filter(|request| request.client == client));
            let lost = Vec::from_iter(sent.iter().filter(|request| request.outcome.is_err()));
            let age = |request: &Request| request.sent_at.saturating_duration_since(*start);
            if lost.len() > allowed {
                unexpected
                    .extend(lost.iter().map(|one| format!("{event}, {client:?}, {:.2?}: {:?}", age(one), one.outcome)));
            }
            let until = lost.iter().map(|request| age(request)).max().map(|age| format!(" until {age:.1?}"));
            format!("{:>22}", format!("{}/{}{}", lost.len(), sent.len(), until.unwrap_or_default()))
        });
        println!("{event:16}{}", cells.concat());
    }
    assert!(unexpected.is_empty(), "lost requests:\n{}", unexpected.join("\n"));
}
