//! Features that the reference plugin does not have.

mod bad_input;
mod changed;
mod check;
mod collect;
mod crash;
mod detach;
mod host_access;
mod host_addresses;
mod in_container;
mod keys;
mod parallel;
mod passthru;
mod status;
mod upgrade;
mod vm;

use cnm_tests::{Conf, Host, Lan, Namespace};

/// Returns a network with IPv4 and IPv6, in CNI version 1.1.0.
fn network() -> Conf {
    crate::macvlan::dual_stack_network().version("1.1.0")
}

/// Returns a network on which the host has an interface, too, so that it reaches the containers.
fn host_access_network() -> Conf {
    network().with("hostAccess", true).with("hostAddress", serde_json::json!(["10.1.2.130", "fd00:1:2::130"]))
}

/// Returns the names of the links that begin with `prefix`. The host's interfaces on networks begin with `mv-`.
fn links(place: &Namespace, prefix: &str) -> Vec<String> {
    place.links().into_iter().map(|link| link.name).filter(|name| name.starts_with(prefix)).collect()
}

/// Checks that the host's interface on a network is deleted with the last endpoint, although DEL gets another
/// configuration.
fn assert_host_interface_is_deleted_with_last_endpoint(host: &Host, lan: &Lan, conf_of_del: &Conf) {
    host.prepare_network(&host_access_network());
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    let before = host.snapshot();
    host.add(&host_access_network(), &one).succeeds();
    let second = host.add(&host_access_network(), &two).result();
    host.del(conf_of_del, &one).succeeds_silently();
    assert_eq!(links(host, "mv-").len(), 1, "there is still an endpoint");
    host.assert_reaches(second.ip());
    lan.station.assert_reaches(second.ip());
    host.del(conf_of_del, &two).succeeds_silently();
    host.assert_unchanged(&before);
}
