//! What must be true after the random test. Each check returns what is wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use cnm_tests::connectivity::ask_patiently;
use serde_json::Value;

use super::world::{Container, INGRESS_PORTS, Machine, NETWORKS, PORT, System, World};

/// How long the cluster may need to converge. An agent keeps what its previous process has written for a minute.
const PATIENCE: Duration = Duration::from_secs(100);
const RESOLVER: [u8; 4] = [127, 0, 0, 11];

/// Waits until a check finds nothing.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "a check starts many processes, so it must not run all the time")]
pub(super) fn settle(what: &str, check: impl Fn() -> Vec<String>) {
    let start = Instant::now();
    loop {
        let found = check();
        if found.is_empty() {
            return eprintln!("{what}: right after {:?}", start.elapsed());
        }
        assert!(start.elapsed() < PATIENCE, "{what}:\n{}", found.join("\n"));
        thread::sleep(Duration::from_secs(1));
    }
}

/// Checks that each host gets the heartbeats of all other hosts.
pub(super) fn heartbeats(world: &World) -> Vec<String> {
    let mut found = Vec::new();
    for (machine, system) in world.systems() {
        let hosts = system.cnm_json("cluster ls");
        let is_fresh =
            |host: &&Value| host["self"] == true || host["silenceSeconds"].as_f64().is_some_and(|age| age < 1.0);
        if array(&hosts).filter(is_fresh).count() < world.machines.len() {
            found.push(format!("{} lists {hosts}", machine.name));
        }
    }
    found
}

/// Checks that each host lists every other host once, that a host reports its network exactly if another host defines
/// it differently, and that all hosts without the network would get the same definition.
pub(super) fn definitions(world: &World) -> Vec<String> {
    let mut found = Vec::new();
    for (machine, system) in world.systems() {
        let hosts = system.cnm_json("cluster ls");
        let alive = array(&hosts).filter(|host| host["alive"] == true).count();
        if (alive, array(&hosts).count()) != (world.machines.len(), world.machines.len()) {
            found.push(format!("{} lists {hosts}", machine.name));
        }
    }

    for network in &NETWORKS {
        let name = network.name;
        let is_removal = |text: &String| text.contains(name) && text.contains("has removed the network");
        let hosts_with_network = world.systems().filter(|(_, system)| system.way_of(network).is_some());
        let (stale, hosts_with_network): (Vec<_>, Vec<_>) =
            hosts_with_network.partition(|(_, system)| problems(system).iter().any(is_removal));
        for (machine, _) in stale.iter().filter(|(machine, _)| !machine.was_outside || !hosts_with_network.is_empty()) {
            found.push(format!("{} has lost {name} by another host's removal", machine.name));
        }

        let ways: BTreeSet<usize> =
            hosts_with_network.iter().filter_map(|(_, system)| system.way_of(network)).collect();
        let mut offered = BTreeSet::new();
        for (machine, system) in world.systems() {
            if system.way_of(network).is_some() {
                // The cluster's definition can differ from all hosts, if the host that wrote it has left.
                let is_difference = |text: &String| {
                    text.contains(name) && text.contains(" on this host and ") && !text.ends_with("the cluster")
                };
                let problems = problems(system);
                if problems.iter().any(is_difference) != (ways.len() > 1) {
                    found.push(format!("{name} has the ways {ways:?}, {} reports {problems:?}", machine.name));
                }
            } else {
                let inspected = &system.cnm_json(&format!("inspect {name}"))[0];
                offered.insert(["IPAM", "Internal", "Options"].map(|key| inspected[key].to_string()));
                if inspected.is_null() && !ways.is_empty() {
                    found.push(format!("{} does not know {name}", machine.name));
                }
            }
        }
        found.extend((offered.len() > 1).then(|| format!("the hosts without {name} see {offered:?}")));
    }
    found
}

/// Whether the agent advises to remove a network on its own host.
pub(super) fn is_told_to_remove(system: &System, network: &str) -> bool {
    array(&system.cnm_json("overlay")["problems"]).any(|problem| {
        let advice = text(&problem["details"]);
        text(&problem["msg"]).contains(network) && advice.contains("on this host") && advice.contains("remove")
    })
}

/// Checks that no address exists twice, and no kernel has an entry for a container that does not exist.
pub(super) fn tables(world: &World) -> Vec<String> {
    let (mut found, mut holders) = (Vec::new(), BTreeMap::new());
    let mut macs = BTreeSet::from(["00:00:00:00:00:00".to_owned()]);
    let hosts = world.systems().map(|(machine, system)| (machine.name.as_str(), system.json("ip -j address")));
    let containers = world.containers().map(|one| (one.sandbox.name(), one.sandbox.json("ip -j address")));
    for (name, links) in hosts.chain(containers) {
        for link in array(&links) {
            macs.insert(text(&link["address"]));
            for address in array(&link["addr_info"]).filter(|address| address["scope"] == "global") {
                let other = holders.insert(text(&address["local"]), name).filter(|other| *other != name);
                found.extend(other.map(|other| format!("{name} and {other} have {}", address["local"])));
            }
        }
    }

    for (machine, system) in world.systems() {
        let (neighbours, entries) = (system.json("ip -j neighbour show nud all"), system.json("bridge -j fdb"));
        let stale_neighbours = array(&neighbours).filter(|entry| {
            let is_written =
                entry.get("extern_learn").is_some() || array(&entry["state"]).any(|state| state == "PERMANENT");
            is_written && !holders.contains_key(&text(&entry["dst"])) && !text(&entry["dst"]).starts_with("fe80")
        });
        let stale_entries =
            array(&entries).filter(|entry| entry["dst"].is_string() && !macs.contains(&text(&entry["mac"])));
        found.extend(stale_neighbours.chain(stale_entries).map(|entry| format!("{} has {entry}", machine.name)));
    }
    found
}

/// Checks that containers reach and resolve exactly the containers of their networks, and that clients reach the
/// published ports.
pub(super) fn traffic(world: &World) -> Vec<String> {
    let all: Vec<&Container> = world.containers().collect();
    let removed: Vec<&str> = world.removed.iter().map(|container| container.name.as_str()).collect();
    let mut found = thread::scope(|scope| {
        let pairs = all.iter().flat_map(|one| all.iter().map(move |other| (*one, *other)));
        let mut checks: Vec<_> = pairs.map(|(one, other)| scope.spawn(|| check_pair(one, other))).collect();
        checks.extend(all.iter().map(|one| scope.spawn(|| check_names(one, &all, &removed))));
        checks.into_iter().flat_map(|check| check.join().expect("a check")).collect::<Vec<_>>()
    });

    for (machine, _) in world.systems() {
        for (port, udp) in INGRESS_PORTS.into_iter().flat_map(|port| [(port, false), (port, true)]) {
            let wanted: Vec<&str> = all
                .iter()
                .filter(|one| one.endpoints.ingress_port == Some(port))
                .map(|one| one.sandbox.name())
                .collect();
            let count = if wanted.is_empty() { 1 } else { 8 };
            let mut answers =
                (0..count).map(|_| ask_patiently(&world.lan, SocketAddr::new(machine.address(), port), udp));
            let is_right = |answer: &String| {
                // The kernel rate-limits the ICMP errors for a closed UDP port.
                let is_closed = answer.contains("refused") || (udp && answer == "no answer");
                if wanted.is_empty() { is_closed } else { wanted.contains(&responder(answer)) }
            };
            let wrong = answers.find(|answer| !is_right(answer));
            found.extend(
                wrong.map(|answer| format!("{}:{port} (UDP: {udp}) answers {answer}, not {wanted:?}", machine.name)),
            );
        }
    }
    found
}

fn check_pair(one: &Container, other: &Container) -> Vec<String> {
    let (own, theirs) = (&one.endpoints, &other.endpoints);
    let are_apart = own.addresses.keys().all(|network| !theirs.addresses.contains_key(network));
    let mut found = Vec::new();
    for (network, addresses) in &theirs.addresses {
        let is_shared = own.addresses.contains_key(network);
        // A published port may be reached from other networks.
        for address in addresses.iter().filter(|_| is_shared || (are_apart && theirs.ingress_port.is_none())) {
            let answer = ask_patiently(&one.sandbox, SocketAddr::new(*address, PORT), false);
            if own.name != theirs.name && (responder(&answer) == theirs.name) != is_shared {
                found.push(format!("{own:?} gets {answer} from {address} of {theirs:?}"));
            }
        }
        found.extend(check_name(one, &format!("{}.{network}", theirs.name), addresses.first().filter(|_| is_shared)));
    }
    found
}

fn check_names(one: &Container, all: &[&Container], removed: &[&str]) -> Vec<String> {
    let mut found: Vec<String> = removed.iter().filter_map(|name| check_name(one, name, None)).collect();
    for network in one.endpoints.addresses.keys() {
        let addresses = all.iter().filter_map(|other| other.endpoints.addresses.get(network)?.first());
        found.extend(check_name(one, &format!("all-{network}"), addresses));
    }
    let is_internal = one.endpoints.addresses.keys().eq([&NETWORKS[2].name]);
    found.extend(
        (is_internal && one.sandbox.ping("192.0.2.254")).then(|| format!("{:?} reaches the LAN", one.endpoints)),
    );
    found
}

/// Compares the IPv4 addresses of a name. Without any, the resolver may also fail, because there is no upstream server.
fn check_name<'a>(client: &Container, name: &str, wanted: impl IntoIterator<Item = &'a IpAddr>) -> Option<String> {
    let wanted: BTreeSet<IpAddr> = wanted.into_iter().copied().collect();
    let answer = client.sandbox.resolve(RESOLVER.into(), name);
    let found: BTreeSet<IpAddr> = answer.iter().flatten().copied().filter(IpAddr::is_ipv4).collect();
    (found != wanted).then(|| format!("{} resolves {name} to {answer:?}, not {wanted:?}", client.sandbox.name()))
}

/// Checks that no host reports a problem.
pub(super) fn statuses(world: &World) -> Vec<String> {
    let of_host = |(machine, system): (&Machine, &System)| {
        problems(system).iter().map(|text| format!("{}: {text}", machine.name)).collect::<Vec<_>>()
    };
    world.systems().flat_map(of_host).collect()
}

/// Checks that each host with containers reports that it is cut off from the containers of other hosts, if there are
/// any.
pub(super) fn statuses_in_isolation(world: &World) -> Vec<String> {
    let uses =
        |system: &System, network| system.containers.iter().any(|one| one.endpoints.addresses.contains_key(network));
    let is_affected = |system: &System| {
        NETWORKS.iter().any(|network| {
            let users = world.systems().filter(|(_, other)| uses(other, network.name));
            uses(system, network.name) && users.count() > 1
        })
    };
    let silent = world.systems().filter(|(_, system)| is_affected(system) && problems(system).is_empty());
    silent.map(|(machine, _)| format!("{} reports no problem", machine.name)).collect()
}

/// Checks that no host has any state of the removed networks.
pub(super) fn leftovers(world: &World) -> Vec<String> {
    let mut found = Vec::new();
    for (machine, system) in world.systems() {
        let mut add = |command: &str, is_left: &dyn Fn(&str) -> bool| {
            let lines = system.try_run(command).text();
            found.extend(lines.lines().filter(|line| is_left(line)).map(|line| format!("{}: {line}", machine.name)));
        };
        add("ip -brief link", &|line| !line.starts_with("lo ") && !line.starts_with("eth0@"));
        add("ip route show table all", &|line| !line.contains("dev lo") && !line.contains("dev eth0"));
        add("ip rule", &|line| !line.contains("from all lookup"));
        let addresses_and_ports = ["10.9", "10.19", "8080 ", "8081 ", "192.0.2."];
        add("nft --stateless list ruleset", &|line| {
            let mut words = line.split(|character: char| !character.is_ascii_alphanumeric());
            words.any(|word| NETWORKS.iter().any(|network| network.name == word))
                || addresses_and_ports.iter().any(|text| line.contains(text))
        });
        add("find /var/lib/cni /etc/cni -type f", &|_| true);
        let resolvers = system.processes().into_iter().filter(|(_, line)| line.contains("cnm-resolver"));
        found.extend(resolvers.map(|(_, line)| format!("{}: {line}", machine.name)));
    }
    found
}

/// Returns what `cnm status` reports.
fn problems(system: &System) -> Vec<String> {
    let report = system.cnm_json("status");
    report["problems"].as_array().map_or_else(
        || vec![format!("no report: {report}")],
        |problems| problems.iter().map(|problem| text(&problem["msg"])).collect(),
    )
}

/// Returns the name in the answer of a container.
fn responder(answer: &str) -> &str {
    answer.split(' ').next().unwrap_or_default()
}

fn array(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
