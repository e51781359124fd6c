//! The README's plain call, and the session of "Getting started" with the real cnitool, both with the archive of the
//! plugins. For the plugins other than `bridge`, the session is changed as that page says.

use std::fs;
use std::net::IpAddr;

use cnm_tests::{Finished, Host, Lan, Namespace, Root, Sandbox, find_tool};
use serde_json::Value;

use super::{GETTING_STARTED, README, is_shown};
use crate::dist::{VERSION, architecture, read_release_file};

/// The container's address in the session.
const ADDRESS: &str = "10.22.0.2";
const NETWORK_FILE: &str = "/run/mynet.conflist";

/// Returns the commands of a page's session with the prompt `#`, each with what it prints.
fn read_session(page: &str) -> Vec<(String, String)> {
    let session = page.split("```").find(|block| block.starts_with("console\n# ")).expect("a console block");
    let commands = session.split("\n# ").skip(1).map(|text| {
        // Output begins with `…`. Other lines continue the command.
        let (command, shown) = text.split_at(text.find('…').unwrap_or(text.len()));
        (command.trim_end().to_owned(), shown.to_owned())
    });
    commands.collect()
}

/// A host on which a reader types the session.
struct Reader {
    host: Host,
    /// The session's command that sets the environment.
    export: String,
    /// The session's commands that were not typed yet, each with what it prints.
    remaining: Vec<(String, String)>,
}

impl Reader {
    /// Creates a host that has only cnitool, and the plugins in `bin`.
    fn new() -> Self {
        let host = Host::with_root(&Root::debian_12());
        host.write_file("/usr/local/bin/cnitool", fs::read(find_tool("cnitool")).expect("read cnitool"));
        host.run("chmod +x /usr/local/bin/cnitool");
        let archive = read_release_file(&format!("cnm-plugins-{VERSION}-linux-{}.tar.gz", architecture()));
        host.write_file("/root/bin/archive", archive);
        host.run("tar -C /root/bin -xf /root/bin/archive");

        // Omit the line with `unshare`, so that the tests can look at the network.
        let mut remaining = read_session(GETTING_STARTED).split_off(1);
        let (export, _) = remaining.remove(0);
        Self { host, export, remaining }
    }

    /// Replaces a text in the remaining commands and their output.
    fn replace(&mut self, old: &str, new: &str) {
        for (command, shown) in &mut self.remaining {
            *command = command.replace(old, new);
            *shown = shown.replace(old, new);
        }
    }

    /// Types the commands that write the network's file, and then gives it the `plugins` of an example file.
    fn write_network_from(&mut self, example: &str) {
        self.type_until("ip netns");
        let parse = |text: &str| serde_json::from_str::<Value>(text).expect("a network file");
        let mut network = parse(&self.host.read_file(NETWORK_FILE).expect("the session's network file"));
        network["plugins"] = parse(example)["plugins"].take();
        self.host.write_file(NETWORK_FILE, network.to_string());
    }

    /// Runs the next command, which may fail, without advancing in the session.
    fn try_next(&self) -> Finished {
        self.host.start("sh", &["-c", &format!("cd /root && {} && {}", self.export, self.remaining[0].0)]).finish()
    }

    /// Types the next command, and compares its output.
    fn type_next(&mut self) {
        let finished = self.try_next();
        let (command, shown) = self.remaining.remove(0);
        let printed = finished.expect_success() + &finished.error_text();
        assert!(is_shown(&printed, &shown), "{command} prints:\n{printed}");
    }

    /// Types the commands before the one that contains `text`.
    fn type_until(&mut self, text: &str) {
        let count = self.remaining.iter().position(|(command, _)| command.contains(text));
        for _ in 0..count.unwrap_or_else(|| panic!("the session has no command with {text}")) {
            self.type_next();
        }
    }

    /// Types the commands before CHECK, and returns the container.
    fn connect(&mut self) -> Sandbox {
        self.type_until("cnitool check");
        self.host.open_sandbox("one", "/run/netns/one")
    }

    /// Checks that CHECK passes, and that it fails after the command `damage` has run in the container.
    fn check(&mut self, container: &Sandbox, damage: &str) {
        let _ = self.try_next().expect_success();
        container.run(damage);
        assert!(!self.try_next().status.success(), "CHECK passes after {damage}");
        self.remaining.remove(0);
    }

    /// Types the rest of the session. Checks that the host then has these links, and no address reservation, firewall
    /// rule or saved result of the container.
    fn disconnect(&mut self, host_links: &[&str]) {
        while !self.remaining.is_empty() {
            self.type_next();
        }
        assert_eq!(link_names(&self.host), host_links);
        assert_eq!(self.host.reserved_addresses("mynet"), [""; 0]);
        assert_eq!(self.host.ruleset().elements(), [""; 0]);
        assert_eq!(self.host.list_directory("/var/lib/cni/results"), [""; 0]);
    }
}

/// Returns the names of the links in alphabetical order.
fn link_names(namespace: &Namespace) -> Vec<String> {
    let mut names: Vec<String> = namespace.links().into_iter().map(|link| link.name).collect();
    names.sort();
    names
}

/// Connects by TCP to `server` at `address`, and checks the source address that the server sees.
#[track_caller]
fn assert_connects(client: &Namespace, server: &Namespace, address: &str, source: &str) {
    let echo = server.echo();
    client.assert_reaches(address);
    assert_eq!(client.query_tcp((address, echo.port())), Some(source.parse::<IpAddr>().expect("an address")));
}

mod main_path {
    use super::*;

    #[test]
    fn the_sessions_leave_the_host_unchanged() {
        assert_session_works(README);
        assert_session_works(GETTING_STARTED);
    }

    fn assert_session_works(page: &str) {
        let host = Reader::new().host;
        let (commands, shown): (Vec<String>, String) = read_session(page).into_iter().unzip();
        host.write_file("/root/typed", commands.join("\n"));
        let before = host.snapshot();

        let finished = host.start("sh", &["-c", "cd /root && bash <typed"]).finish();
        assert!(is_shown(&finished.expect_success(), &shown), "{}", finished.text());
        assert_eq!(finished.error_text(), "");
        assert_eq!(before.compare(&host.snapshot()), Ok(()));
        assert_eq!(host.read_file(NETWORK_FILE), None);
    }

    #[test]
    fn bridge_and_host_local_ipam_connect_a_container_to_the_outside() {
        let mut reader = Reader::new();
        let lan = Lan::new(&reader.host);

        let container = reader.connect();
        assert_eq!(container.address_texts("eth0"), [format!("{ADDRESS}/24")]);
        assert_eq!(reader.host.reserved_addresses("mynet"), [ADDRESS]);
        assert_connects(&container, &lan.station, "10.1.2.20", "10.1.2.10");

        reader.check(&container, "ip address flush dev eth0");
        reader.disconnect(&["br-mynet", "eth0", "lo"]);
        assert_eq!(link_names(&container), ["lo"]);
    }
}

#[test]
fn macvlan_connects_a_container_to_the_lan() {
    let mut reader = Reader::new();
    let lan = Lan::new(&reader.host);
    lan.router.run("ip address add 192.168.1.1/24 dev eth0");
    reader.host.run("ip address add 192.168.1.10/24 dev eth0");
    reader.write_network_from(include_str!("../../../../../../conf-examples/macvlan.conflist"));
    reader.replace(ADDRESS, "192.168.1.200");

    let container = reader.connect();
    assert_eq!(container.address_texts("eth0"), ["192.168.1.200/24"]);
    assert_connects(&container, &lan.router, "198.51.100.2", "192.168.1.200");

    reader.check(&container, "ip address flush dev eth0");
    reader.disconnect(&["eth0", "lo"]);
    assert_eq!(link_names(&container), ["lo"]);
}

#[test]
fn vxlan_overlay_connects_containers_on_two_hosts() {
    let mut readers = [Reader::new(), Reader::new()];
    let lan = Lan::new(&readers[0].host);
    lan.connect(&readers[1].host, 11);

    let containers = [1, 2].map(|number| {
        let reader = &mut readers[number - 1];
        reader.host.run(&format!("ip address add 192.0.2.{number}/24 dev eth0"));
        reader.write_network_from(include_str!("../../../../../../conf-examples/overlay-peers.conflist"));
        reader.replace(ADDRESS, &format!("10.95.{number}.2"));
        reader.replace("/24", "/16");
        reader.connect()
    });
    assert_connects(&containers[0], &containers[1], "10.95.2.2", "10.95.1.2");

    for (reader, container) in readers.iter_mut().zip(&containers) {
        reader.check(container, "ip address flush dev eth0");
        reader.disconnect(&["eth0", "lo"]);
        assert_eq!(link_names(container), ["lo"]);
    }
}

#[test]
fn none_gives_a_container_only_its_loopback_interface() {
    let mut reader = Reader::new();
    reader.write_network_from(include_str!("../../../../../../conf-examples/none.conflist"));
    reader.replace(ADDRESS, "127.0.0.1");
    reader.replace("/24", "/8");

    let container = reader.connect();
    assert_eq!(link_names(&container), ["lo"]);
    assert_connects(&container, &container, "127.0.0.1", "127.0.0.1");

    reader.check(&container, "ip link add extra up type bridge");
    reader.disconnect(&["lo"]);
}

#[test]
fn host_reports_the_hosts_addresses_and_leaves_them_alone() {
    let mut reader = Reader::new();
    let lan = Lan::new(&reader.host);
    reader.write_network_from(include_str!("../../../../../../conf-examples/host.conflist"));
    reader.replace("ip netns add one", "ip netns attach one $$");
    reader.replace(ADDRESS, "10.1.2.10");

    let container = reader.connect();
    assert_connects(&container, &lan.station, "10.1.2.20", "10.1.2.10");

    reader.disconnect(&["eth0", "lo"]);
    assert_connects(&reader.host, &lan.station, "10.1.2.20", "10.1.2.10");
}
