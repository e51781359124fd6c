//! Builds the commands that connect a container to a network, without opening it more than necessary.

use std::collections::BTreeMap;
use std::rc::Rc;

use model::keys::firewall::ALLOW_FROM;
use system::message::quote;

use super::Remedy;
use crate::trace::inventory::{Engine, Inventory, KnownContainer, KnownNetwork};

/// The options that a new network takes over from a container's present ones. The others name a link or an address of
/// the old network, open it to more clients, or close the way that the new network is to open.
const KEPT_OPTIONS: [&str; 5] =
    ["isolate", "mtu", "com.docker.network.driver.mtu", "vrf", "com.docker.network.bridge.host_binding_ipv4"];

/// Returns how a client gets to find a server by `name`, in a network that they have in common. No container that has
/// only internal networks gains a way out.
pub(super) fn share_network(
    inventory: &Inventory,
    client: &KnownContainer,
    server: &KnownContainer,
    name: &str,
) -> Remedy {
    let name = name.trim_end_matches('.');
    let alias = Some(name).filter(|name| !name.eq_ignore_ascii_case(server.owner_name()));
    let is_suitable = |network: &&KnownNetwork, newcomer: &KnownContainer| {
        network.has_dns
            && is_safe_to_join(newcomer, network)
            && (newcomer.engine.command().is_none() || can_connect(inventory, newcomer, network))
    };
    // An alias is valid in one network only.
    let has_name_in = |network: &&KnownNetwork| {
        let attachments = server.attachments.iter().filter(|attachment| attachment.network.is_same_as(network));
        alias.is_none() || attachments.flat_map(|attachment| &attachment.aliases).any(|own| own == name)
    };
    if let Some(network) = server.networks().filter(has_name_in).find(|network| is_suitable(network, client)) {
        return with_new_dns_server(client, join(inventory, client, network, None));
    }
    if let Some(network) = client.networks().find(|network| is_suitable(network, server) && !server.is_in(network)) {
        return join(inventory, server, network, alias);
    }

    let can_connect_both = client.engine == server.engine && can_be_connected(client) && can_be_connected(server);
    let (Some(engine), true) = (client.engine.command(), can_connect_both) else {
        return Remedy::Advice(format!("start {} and {} in one network that has DNS", client.name, server.name));
    };
    let network = unused_name(inventory, &format!("{}-{}", client.owner_name(), server.owner_name()));
    let is_unrouted = |network: &KnownNetwork| network.options.contains_key("no_default_route");
    let is_unmasqueraded = |network: &KnownNetwork| network.driver == "bridge" && !network.masquerades;
    let has_only = |container: &KnownContainer, is_such: &dyn Fn(&KnownNetwork) -> bool| {
        !container.attachments.is_empty() && container.networks().all(|network| network.is_internal || is_such(network))
    };
    let option = match [client, server] {
        both if both.iter().any(|one| one.networks().any(KnownNetwork::has_allow_lists)) => {
            "--internal -o allowTo=none "
        }
        both if both.iter().any(|one| has_only(one, &is_unmasqueraded)) => "--internal ",
        both if both.iter().any(|one| has_only(one, &is_unrouted)) => "-o no_default_route=true ",
        _ => "",
    };
    let kept = kept_options(inventory, &[server, client]);
    let command = format!(
        "{engine} network create {kept}{option}{network} && {} && {}",
        connect_command(engine, client, &network, None),
        connect_command(engine, server, &network, alias)
    );
    with_new_dns_server(client, Remedy::Command(command))
}

/// Completes a remedy that gives a client its first network with DNS. podman keeps the host's DNS servers in
/// `resolv.conf` until a restart, and musl takes the response that comes first.
fn with_new_dns_server(client: &KnownContainer, remedy: Remedy) -> Remedy {
    let is_stale = client.engine == Engine::Podman && client.has_netns() && !client.networks().any(|own| own.has_dns);
    match remedy {
        Remedy::Command(command) if is_stale => {
            let pod = if client.infra_container.is_some() { "pod " } else { "" };
            Remedy::Command(format!("{command} && podman {pod}restart {}", quote(client.owner_name())))
        }
        remedy => remedy,
    }
}

/// Whether a network connects a newcomer with its containers, without giving it a way out that it does not have yet,
/// and without opening it to the containers of further networks.
pub(crate) fn is_safe_to_join(newcomer: &KnownContainer, network: &KnownNetwork) -> bool {
    !network.isolates_containers
        && !network.driver.ends_with("vlan")
        && (network.is_internal || newcomer.internal_network().is_none())
        && !newcomer.networks().any(KnownNetwork::has_allow_lists)
        && !network.has_allow_lists()
        && newcomer.networks().map(KnownNetwork::isolation).min().is_none_or(|own| own <= network.isolation())
}

/// Returns how a container joins an existing network.
pub(super) fn join(
    inventory: &Inventory,
    container: &KnownContainer,
    network: &KnownNetwork,
    alias: Option<&str>,
) -> Remedy {
    match container.engine.command() {
        Some(engine) if can_connect(inventory, container, network) => {
            Remedy::Command(connect_command(engine, container, &quote(&network.name), alias))
        }
        _ => Remedy::Advice(format!("start {} in the network {}", container.owner_name(), network.name)),
    }
}

/// Like [`join`], for a network that this host may not have.
pub(super) fn join_by_name(inventory: &Inventory, container: &KnownContainer, network: &str) -> Remedy {
    match inventory.networks.iter().find(|known| known.name == network) {
        Some(known) => with_new_dns_server(container, join(inventory, container, known, None)),
        None => Remedy::Advice(format!("start {} in the network {network}", container.name)),
    }
}

/// Advises how a container can reach other machines, without exposing other containers or bypassing its `allowTo`.
pub(super) fn add_outside_network(inventory: &Inventory, container: &KnownContainer) -> Remedy {
    if let Some(network) = container.networks().find(|network| network.allow_to().is_some()) {
        let closed = if network.options.contains_key(ALLOW_FROM.name) { "" } else { " and with allowFrom=none" };
        return Remedy::Advice(format!(
            "create the network {} again without internal{closed}, and give its allowTo an entry for the destination",
            network.name
        ));
    }
    let name = container.owner_name();
    let network = unused_name(inventory, &format!("{name}-outside"));
    match container.engine.command() {
        Some(engine) if can_be_connected(container) => Remedy::Command(format!(
            "{engine} network create {}{network} && {}",
            kept_options(inventory, &[container]),
            connect_command(engine, container, &network, None)
        )),
        _ => Remedy::Advice(format!("start {name} in a network that is not internal")),
    }
}

/// Returns the driver and the options for a new bridge network of these `containers`, so that it protects them as their
/// present networks do. The result is empty, or ends with a space.
fn kept_options(inventory: &Inventory, containers: &[&KnownContainer]) -> String {
    let mut driver = "";
    let mut options = BTreeMap::new();
    for container in containers {
        let is_own = |network: &&KnownNetwork| {
            network.engine == container.engine && !network.engine_driver.is_empty() && container.is_in(network)
        };
        for network in inventory.networks.iter().map(Rc::as_ref).filter(is_own).filter(|own| !own.is_default()) {
            // cnm's networks are closed to each other, whereas podman's own are open.
            if network.engine == Engine::Podman && !["bridge", "macvlan", "ipvlan"].contains(&&*network.engine_driver) {
                driver = "-d cnm-bridge ";
            }
            if network.driver != "bridge" {
                continue;
            }
            for (key, value) in &network.options {
                if key == "isolate" && value == "strict" {
                    options.insert(key, value);
                } else if KEPT_OPTIONS.contains(&key.as_str()) && !["0", "false"].contains(&value.as_str()) {
                    options.entry(key).or_insert(value);
                }
            }
        }
    }
    let options = options.iter().map(|(key, value)| format!("-o {} ", quote(&format!("{key}={value}"))));
    driver.to_owned() + &String::from_iter(options)
}

fn can_connect(inventory: &Inventory, container: &KnownContainer, network: &KnownNetwork) -> bool {
    let is_of_engine = |known: &KnownNetwork| known.is_same_as(network) && known.engine == container.engine;
    can_be_connected(container) && inventory.networks.iter().any(|known| is_of_engine(known))
}

/// Whether `network connect` helps. It fails with the host's network, and for a podman container without networks. A
/// systemd unit's next container would lack the network again.
fn can_be_connected(container: &KnownContainer) -> bool {
    !container.uses_host_network
        && !container.is_of_unit
        && (container.engine != Engine::Podman || !container.attachments.is_empty())
}

fn connect_command(engine: &str, container: &KnownContainer, network: &str, alias: Option<&str>) -> String {
    let name = quote(container.infra_container.as_deref().unwrap_or(container.owner_name()));
    let alias = alias.map(|alias| format!("--alias {} ", quote(alias))).unwrap_or_default();
    let command = format!("{engine} network connect {alias}{network} {name}");
    // Docker refuses a second network for a container that is in the network `none`.
    if container.engine == Engine::Docker && container.attachments.is_empty() && container.addresses.is_empty() {
        return format!("docker network disconnect none {name} && {command}");
    }
    command
}

/// Returns a valid name like `wanted` that no network has.
fn unused_name(inventory: &Inventory, wanted: &str) -> String {
    let wanted = wanted.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    let mut name = wanted.trim_start_matches('-').to_owned();
    while inventory.networks.iter().any(|network| network.name == name) {
        name += "-2";
    }
    name
}
