//! Which replicas get new connections while they start, fail their checks, are paused or are drained.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::{Host, Namespace, Root, Sandbox, eventually};

use super::client::RESOLVER;
use super::host::ServiceHost;
use super::traffic::get;

/// A client of the service `api`.
pub(crate) struct Observer<'a> {
    pub(crate) client: Sandbox,
    /// A machine outside of the network, and the service's ingress port.
    ingress: Option<(&'a Namespace, SocketAddr)>,
}

impl Observer<'_> {
    pub(crate) fn new(host: &ServiceHost<'_>) -> Self {
        Self { client: host.run_client("client"), ingress: None }
    }

    /// Waits until the name, the virtual address and the ingress port lead to exactly these replicas.
    #[track_caller]
    pub(crate) fn assert_serving(&self, replicas: &[(&ServiceHost<'_>, &str)]) {
        let addresses = Vec::from_iter(replicas.iter().map(|(host, name)| host.address(name)));
        self.client.assert_resolves(RESOLVER, "api", &addresses);

        let names = Vec::from_iter(replicas.iter().map(|(_, name)| *name));
        assert_responses(&self.client, self.resolve_one("api.vip.internal"), 80, &names);
        if let Some((outside, port)) = self.ingress {
            assert_responses(outside, port.ip(), port.port(), &names);
        }
    }

    #[track_caller]
    fn resolve_one(&self, name: &str) -> IpAddr {
        let addresses = self.client.resolve(RESOLVER, name).expect("a response");
        assert_eq!(addresses.len(), 1, "{name}: {addresses:?}");
        addresses[0]
    }
}

#[track_caller]
fn assert_responses(client: &Namespace, address: IpAddr, port: u16, replicas: &[&str]) {
    let expected = BTreeSet::from_iter(replicas.iter().map(|name| (*name).to_owned()));
    eventually(&format!("{replicas:?} respond at {address}"), || {
        let names = (0..30).map(|_| get(client, (address, port).into())).collect::<Result<BTreeSet<_>, _>>()?;
        if names == expected { Ok(()) } else { Err(format!("{names:?}")) }
    });
}

/// Waits until `status`, the output of `cnm status`, has or lacks the warning that `engine` does not answer.
#[track_caller]
pub(crate) fn wait_for_warning(engine: &str, is_expected: bool, status: impl Fn() -> String) {
    let warning = format!("{engine}'s containers keep their last health");
    eventually(&format!("`cnm status` reports whether {engine} answers"), || match status() {
        status if status.contains("cnm-resolver") && status.contains(&warning) == is_expected => Ok(()),
        status => Err(status),
    });
}

/// Checks the ranks in an overlay with ingress, whose replicas are on two hosts.
pub(crate) fn assert_ranks_hold_on_two_hosts(root: &Root, start: fn(&Host) -> ServiceHost<'_>) {
    let cluster = Cluster::build(Plan::hosts(2).switched().root(root));
    let _configured = Agents::configure(&cluster);
    let hosts = [1, 2].map(|number| start(cluster.host(number)));
    hosts.iter().for_each(ServiceHost::start_daemons);
    hosts.iter().for_each(|host| host.create_overlay("-o ingress"));

    let port = SocketAddr::new(cluster.host(1).address(Family::V4, 0), 8080);
    let observer = Observer { ingress: Some((cluster.outside(), port)), ..Observer::new(&hosts[0]) };
    assert_ranks(&observer, &hosts[0], &hosts[1], "-p 8080:80");
}

/// Runs the replica `one` on the `first` host and `two` on the `second`, and takes `two` through all its states.
pub(crate) fn assert_ranks(observer: &Observer<'_>, first: &ServiceHost<'_>, second: &ServiceHost<'_>, options: &str) {
    let (one, two) = ((first, "one"), (second, "two"));
    let set_sick = |(host, name): (&ServiceHost<'_>, &str)| {
        host.set_flag(name, "sick");
        host.wait_for_health(name, "unhealthy");
    };
    let set_healthy = |(host, name): (&ServiceHost<'_>, &str)| {
        host.clear_flag(name, "sick");
        host.wait_for_health(name, "healthy");
    };
    let assert_only_one_serves = || {
        observer.client.assert_resolves(RESOLVER, "two", &[second.address("two")]);
        observer.client.assert_resolves(RESOLVER, "tasks.api", &[first.address("one"), second.address("two")]);
        observer.assert_serving(&[one]);
    };
    first.run_replica("one", options);
    first.wait_for_health("one", "healthy");

    // A starting replica gets nothing, although it listens.
    second.set_flag("two", "hold");
    second.run_replica("two", options);
    assert_responses(&observer.client, second.address("two"), 80, &["two"]);
    assert_only_one_serves();
    second.clear_flag("two", "hold");
    second.wait_for_health("two", "healthy");
    observer.assert_serving(&[one, two]);

    // The name stays if all replicas are sick.
    set_sick(two);
    assert_only_one_serves();
    set_sick(one);
    observer.assert_serving(&[one, two]);
    set_healthy(two);
    observer.assert_serving(&[two]);
    set_healthy(one);
    observer.assert_serving(&[one, two]);

    second.command("pause two");
    assert_only_one_serves();
    second.command("unpause two");
    second.wait_for_health("two", "healthy");
    observer.assert_serving(&[one, two]);

    // A drained replica is better than a sick one, and a passed check does not undo the drain.
    second.cnm("drain two");
    assert_only_one_serves();
    set_sick(one);
    observer.assert_serving(&[two]);
    set_sick(two);
    observer.assert_serving(&[one, two]);
    set_healthy(two);
    observer.assert_serving(&[two]);
    set_healthy(one);
    assert_only_one_serves();
    second.cnm("drain --undo two");
    observer.assert_serving(&[one, two]);
}

/// Checks what happens while the watcher is not running, and after its start. The replicas `one` and `two` are healthy.
pub(crate) fn assert_the_watcher_catches_up(observer: &Observer<'_>, host: &ServiceHost<'_>) {
    host.set_flag("two", "sick");
    host.wait_for_health("two", "unhealthy");
    observer.assert_serving(&[(host, "one")]);

    host.kill_watcher();
    host.clear_flag("two", "sick");
    host.wait_for_health("two", "healthy");
    host.set_flag("three", "hold");
    host.run_replica("three", "");
    observer.assert_serving(&[(host, "one"), (host, "three")]);
    let status = host.try_cnm(&[], "status").text();
    assert!(status.contains("stay not ready: two"), "{status}");

    host.start_watcher();
    observer.assert_serving(&[(host, "one"), (host, "two")]);
    host.clear_flag("three", "hold");
    host.wait_for_health("three", "healthy");
    observer.assert_serving(&[(host, "one"), (host, "two"), (host, "three")]);
}

/// Checks the names in a network that was created with `endpoint_mode=vip`.
pub(crate) fn assert_aliases_have_virtual_addresses(host: &ServiceHost<'_>) {
    let observer = Observer::new(host);
    host.run_replica("one", "");
    host.run_replica("two", "--hostname second");
    observer.client.assert_resolves(RESOLVER, "tasks.api", &[host.address("one"), host.address("two")]);
    for name in ["one", "two"] {
        assert_eq!(observer.resolve_one(name), host.address(name));
    }
    let id = host.command("inspect --format {{.Id}} two");
    assert_eq!(observer.resolve_one(&id[..12]), host.address("two"));

    let address = observer.resolve_one("api");
    assert_eq!(address, observer.resolve_one("api.vip.internal"));
    assert_responses(&observer.client, address, 80, &["one", "two"]);
}
