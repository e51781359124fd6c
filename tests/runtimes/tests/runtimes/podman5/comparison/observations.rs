//! Observes what the containers of a case have got: interfaces, addresses, routes, names and connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::thread;

use cnm_runtime_tests::Machine;
use cnm_tests::{Finished, Lan, Namespace, Sandbox, eventually};
use serde_json::Value;

use super::names::name_probes;

const HOST: [&str; 2] = ["10.1.2.10", "fd00:1:2::10"];
const INTERNET: [&str; 2] = ["198.51.100.2", "2001:db8:51::2"];
const NO_CONNECTION: &str = "no connection";

/// A running container.
pub(super) struct Container {
    pub(super) name: String,
    /// The output of `podman inspect`.
    pub(super) document: Value,
    pub(super) sandbox: Sandbox,
    /// Each global address, with its interface and prefix length.
    addresses: Vec<(String, IpAddr, u64)>,
}

impl Container {
    pub(super) fn open(machine: &Machine, document: Value) -> Self {
        let name = text(&document["Name"]);
        let sandbox = machine.sandbox_of_process(&name, document["State"]["Pid"].as_i64().expect("a process id"));
        eventually("duplicate address detection ends", || {
            let tentative = sandbox.run("ip -6 address show tentative -dadfailed up");
            if tentative.is_empty() { Ok(()) } else { Err(tentative) }
        });

        let mut addresses = Vec::new();
        for link in items(&sandbox.json("ip -j addr")) {
            for address in items(&link["addr_info"]).filter(|address| address["scope"] == "global") {
                let ip = text(&address["local"]).parse().expect("an address");
                addresses.push((text(&link["ifname"]), ip, address["prefixlen"].as_u64().expect("a number")));
            }
        }
        addresses.sort();
        Self { name, document, sandbox, addresses }
    }

    pub(super) fn ips(&self) -> Vec<IpAddr> {
        self.addresses.iter().map(|(_, ip, _)| *ip).collect()
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the members of an object that exist, as `name value`.
fn describe(object: &Value, names: &[&str]) -> String {
    let present = names.iter().filter(|name| !object[name].is_null());
    Vec::from_iter(present.map(|name| format!("{name} {}", text(&object[name])))).join(" ")
}

/// An observation that differs between the drivers.
pub(super) struct Difference {
    /// The kind of the observation, as the table of differences names it.
    pub(super) aspect: &'static str,
    description: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.aspect, self.description)
    }
}

/// An observation that takes time: its aspect, its subject, and the function that makes it.
pub(super) type Probe<'a> = (&'static str, String, Box<dyn FnOnce() -> String + Send + 'a>);

/// What one driver has shown in one case.
#[derive(Default)]
pub(super) struct Observations {
    /// The values by aspect and subject.
    values: BTreeMap<(&'static str, String), String>,
    failed_step: Option<String>,
    /// The error of the step that has failed.
    pub(super) error: String,
    /// Whether `create` has said that the host lacks something which containers need.
    has_warned: bool,
    /// How a first container without flags has contradicted `create`.
    pub(super) wrong_promise: Option<String>,
}

impl Observations {
    fn add(&mut self, aspect: &'static str, subject: &str, value: impl Into<String>) {
        self.values.insert((aspect, subject.to_owned()), value.into());
    }

    pub(super) fn add_step(&mut self, step: &str, output: &Finished) {
        if output.status.success() {
            if step == "run" && self.has_warned {
                self.wrong_promise = Some("`create` has warned, but a container has started".to_owned());
            }
            if step.starts_with("build") {
                let printed = output.text();
                let results = Vec::from_iter(printed.lines().filter(|line| line.contains('=')));
                assert_eq!(results.len(), 6, "{printed}");
                self.add("names in a build", step, results.join(" "));
            }
            self.has_warned |= output.error_text().contains("warning: containers cannot be connected");
            return;
        }
        self.failed_step = Some(step.to_owned());
        self.error = output.error_text().trim().replace('\n', " ");
        if step == "run" && !self.has_warned {
            self.wrong_promise = Some(format!("`create` has not warned, but no container starts: {}", self.error));
        }
    }

    /// Observes the containers. `earlier` is `web` before its restart or reload.
    pub(super) fn add_containers(
        &mut self,
        case: &str,
        host: &Machine,
        lan: &Lan,
        containers: &[Container],
        earlier: Option<&Container>,
    ) {
        let Some(web) = containers.iter().find(|container| container.name == "web") else { return };
        let peer = containers.iter().find(|container| container.name == "peer");
        self.add_settings(case, host, web);

        let _servers = [web.sandbox.echo_on(80), web.sandbox.echo_on(81), lan.router.echo_on(80), host.echo_on(90)];
        let mut probes = name_probes(host, web, peer);
        probes.extend(connection_probes(host, &lan.station, web, peer));
        probes.extend(port_probes(host, &lan.station, web, peer));
        thread::scope(|scope| {
            let start = |(aspect, subject, probe)| (aspect, subject, scope.spawn(probe));
            let running: Vec<(_, String, thread::ScopedJoinHandle<'_, String>)> =
                probes.into_iter().map(start).collect();
            for (aspect, subject, probe) in running {
                self.add(aspect, &subject, probe.join().expect("the probe has not panicked"));
            }
        });

        self.hide_addresses(case, containers);
        if let Some(earlier) = earlier {
            self.add("restart", "addresses", if earlier.ips() == web.ips() { "stay" } else { "change" });
        }
    }

    fn add_settings(&mut self, case: &str, host: &Machine, web: &Container) {
        for link in items(&web.sandbox.json("ip -j -d link")).filter(|link| link["link_type"] == "ether") {
            let name = text(&link["ifname"]);
            self.add("MTU", &name, text(&link["mtu"]));
            self.add("interfaces", &name, describe(&link["linkinfo"]["info_data"], &["mode", "bclim"]));
            if case.contains(&text(&link["address"])) {
                self.add("interfaces", "MAC address", text(&link["address"]));
            }
        }
        for link in items(&host.json("ip -j link")).filter(|link| case.contains(&text(&link["ifname"]))) {
            self.add("interfaces", &format!("{} on the host", text(&link["ifname"])), "exists");
        }

        let addresses = web.addresses.iter().map(|(link, ip, length)| format!("{link} {ip} /{length}"));
        self.add("addresses", "in the container", Vec::from_iter(addresses).join(", "));
        for (name, network) in web.document["NetworkSettings"]["Networks"].as_object().into_iter().flatten() {
            let keys = ["IPAddress", "IPPrefixLen", "Gateway", "GlobalIPv6Address", "IPv6Gateway"];
            self.add("addresses", &format!("podman inspect, {name}"), describe(network, &keys));
        }

        for family in ["-4", "-6"] {
            let mut routes = BTreeSet::new();
            let mut metrics = BTreeSet::new();
            for route in items(&web.sandbox.json(&format!("ip -j {family} route"))) {
                if route["dst"] != "fe80::/64" {
                    routes.insert(describe(route, &["type", "dst", "gateway", "dev"]));
                    metrics.insert(describe(route, &["dst", "gateway", "metric"]));
                }
            }
            self.add("routes", family, Vec::from_iter(routes).join(", "));
            self.add("metrics", family, Vec::from_iter(metrics).join(", "));
        }
    }

    /// Replaces the addresses that the drivers may choose freely by names: the subnets of a network without `--subnet`,
    /// and a container's address after a restart or from DHCP.
    fn hide_addresses(&mut self, case: &str, containers: &[Container]) {
        // Each of a container's networks may serve its published ports, and then masquerades local clients.
        if case.contains("OTHER") {
            for (_, source) in self.values.iter_mut().filter(|((aspect, _), _)| aspect.contains("ports")) {
                if source.starts_with("10.7.") || source.starts_with("10.8.") {
                    "an address in a network".clone_into(source);
                }
            }
        }

        let is_macvlan_without_subnet = case.contains("-o parent") && !case.contains("--subnet");
        let uses_dhcp = case.contains("dhcp") || is_macvlan_without_subnet;
        let mut prefixes = Vec::new();
        for container in containers {
            for (_, ip, _) in &container.addresses {
                let address = ip.to_string();
                let prefix = &address[..=address.rfind(['.', ':']).expect("a separator")];
                if !case.contains(prefix) && prefix != "10.1.2." {
                    self.add("subnet", if ip.is_ipv4() { "IPv4" } else { "IPv6" }, prefix.replace(['.', ':'], "-"));
                    prefixes.push(prefix.to_owned());
                }
                if case.contains("start ") || uses_dhcp {
                    for value in self.values.values_mut() {
                        let words = value.split(' ').map(|word| if word == address { &container.name } else { word });
                        *value = Vec::from_iter(words).join(" ");
                    }
                }
            }
        }
        for prefix in prefixes {
            self.values.values_mut().for_each(|value| *value = value.replace(&prefix, "SUBNET-"));
        }
    }

    pub(super) fn has_connection(&self) -> bool {
        let aspects = ["outgoing connections", "access from containers"];
        self.values.iter().any(|((aspect, _), value)| aspects.contains(aspect) && value != NO_CONNECTION)
    }

    /// Whether a container has failed to start, and cnm's driver has not caused that.
    pub(super) fn has_failed_in_podman(&self) -> bool {
        self.failed_step.as_ref().is_some_and(|step| !step.contains("create")) && !self.error.contains("plugin \"cnm-")
    }

    /// Compares podman's observations with cnm's. If they end at different steps, that is the only difference.
    pub(super) fn differences(&self, cnm: &Self) -> Vec<Difference> {
        if self.failed_step != cnm.failed_step {
            let aspect = match (&self.failed_step, &cnm.failed_step) {
                (None, _) => "refusal",
                // It is no loss if `create` refuses a network that podman's driver cannot use.
                (Some(step), Some(earlier)) if step == "run" && earlier.starts_with("create") => return Vec::new(),
                (Some(_), _) => "acceptance",
            };
            let [podman, cnm] = [self, cnm].map(|side| format!("{:?}: {}", side.failed_step, side.error));
            return vec![Difference { aspect, description: format!("podman fails at {podman}; cnm at {cnm}") }];
        }

        let mut differences = Vec::new();
        for key in BTreeSet::from_iter(self.values.keys().chain(cnm.values.keys())) {
            let [with_podman, with_cnm] =
                [self, cnm].map(|side| side.values.get(key).map_or("nothing", String::as_str));
            if with_podman == with_cnm {
                continue;
            }
            let (aspect, subject) = key;
            let description = format!("{subject}: podman [{with_podman}], cnm [{with_cnm}]");
            differences.push(Difference { aspect, description });
        }
        differences
    }
}

/// Returns a probe whose value is the client's address, as the server sees it.
fn connect<'a>(aspect: &'static str, subject: String, client: &'a Namespace, server: SocketAddr) -> Probe<'a> {
    let is_udp = subject.contains("udp");
    let query = move || {
        let source = if is_udp { client.query_udp(server) } else { client.query_tcp(server) };
        source.map_or_else(|| NO_CONNECTION.to_owned(), |source| source.to_string())
    };
    (aspect, subject, Box::new(query))
}

fn socket_address(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().expect("an address"), port)
}

fn connection_probes<'a>(
    host: &'a Machine,
    station: &'a Namespace,
    web: &'a Container,
    peer: Option<&'a Container>,
) -> Vec<Probe<'a>> {
    let mut probes = Vec::new();
    for (addresses, port) in [(INTERNET, 80), (HOST, 90)] {
        for address in addresses {
            let server = socket_address(address, port);
            probes.push(connect("outgoing connections", format!("to {address}"), &web.sandbox, server));
        }
    }
    for (number, ip) in web.ips().into_iter().enumerate() {
        let server = SocketAddr::new(ip, 80);
        probes.push(connect("access from the host", format!("to address {number}"), host, server));
        probes.push(connect("access from the LAN", format!("to address {number}"), station, server));
        if let Some(peer) = peer {
            probes.push(connect("access from containers", format!("to address {number}"), &peer.sandbox, server));
        }
    }
    probes
}

fn port_probes<'a>(
    host: &'a Machine,
    station: &'a Namespace,
    web: &'a Container,
    peer: Option<&'a Container>,
) -> Vec<Probe<'a>> {
    let mut clients: Vec<(&str, &Namespace, &str)> = vec![
        ("ports from the host", host, "127.0.0.1"),
        ("ports from the host", host, "::1"),
        ("own ports", &web.sandbox, HOST[0]),
    ];
    for address in HOST {
        clients.extend([("ports from the host", &***host, address), ("ports from the LAN", station, address)]);
        clients.extend(peer.map(|peer| ("ports from containers", &*peer.sandbox, address)));
    }

    let mut probes = Vec::new();
    for (port, bindings) in web.document["NetworkSettings"]["Ports"].as_object().into_iter().flatten() {
        for (number, binding) in items(bindings).enumerate() {
            let host_port = text(&binding["HostPort"]).parse().expect("a port");
            for (aspect, client, address) in &clients {
                let subject = format!("{port} number {number}, at {address}");
                probes.push(connect(aspect, subject, client, socket_address(address, host_port)));
            }
        }
    }
    probes
}
