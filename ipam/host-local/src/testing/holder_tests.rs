//! With `stableAddresses`, a container that returns gets its earlier address.

use std::fs;

use cni_protocol::{Command, Plugin, Request};
use tempfile::TempDir;

use super::add_tests::{DUAL, V4, addresses, conf};
use super::request;
use crate::HostLocal;
use crate::holders::{MAX_OUTDATED_LINES, MAX_RELEASED};

/// A network in a temporary directory.
struct TestNetwork {
    data: TempDir,
    ipam: String,
}

fn with_stable_addresses(ranges: &str) -> String {
    format!(r#"{ranges},"args":{{"stableAddresses":true}}"#)
}

impl TestNetwork {
    fn new(ranges: &str) -> Self {
        Self { data: tempfile::tempdir().expect("a directory"), ipam: with_stable_addresses(ranges) }
    }

    fn request(&self, command: Command, id: &str, name: &str) -> Request {
        let args = format!("IgnoreUnknown=1;K8S_POD_NAME={name}");
        Request { args, ..request(command, id, &conf(self.data.path(), &self.ipam, "")) }
    }

    fn add(&self, id: &str, name: &str) -> Vec<String> {
        addresses(&HostLocal.add(&self.request(Command::Add, id, name)))
    }

    fn del(&self, id: &str, name: &str) {
        HostLocal.del(&self.request(Command::Del, id, name)).expect("released");
    }
}

#[test]
fn a_container_with_the_same_id_or_name_gets_its_addresses_back() {
    let network = TestNetwork::new(DUAL);
    network.add("1", "lower");
    let earlier = network.add("2", "my api");
    network.del("2", "my api");
    network.del("1", "lower");
    assert_eq!(network.add("3", "other"), ["10.7.0.4/29", "fd00:7::4/64"]);

    for (id, name) in [("2", "my api"), ("4", "my api"), ("4", "renamed"), ("4", "")] {
        assert_eq!(network.add(id, name), earlier, "{id} {name}");
        network.del(id, name);
    }
    assert_ne!(network.add("5", ""), earlier);
}

#[test]
fn an_error_names_the_holder_of_a_requested_address() {
    let network = TestNetwork::new(V4);
    network.add("1", "proxy");
    let request = Request { args: "IP=10.7.0.2".into(), ..network.request(Command::Add, "2", "") };
    let error = HostLocal.add(&request).expect_err("taken");
    assert!(error.msg.ends_with(": container proxy (1) has it"), "{error}");
}

#[test]
fn replicas_with_one_name_keep_their_own_addresses() {
    let network = TestNetwork::new(V4);
    let earlier = ["1", "2"].map(|id| network.add(id, "api"));
    network.del("1", "api");
    network.del("2", "api");
    assert_eq!(network.add("3", "api;K8S_POD_NAMESPACE=other"), ["10.7.0.4/29"]);
    assert_eq!(["1", "2"].map(|id| network.add(id, "api")), earlier);
}

#[test]
fn a_full_range_gives_away_the_address_that_was_released_first() {
    let network = TestNetwork::new(V4);
    for id in ["2", "3", "4", "5", "6"] {
        network.add(id, "");
    }
    for id in ["5", "2", "4"] {
        network.del(id, "");
    }
    assert_eq!(["new", "5", "4"].map(|id| network.add(id, "")).concat(), ["10.7.0.5/29", "10.7.0.2/29", "10.7.0.4/29"]);
    let error = HostLocal.add(&network.request(Command::Add, "2", "")).unwrap_err();
    assert!(error.to_string().contains("no IP addresses available"), "{error}");
}

#[test]
fn an_earlier_address_that_is_taken_or_outside_of_the_range_is_skipped() {
    let mut network = TestNetwork::new(V4);
    for id in ["2", "3"] {
        network.add(id, "");
        network.del(id, "");
    }
    fs::write(network.data.path().join("net/10.7.0.2"), "the printer").unwrap();
    assert_eq!(network.add("2", ""), ["10.7.0.4/29"]);
    network.ipam = with_stable_addresses(r#""subnet":"10.7.0.0/29","rangeStart":"10.7.0.5""#);
    assert_eq!(network.add("3", ""), ["10.7.0.5/29"]);
}

#[test]
fn addresses_return_after_a_reboot_without_del() {
    let network = TestNetwork::new(V4);
    network.add("2", "db");
    network.add("3", "api");
    for address in ["10.7.0.2", "10.7.0.3"] {
        let reservation = fs::File::open(network.data.path().join("net").join(address)).unwrap();
        reservation.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    fs::remove_file(network.data.path().join(".net.idx")).unwrap();
    assert_eq!([network.add("3", "api"), network.add("4", "db")].concat(), ["10.7.0.3/29", "10.7.0.2/29"]);
}

#[test]
fn a_plain_network_remembers_nothing_until_it_gets_the_key() {
    let mut network = TestNetwork { ipam: V4.into(), ..TestNetwork::new(V4) };
    network.add("1", "api");
    network.del("1", "api");
    assert_eq!(network.add("1", "api"), ["10.7.0.3/29"]);
    assert!(!network.data.path().join(".net.ips").exists());

    network.ipam = with_stable_addresses(V4);
    network.del("1", "api");
    assert_eq!(network.add("2", "api"), ["10.7.0.3/29"]);
}

#[test]
fn the_file_is_bounded_and_may_be_damaged() {
    let network = TestNetwork::new(V4);
    let file = network.data.path().join(".net.ips");
    let lines: String = (0..MAX_RELEASED).map(|number| format!("fd00::{number} released named x y\n")).collect();
    fs::write(&file, format!("\0\0\n10.7.0.2 rel\n{lines}")).unwrap();
    let earlier = network.add("1", "api");
    for _ in 0..MAX_OUTDATED_LINES {
        network.del("1", "api");
        assert!(fs::read_to_string(&file).unwrap().lines().count() <= MAX_RELEASED + 1 + MAX_OUTDATED_LINES);
        assert_eq!(network.add("1", "api"), earlier);
    }

    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    network.del("1", "api");
    assert_eq!(network.add("1", "api"), ["10.7.0.3/29"]);
}

#[test]
fn a_line_that_a_power_cut_has_torn_costs_no_other_holder() {
    let network = TestNetwork::new(V4);
    fs::write(network.data.path().join(".net.ips"), "10.7.0.5 reserved named 1 api\n10.7.0.6 reserved named 2 w")
        .unwrap();
    let earlier = network.add("3", "db");
    fs::remove_dir_all(network.data.path().join("net")).unwrap();

    assert_ne!(network.add("4", "other"), earlier);
    assert_eq!(network.add("3", "db"), earlier);
    assert_eq!(network.add("1", "api"), ["10.7.0.5/29"]);
}
