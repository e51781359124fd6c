//! Builds remedies in the commands and options of the engine that manages a container.
//!
//! [`Correctable::remedy`] has all commands that change something. The other functions return sentences.

mod membership;

use std::net::Ipv6Addr;

use system::message::quote;

pub(super) use self::membership::is_safe_to_join;
use super::inventory::{Engine, Inventory, KnownContainer, KnownNetwork, PublishedPort};
use crate::services::Replica;

/// A cause whose remedy can be a command of cnm or of an engine. Each variant needs a row in the test `remedies`.
#[derive(Clone, Copy)]
#[expect(private_interfaces, missing_debug_implementations, reason = "only that test names the variants")]
pub enum Correctable<'a> {
    /// Something that cnm has set up in the network with this name is missing or changed.
    ChangedSetup(&'a str),
    /// The container does not run.
    Stopped(&'a KnownContainer),
    /// The container is paused.
    Paused(&'a KnownContainer),
    /// The container has what it got at its start, such as a network namespace or DNS servers, and that is outdated.
    OutdatedStart(&'a KnownContainer),
    /// netavark's rules or its DNS server are gone for the container with this name.
    LostByNetavark(&'a str),
    /// firewalld's reload has taken netavark's subnets out of their zone.
    ReloadedFirewalld,
    /// A signal has suspended the process with this id.
    Suspended(&'a str),
    /// The replica gets no connections, because it is drained.
    Drained(&'a Replica),
    /// The replica gets connections, but does not accept them.
    FailingReplica(&'a Replica),
    /// A network's allow-list lacks an entry. The strings are the network's name, the list's key and the entry.
    MissingEntry(&'a str, &'a str, &'a str),
    /// The client does not find the server by this name, because they share no network with DNS.
    NoSharedNetwork(&'a Inventory, &'a KnownContainer, &'a KnownContainer, &'a str),
    /// The client is not in the network of the address to which it connects.
    OutsideOfNetwork(&'a Inventory, &'a KnownContainer, &'a KnownNetwork),
    /// The client is not in the network with this name, whose names it uses. This host may not have that network.
    OutsideOfNames(&'a Inventory, &'a KnownContainer, &'a str),
    /// The container has no network that leads to other machines.
    NoWayOut(&'a Inventory, &'a KnownContainer),
}

impl Correctable<'_> {
    pub(crate) fn remedy(self) -> Remedy {
        match self {
            Self::ChangedSetup(network) => Remedy::Command(format!("cnm repair {}", quote(network))),
            Self::Stopped(container) => start(container),
            Self::Paused(container) => with_engine(container, "unpause"),
            Self::OutdatedStart(container) => with_engine(container, "restart"),
            Self::LostByNetavark(name) => Remedy::Command(format!("podman network reload {}", quote(name))),
            Self::ReloadedFirewalld => Remedy::Command("podman network reload --all".into()),
            Self::Suspended(process) => Remedy::Command(format!("kill -CONT {process}")),
            Self::Drained(replica) => drain(replica, "--undo "),
            Self::FailingReplica(replica) => drain(replica, ""),
            Self::MissingEntry(network, key, entry) => Remedy::Advice(format!(
                "add {entry} to {key}: `cnm network update {network} --add {}`",
                quote(&format!("{key}={entry}"))
            )),
            Self::NoSharedNetwork(facts, client, server, name) => {
                membership::share_network(facts, client, server, name)
            }
            Self::OutsideOfNetwork(facts, client, network) => membership::join(facts, client, network, None),
            Self::OutsideOfNames(facts, client, network) => membership::join_by_name(facts, client, network),
            Self::NoWayOut(facts, container) => membership::add_outside_network(facts, container),
        }
    }
}

impl From<Correctable<'_>> for String {
    fn from(cause: Correctable<'_>) -> Self {
        cause.remedy().to_string()
    }
}

/// The steps that make a connection work.
#[derive(derive_more::Display)]
pub(crate) enum Remedy {
    /// A shell command.
    Command(String),
    /// A sentence, for what no command can do to a running container.
    Advice(String),
}

impl Remedy {
    /// Returns the remedy, followed by the `advice` for the next step.
    pub(super) fn and_then(self, advice: &str) -> String {
        match self {
            Self::Command(command) => format!("run `{command}`, and {advice}"),
            Self::Advice(first) => format!("{first}, and {advice}"),
        }
    }
}

/// Returns the command of Docker or podman that does `verb` to a container, like `docker start db`.
pub(super) fn engine_command(container: &KnownContainer, verb: &str) -> Option<String> {
    let pod = if container.is_pod() { "pod " } else { "" };
    Some(format!("{} {pod}{verb} {}", container.engine.command()?, quote(&container.name)))
}

fn with_engine(container: &KnownContainer, verb: &str) -> Remedy {
    match engine_command(container, verb) {
        // The unit would end with its container's process, and remove the container.
        Some(_) if container.is_of_unit && verb == "restart" => {
            Remedy::Advice(format!("restart the systemd unit of {}", container.name))
        }
        Some(command) => Remedy::Command(command),
        None => Remedy::Advice(format!("{verb} {}", container.name)),
    }
}

fn start(container: &KnownContainer) -> Remedy {
    match (with_engine(container, "start"), read_logs(container)) {
        (Remedy::Command(command), _) if container.start_error.is_some() => {
            Remedy::Advice(format!("correct what the error names, then run `{command}`"))
        }
        (_, Some(advice)) if container.has_crashed() => Remedy::Advice(advice),
        (remedy, _) => remedy,
    }
}

pub(super) fn read_logs(container: &KnownContainer) -> Option<String> {
    Some(format!("see why with `{}`", engine_command(container, "logs")?))
}

/// Advises to run `cnm drain` for a replica, on the replica's host. `options` is empty, or ends with a space.
fn drain(replica: &Replica, options: &str) -> Remedy {
    let advice = format!("run `cnm drain {options}{}`", quote(&replica.name));
    Remedy::Advice(match replica.host_name() {
        Some(host) if !replica.is_local => format!("{advice} on {host}"),
        _ => advice,
    })
}

/// Advises an option that a network can only get when it is created, such as `--subnet 10.200.0.0/24`.
pub(super) fn with_network_option(network: &KnownNetwork, option: &str) -> String {
    if network.is_default() {
        return format!("start the containers in a new network with `{option}`");
    }
    recreate_network(&network.name, &format!("with `{option}`"))
}

/// Advises how a network's containers get to reach other machines with IPv6.
pub(super) fn enable_ipv6(inventory: &Inventory, network: &KnownNetwork) -> String {
    // Before version 27, Docker has no pool of IPv6 subnets, and does not masquerade them by default.
    if network.engine != Engine::Docker || inventory.docker_version.is_some_and(|version| version >= 27) {
        return with_network_option(network, "--ipv6");
    }
    let is_free =
        |address: &Ipv6Addr| inventory.networks.iter().all(|other| other.subnet_with((*address).into()).is_none());
    let mut subnets = (1..=u16::MAX).map(|number| Ipv6Addr::new(0xfd3c, 0x91e7, 0x5a20, number, 0, 0, 0, 0));
    let subnet = subnets.find(is_free).map_or("SUBNET".into(), |address| format!("{address}/64"));
    let advice = with_network_option(network, &format!("--ipv6 --subnet {subnet}"));
    if network.driver != "bridge" {
        return advice;
    }
    format!("put \"experimental\": true, \"ip6tables\": true into /etc/docker/daemon.json, restart Docker, {advice}")
}

/// Advises creating a network again with one `change`, such as "with another subnet".
pub(super) fn recreate_network(name: &str, change: &str) -> String {
    format!("create the network {name} again {change}, and keep all its other settings")
}

/// Advises an option that a container can only get when it is created, such as `--dns 192.0.2.53`.
pub(super) fn with_option(container: &KnownContainer, option: &str) -> String {
    let name = container.owner_name();
    match (&container.service, container.engine) {
        (Some(service), _) if container.netns_owner.is_none() => {
            let (flag, value) = option.split_once(' ').unwrap_or_default();
            let key = match flag {
                "-p" => "ports",
                "--add-host" => "extra_hosts",
                _ => flag.trim_start_matches('-'),
            };
            format!("create the service {} again with \"{value}\" under `{key}:`", service.name)
        }
        (_, Engine::Cnm) => format!("connect {name} again with `{option}`"),
        _ if container.infra_container.is_some() => format!("create the pod {name} again with `{option}`"),
        _ => format!("create {name} again with `{option}`"),
    }
}

/// Advises to publish a port. `None` for a pod, which needs a Service.
pub(super) fn publish(container: &KnownContainer, port: PublishedPort) -> Option<String> {
    if container.engine == Engine::Kubernetes {
        return None;
    }
    if container.is_one_off {
        return Some(format!(
            "give `{port}` or `--service-ports` to `compose run`, which publishes no ports by itself"
        ));
    }
    let mut same_port = container.ports_from(port.host_port, port.protocol);
    let conflicting = same_port.find(|old| port.host_address.is_none_or(|address| old.is_at(address)));
    let mut advice = with_option(container, &port.to_string());
    if container.internal_network().is_some() {
        advice += ", and with a network that is not internal";
    }
    Some(match conflicting {
        Some(old) => format!("{advice}, instead of `{old}`"),
        None => advice,
    })
}
