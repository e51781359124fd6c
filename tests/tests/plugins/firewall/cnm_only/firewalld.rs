//! The backend firewalld. firewalld and a D-Bus daemon run in the test's namespaces.

use cnm_tests::{Conf, Host, OUTSIDE, Plugins, eventually};
use nix::sys::signal::Signal;

use super::{NEWEST, assert_no_rules};
use crate::firewall::{Network, addresses};

/// A host on which firewalld runs.
struct Firewalld {
    daemon: cnm_tests::Firewalld,
    host: Host,
}

impl Firewalld {
    fn start() -> Self {
        let host = Host::new();
        Self { daemon: cnm_tests::Firewalld::start(&host), host }
    }

    fn sources(&self, zone: &str) -> String {
        self.host.run(&format!("firewall-cmd --zone={zone} --list-sources")).trim().to_owned()
    }
}

#[test]
fn the_networks_subnets_are_in_the_trusted_zone_until_the_last_container_leaves() {
    for backend in ["", "firewalld"] {
        let firewalld = Firewalld::start();
        let host = &firewalld.host;
        let _outside = host.outside();
        let network = Network::new("web", 11).version(NEWEST).with("backend", backend);
        host.status(&network.firewall).succeeds_silently();
        let one = host.sandbox("one");
        let result = host.add(&network.bridge, &one).succeeds();
        one.assert_cannot_reach(OUTSIDE[0]);
        let attached = network.firewall.clone().prev_result(&result);
        host.add(&attached, &one).succeeds();
        OUTSIDE.iter().for_each(|to| one.assert_reaches(to));
        let of = addresses(&result);
        assert_eq!(firewalld.sources("trusted"), "10.11.0.0/24 fd00:11::/64");
        host.add(&attached, &one).succeeds();
        host.check(&attached, &one).succeeds_silently();
        host.run("firewall-cmd --quiet --zone=trusted --remove-source=10.11.0.0/24");
        host.check(&attached, &one).fails().assert_contains(&["10.11.0.0/24 is not in firewalld's zone trusted"]);
        host.call("REPAIR", &attached, &one).run().succeeds_silently();
        host.check(&attached, &one).succeeds_silently();
        network.del_without_prev_result(host, &one);
        assert_eq!(firewalld.sources("trusted"), "");
        assert_no_rules(host, &network, &of);
    }
}

/// `firewall-cmd --reload` deletes the sources that were added at runtime.
#[test]
fn repair_adds_the_addresses_again_after_a_reload() {
    for backend in ["", "firewalld"] {
        let firewalld = Firewalld::start();
        let host = &firewalld.host;
        let _outside = host.outside();
        let network = Network::new("web", 11).version(NEWEST).with("backend", backend);
        let one = host.sandbox("one");
        let result = host.add(&network.bridge, &one).succeeds();
        let attached = network.firewall.clone().prev_result(&result);
        host.add(&attached, &one).succeeds();
        OUTSIDE.iter().for_each(|to| one.assert_reaches(to));
        host.run("firewall-cmd --quiet --reload");
        cnm_tests::Firewalld::wait(host);
        one.assert_cannot_reach(OUTSIDE[0]);
        let bridge = network.bridge.clone().prev_result(&result);
        for conf in [&bridge, &attached] {
            host.call("REPAIR", conf, &one).run().succeeds_silently();
            host.check(conf, &one).succeeds_silently();
        }
        OUTSIDE.iter().for_each(|to| one.assert_reaches(to));
        host.del(&attached, &one).succeeds_silently();
        host.del(&bridge, &one).succeeds_silently();
        assert_no_rules(host, &network, &addresses(&result));
    }
}

#[test]
fn firewalld_zone_and_ingress_policy_work() {
    let firewalld = Firewalld::start();
    let host = &firewalld.host;
    let of = |name, number| {
        let network = Network::new(name, number).version(NEWEST).with("firewalldZone", "home");
        network.with("ingressPolicy", "same-bridge")
    };
    let (web, db) = (of("web", 11), of("db", 12));
    let (one, first) = web.attach(host, "one");
    let (two, second) = db.attach(host, "two");
    assert_eq!(firewalld.sources("home").split(' ').count(), 4);
    one.assert_cannot_reach(&addresses(&second)[0]);
    one.assert_reaches("10.11.0.1");
    // GC removes addresses without a valid attachment.
    one.delete();
    for conf in [&web.bridge, &web.firewall] {
        host.gc(conf).succeeds_silently();
    }
    assert_no_rules(host, &web, &addresses(&first));
    assert_eq!(firewalld.sources("home").split(' ').count(), 2);
    // A subnet stays in the zone that the administrator has chosen.
    host.run("firewall-cmd --zone=drop --add-source=10.13.0.0/24 --quiet");
    let other = Network::new("other", 13);
    let (three, _) = other.attach(host, "three");
    assert!(!firewalld.sources("trusted").contains("10.13."), "{}", firewalld.sources("trusted"));
    other.del_without_prev_result(host, &three);
    assert_eq!(firewalld.sources("drop"), "10.13.0.0/24");
    db.del_without_prev_result(host, &two);
    assert_eq!(firewalld.sources("home"), "");
}

/// The reference plugin writes no comments, so DEL needs the addresses in prevResult.
#[test]
fn del_removes_addresses_that_the_reference_plugin_has_added() {
    let firewalld = Firewalld::start();
    let host = &firewalld.host;
    let (network, one) = (Network::new("web", 11), host.sandbox("one"));
    let result = host.add(&network.bridge, &one).succeeds();
    let attached = network.firewall.clone().prev_result(&result);
    let reference = Plugins::reference();
    host.call("ADD", &attached, &one).with_plugins(&reference).run().succeeds();
    assert_eq!(firewalld.sources("trusted").split(' ').count(), 2);
    host.check(&attached, &one).succeeds_silently();
    host.del(&attached, &one).succeeds_silently();
    assert_eq!(firewalld.sources("trusted"), "");
    host.check(&attached, &one).fails().assert_contains(&["is missing"]);
    network.del_without_prev_result(host, &one);
}

/// firewalld is stopped by a signal, while the first ADD and the last DEL of a network call it.
#[test]
fn a_call_that_waits_for_firewalld_blocks_no_other_network() {
    let firewalld = Firewalld::start();
    let host = &firewalld.host;
    let (web, one) = (Network::new("web", 11), host.sandbox("one"));
    let attached = web.firewall.clone().prev_result(&host.add(&web.bridge, &one).succeeds());
    let (other, two) = (Conf::bridge("db").subnet("10.12.0.0/24").with_nat(), host.sandbox("two"));
    host.add(&other, &two).succeeds();

    let calls = [("ADD", &attached, "10.11.0.0/24 fd00:11::/64"), ("DEL", &web.bridge, "")];
    for (command, conf, sources) in calls {
        firewalld.daemon.signal(Signal::SIGSTOP);
        let waiting = host.call(command, conf, &one).start();
        eventually("the plugin calls firewalld", || {
            let is_calling =
                host.processes().iter().any(|(_, line)| line.contains("busctl") && line.contains("Source"));
            is_calling.then_some(()).ok_or_else(String::new)
        });

        // DEL of the last endpoint takes the host lock exclusively.
        host.del(&other, &two).succeeds_silently();
        host.add(&other, &two).succeeds();
        assert!(waiting.process().is_running(), "the other network has waited for {command}");

        firewalld.daemon.signal(Signal::SIGCONT);
        assert!(waiting.finish().status.success(), "{command}");
        assert_eq!(firewalld.sources("trusted"), sources);
    }
}
