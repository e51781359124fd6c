//! Containers find each other by name on all hosts.

use std::net::IpAddr;
use std::time::Duration;

use cnm_tests::cluster::Agents;
use cnm_tests::{Conf, Plugins, Sandbox, eventually};
use serde_json::json;

use super::{Container, Fabric};

/// The hosts of a test, on which containers are connected with the plugin `dnsname`.
pub(super) struct Hosts {
    pub(super) fabric: Fabric<Agents>,
    dns: Conf,
}

impl Hosts {
    pub(super) fn new() -> Self {
        let dns = Conf::new("dnsname", "overlay").with("domainName", "dns.podman");
        Self { fabric: Fabric::with_hosts(3), dns }
    }

    /// Connects a container with this name and alias.
    #[track_caller]
    pub(super) fn attach(&self, host: usize, name: &str, alias: &str) -> Container {
        self.attach_with(self.fabric.host(host).plugins(), host, name, alias)
    }

    /// Connects a container with the `dnsname` of `plugins`, which starts their resolver.
    #[track_caller]
    pub(super) fn attach_with(&self, plugins: &Plugins, host: usize, name: &str, alias: &str) -> Container {
        let container = self.fabric.attach(host, name);
        let conf = self.dns.clone().prev_result(&container.result);
        let conf = conf.with("runtimeConfig", json!({ "aliases": { "overlay": [alias] } }));
        let args = format!("IgnoreUnknown=1;K8S_POD_NAME={name}");
        self.fabric
            .host(host)
            .call("ADD", &conf, &container.sandbox)
            .with_plugins(plugins)
            .args(&args)
            .run()
            .succeeds();
        container
    }

    #[track_caller]
    pub(super) fn detach(&self, host: usize, container: Container) {
        self.fabric.host(host).del(&self.dns, &container.sandbox).succeeds_silently();
        self.fabric.delete(host, container);
    }

    /// Checks that a container resolves a name by the server of its host.
    #[track_caller]
    pub(super) fn assert_resolves(&self, host: usize, from: &Sandbox, name: &str, expected: &[IpAddr]) {
        from.assert_resolves(self.fabric.gateway(host), name, expected);
    }
}

mod smoke {
    use super::*;

    #[test]
    fn a_container_is_found_by_name_and_alias_until_it_is_deleted() {
        let hosts = Hosts::new();
        let (one, two) = (hosts.attach(1, "one", "web"), hosts.attach(2, "two", "db"));
        for name in ["two", "two.dns.podman", "db"] {
            hosts.assert_resolves(1, &one.sandbox, name, &[two.ip]);
        }
        hosts.assert_resolves(2, &two.sandbox, "web", &[one.ip]);
        // The first container on a host finds the others at once.
        let three = hosts.attach(3, "three", "db");
        hosts.assert_resolves(3, &three.sandbox, "one", &[one.ip]);
        hosts.assert_resolves(1, &one.sandbox, "db", &[two.ip, three.ip]);
        hosts.detach(2, two);
        hosts.assert_resolves(1, &one.sandbox, "two.dns.podman", &[]);
        hosts.assert_resolves(1, &one.sandbox, "db", &[three.ip]);
        hosts.detach(1, one);
        hosts.detach(3, three);
        eventually("the names on other hosts are removed with the network", || {
            let left = hosts.fabric.host(1).list_directory("/run/cnm-dns/hosts");
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        });
    }
}

#[test]
fn the_names_of_a_dead_host_are_removed() {
    let hosts = Hosts::new();
    let (one, two) = (hosts.attach(1, "one", "web"), hosts.attach(2, "two", "db"));
    hosts.assert_resolves(1, &one.sandbox, "two", &[two.ip]);
    hosts.fabric.cluster.partition(&[2], &[1, 3]);
    hosts.assert_resolves(1, &one.sandbox, "two.dns.podman", &[]);
    hosts.fabric.cluster.heal();
    hosts.assert_resolves(1, &one.sandbox, "two", &[two.ip]);
    hosts.detach(1, one);
    hosts.detach(2, two);
}

#[test]
fn names_stay_while_an_agent_is_killed_and_started_again() {
    let mut hosts = Hosts::new();
    let (one, two) = (hosts.attach(1, "one", "web"), hosts.attach(2, "two", "db"));
    hosts.assert_resolves(1, &one.sandbox, "two", &[two.ip]);
    hosts.fabric.plane.kill(hosts.fabric.cluster.host(1));
    // The file of the network is deleted with its only container, and created again.
    hosts.detach(1, one);
    let new = hosts.attach(1, "new", "web");
    hosts.assert_resolves(1, &new.sandbox, "two", &[two.ip]);
    hosts.fabric.plane.restart(hosts.fabric.cluster.host(1));
    hosts.assert_resolves(2, &two.sandbox, "new", &[new.ip]);
    hosts.assert_resolves(2, &two.sandbox, "one.dns.podman", &[]);
    hosts.assert_resolves(1, &new.sandbox, "two", &[two.ip]);
    hosts.detach(1, new);
    hosts.detach(2, two);
}

#[test]
fn names_of_a_host_that_has_left_the_network_during_a_restart_are_removed() {
    let mut hosts = Hosts::new();
    let (one, two) = (hosts.attach(1, "one", "web"), hosts.attach(2, "two", "db"));
    hosts.assert_resolves(1, &one.sandbox, "two", &[two.ip]);
    hosts.fabric.plane.kill(hosts.fabric.cluster.host(1));
    hosts.detach(2, two);
    hosts.fabric.plane.restart(hosts.fabric.cluster.host(1));
    hosts.assert_resolves(1, &one.sandbox, "two.dns.podman", &[]);
    hosts.detach(1, one);
}

/// A plugin holds the lock for a second or more when it starts the DNS server.
#[test]
#[expect(clippy::disallowed_methods, reason = "nothing happens that the test could wait for")]
fn an_agent_that_waits_for_the_dns_lock_keeps_sending_heartbeats() {
    let hosts = Hosts::new();
    let (first, second) = (hosts.fabric.host(1), hosts.fabric.host(2));
    let _one = hosts.attach(2, "one", "web");
    let _lock = second.start("flock", &["--no-fork", "/run/cnm-dns.lock", "sleep", "60"]);
    eventually("the lock is held", || {
        let is_free = second.try_run("flock --nonblock /run/cnm-dns.lock true").status.success();
        if is_free { Err(String::new()) } else { Ok(()) }
    });
    // The second host's agent now wants to write this name. An agent counts as unreachable after 5 seconds.
    let _two = hosts.attach(1, "two", "db");
    std::thread::sleep(Duration::from_secs(7));
    let status = hosts.fabric.plane.status(first);
    let host = status["hosts"].as_array().into_iter().flatten().find(|host| host["name"] == second.label());
    assert_eq!(host.expect("the second host")["alive"], true, "{status}");
}
