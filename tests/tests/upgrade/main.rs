//! Containers that an earlier cnm release or the reference plugins have connected. cnm's plugins take them over without
//! interrupting their connections.
//!
//! This file has the fixture: an upgrade of a host with containers in all kinds of networks.

mod daemons;
mod reference;
mod released;

use cnm_tests::connectivity::{Answers, Container, NamedServer, connect, for_each, outside_with_routes, watch_ports};
use cnm_tests::{Chain, Host, Outcome, Plugins, Sandbox, Snapshot};
use serde_json::{Value, json};

/// A host on which containers are connected with old plugins, and then with the plugins under test.
struct Upgrade<'a> {
    host: &'a Host,
    outside: &'a Sandbox,
    networks: &'a [Chain],
    /// What does not work.
    problems: Vec<String>,
}

impl Upgrade<'_> {
    fn report(&mut self, when: &str, outcomes: impl IntoIterator<Item = Outcome>) {
        let lines =
            outcomes.into_iter().map(|one| format!("{when}: {}: {}{}", one.title, one.stdout.trim(), one.stderr));
        self.problems.extend(lines);
    }

    fn connect(&mut self, letter: char, plugins: &Plugins) -> Vec<Container> {
        let (containers, failures) = connect(self.host, self.networks, letter, plugins);
        self.report("ADD", failures);
        containers
    }

    fn check(&mut self, when: &str, containers: &[Container]) {
        let failures: Vec<Outcome> = containers.iter().filter_map(|one| one.check(self.host).err()).collect();
        self.report(when, failures);
    }

    fn compare(&mut self, when: &str, before: &Answers, x: &[Container], y: &[Container]) {
        let now = Answers::ask(self.host, self.outside, x, y);
        self.problems.extend(now.differences(before).into_iter().map(|line| format!("{when}: {line}")));
    }

    fn collect_garbage(&mut self, valid: &[&[Container]]) {
        for chain in self.networks {
            let valid = valid.iter().copied().flatten().filter(|one| one.network() == chain.name());
            let valid: Value = valid.map(|one| json!({ "containerID": one.name(), "ifname": "eth0" })).collect();
            self.report("GC", chain.version("1.1.0").gc(self.host, &valid).err());
        }
    }

    /// Calls the plugins under test on a host where the old ones have connected the containers `a`, `b` and `lost`. The
    /// sandboxes of `lost` are deleted without DEL, and GC removes what is left of them. Returns the new containers.
    fn go_on(&mut self, before: &Answers, a: &[Container], b: &[Container], lost: Vec<Container>) -> Vec<Container> {
        // Without the index of host-local, a cache that the reference plugin does not have.
        let host = self.host;
        let state = || host.snapshot().without(&["file /var/lib/cni/networks/."]);
        let before_check = state();
        self.check("CHECK after the upgrade", a);
        let changes = before_check.compare(&state());
        self.problems.extend(changes.err().map(|error| format!("CHECK changes {error}")));
        let plugins = self.host.plugins().clone();
        let (first, failures) = connect(self.host, &self.networks[..1], 'd', &plugins);
        self.report("the first new ADD", failures);
        self.check("CHECK after an ADD in another network", a);
        let mut new = self.connect('c', &plugins);
        self.compare("old containers", before, a, b);
        self.compare("X is new", before, &new, b);
        self.compare("Y is new", before, a, &new);
        self.check("CHECK beside new containers", a);
        lost.into_iter().for_each(Container::delete);
        new.extend(first);
        self.collect_garbage(&[a, b, &new]);
        self.compare("after GC", before, a, b);
        new
    }
}

/// Connects containers with the old plugins, replaces these by the plugins under test, and disconnects all containers.
/// Returns what does not work, and the state of the host afterwards.
fn upgrade(old: &Plugins, networks: &[Chain]) -> (Vec<String>, Snapshot) {
    let host = Host::new();
    let (outside, server): (Sandbox, NamedServer) = outside_with_routes(&host);
    let mut this = Upgrade { host: &host, outside: &outside, networks, problems: Vec::new() };
    let (a, b, lost) = (this.connect('a', old), this.connect('b', old), this.connect('l', old));
    let before = Answers::ask(&host, &outside, &a, &b);
    let published = a.iter().filter(|one| before.is_published(one.network()));
    let (new, failures) = watch_ports(&outside, published, || this.go_on(&before, &a, &b, lost));
    this.problems.extend(failures);
    this.report("DEL", for_each(a, |one| one.disconnect(&host)));
    this.report("DEL without the sandbox", for_each(b, |one| one.disconnect_later(&host)));
    this.report("DEL of a new container", for_each(new, |one| one.disconnect(&host)));
    this.collect_garbage(&[]);
    drop(server);
    (this.problems, what_is_left(&host))
}

/// Returns the state of a host after the plugins under test have connected and disconnected containers.
fn without_upgrade(networks: &[Chain]) -> Snapshot {
    let host = Host::new();
    let (outside, server) = outside_with_routes(&host);
    let mut this = Upgrade { host: &host, outside: &outside, networks, problems: Vec::new() };
    let containers = this.connect('a', host.plugins());
    this.report("DEL", for_each(containers, |one| one.disconnect(&host)));
    this.collect_garbage(&[]);
    assert!(this.problems.is_empty(), "{}", this.problems.join("\n"));
    drop(server);
    what_is_left(&host)
}

fn what_is_left(host: &Host) -> Snapshot {
    // A comment in iptables has two encodings in the kernel. The first network decides which the shared jumps get.
    let rewrite = "iptables-save | iptables-restore && ip6tables-save | ip6tables-restore";
    let _ = host.start("sh", &["-c", rewrite]).finish().expect_success();
    // Ignore the uplink's two ends, whose MAC addresses are random.
    host.snapshot().without(&["host link eth0", "outside link eth0"])
}

/// Checks that an upgrade changes nothing for containers, except what `corrected` names, and leaves nothing on the host
/// that the plugins under test do not leave, too.
#[track_caller]
fn assert_upgrade(old: &Plugins, networks: &[Chain], corrected: &[&str]) {
    let (mut problems, left) = upgrade(old, networks);
    for text in corrected {
        let count = problems.len();
        problems.retain(|problem| !problem.contains(text));
        assert_ne!(problems.len(), count, "nothing differs any more: {text}");
    }
    let expected = without_upgrade(networks);
    // Ignore what cnm does only if it enables forwarding itself. Here, the old plugins have enabled it.
    let with_forwarding = [
        "host sysctl net/ipv6/conf/eth0/accept_ra",
        "host sysctl net/ipv6/conf/lo/accept_ra",
        "file /run/cnm-forwarding/",
    ];
    // 0.9.0 also names the layouts of its predecessors. These empty chains stay until the next boot.
    let old_layouts = ["inet", "bridge"].map(|family| format!("host firewall {family} cnm chain layout-"));
    let old_layouts = old_layouts.each_ref().map(String::as_str);
    let [expected, left] = [expected, left].map(|one| one.without(&with_forwarding).without(&old_layouts));
    problems.extend(expected.compare(&left).err().map(|error| format!("left after the upgrade: {error}")));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
