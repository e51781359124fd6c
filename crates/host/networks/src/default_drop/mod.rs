//! Reports which networks and published ports other programs' firewalls block, and how to change that.
//!
//! A firewall like ufw drops forwarded packets by default, which includes packets to published ports. A port is "open"
//! if cnm has added an accept rule for it to the firewall's chain. It is "closed" if the administrator must allow it.
//! The setting `acceptPublishedPorts` chooses between the two.

pub mod ufw_rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use cni_protocol::{Code, Error};
use cni_runtime::cache::{Cache, SavedResult};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::state_directory;
use cni_runtime::views::GatewayMode;
use model::{Family, Protocol, ingress_addresses};
use netfilter::commands::Admitted;
use netfilter::refusal::Refusal;
use netfilter::settings::permission::{Applier, Permission};
use netfilter::settings::{ALLOWED_TABLES, FILE};
use netfilter::{DefaultDropChain, HostFirewall, Redirection};
use serde::{Serialize, Serializer};
use system::message::short_list;

use crate::cluster::agent;
use crate::properties::{forwarding_device, has_family, has_pod_routes};

const MAX_PORTS_IN_MESSAGE: usize = 20;
/// A placeholder for an unknown container port: the container runs on another host, and `overlay-agent` has not
/// reported the port.
const UNKNOWN_PORT: u16 = 0;

/// A chain of another program's firewall that drops forwarded packets by default, by its policy or a catch-all rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ChainPorts {
    /// The names of the chain and its table, for messages.
    pub chain: String,
    /// Whether ufw manages this chain: the chain is iptables' `FORWARD`, and ufw is active.
    #[serde(rename = "ufw")]
    pub has_ufw: bool,
    /// The published ports that cnm accepts before the chain's policy or catch-all rule can drop them. The chain's
    /// other rules can still refuse a packet. Each port is serialised like `8080/tcp`.
    #[serde(serialize_with = "serialize_ports")]
    pub open: Vec<Redirection>,
    /// The published ports for which cnm adds no accept rule. They are reachable only if one of the firewall's own
    /// rules allows them.
    #[serde(serialize_with = "serialize_ports")]
    pub closed: Vec<Redirection>,
    /// The remedy that opens ports in `closed`, if they are closed only because the host's settings do not decide.
    #[serde(skip)]
    remedy: Option<String>,
}

/// Returns other programs' chains whose policy or catch-all rule drops forwarded packets.
///
/// Omits firewalld's chains, and the nftables tables in the setting `forbiddenTables`.
pub fn default_drop_chains() -> Result<Vec<ChainPorts>, Error> {
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let chains_per_family = firewall.default_drop_chains()?;
    if chains_per_family.is_empty() {
        return Ok(Vec::new());
    }
    let ports = forwarded_ports(&mut firewall)?;
    let is_any_undecided = chains_per_family.iter().any(|chain| chain.undecided.is_some());
    let kept_closed = if is_any_undecided { firewall.subnets_kept_closed()? } else { Vec::new() };
    let pod_addresses = read_pod_addresses();

    let mut chains = Vec::new();
    // `chains_per_family` lists a chain once for each IP family.
    for family_chains in chains_per_family.chunk_by(|one, next| one.name == next.name) {
        let mut chain = ChainPorts {
            chain: family_chains[0].name.clone(),
            has_ufw: family_chains[0].has_ufw,
            ..ChainPorts::default()
        };
        for port in &ports {
            let address = port.target.ip();
            let Some(family_chain) =
                family_chains.iter().find(|family_chain| family_chain.family == Family::of(address))
            else {
                continue;
            };
            if family_chain.is_opened_for(address) {
                chain.open.push(port.clone());
                continue;
            }

            chain.closed.push(port.clone());
            if let Some(permission) = &family_chain.undecided
                && chain.remedy.is_none()
                && !kept_closed.iter().any(|subnet| subnet.contains(&address))
            {
                let applier = if pod_addresses.contains(&address) { Applier::Pod } else { Applier::Repair };
                chain.remedy = Some(firewall.advise_granting(permission, applier)?);
            }
        }
        chains.push(chain);
    }
    Ok(chains)
}

/// Whether cnm adds accept rules for a network to other programs' chains, where the host's settings allow that.
pub fn has_accept_rules(network: &NetworkConfig, family: Family) -> bool {
    network.has_plugin(PluginKind::Firewall)
        || network.driver_conf().gateway_mode(family).is_some()
        || has_pod_routes(network)
}

/// Whether a network's gateway mode lets other machines connect to its containers' own addresses of a `family`.
fn is_reached_directly(network: &NetworkConfig, family: Family) -> bool {
    matches!(network.driver_conf().gateway_mode(family), Some(GatewayMode::NatUnprotected | GatewayMode::Routed))
}

/// Returns the remedy that lists a refusal's table in `allowedTables`, if cnm would then accept the packets from
/// `source`.
pub fn advise_allowing_table(refusal: &Refusal, source: IpAddr) -> Result<Option<String>, Error> {
    Ok(HostFirewall::new(linux::is_own_address).advise_allowing_table(refusal, source)?)
}

/// Returns a warning for each chain that blocks a network's containers or their published ports, because the host's
/// settings do not decide about that chain. The chain's own rules may accept the packets, which only a probe can show.
pub fn find_undecided_chains(network: &NetworkConfig) -> Result<Vec<(Permission, Error)>, Error> {
    find_undecided_chains_of(network, &Family::BOTH)
}

/// Returns the warning of [`find_undecided_chains`] for a chain that closes the unpublished ports which a network's
/// gateway mode opens.
pub fn find_chain_that_closes_direct_access(network: &NetworkConfig) -> Result<Option<Error>, Error> {
    let families = Vec::from_iter(Family::BOTH.into_iter().filter(|family| is_reached_directly(network, *family)));
    let mut warnings = find_undecided_chains_of(network, &families)?.into_iter();
    let Some((_, warning)) = warnings.find(|(permission, _)| *permission == Permission::PublishedPorts) else {
        return Ok(None);
    };
    let msg = format!("{}; if they do, \"acceptPublishedPorts\": false ends this warning", warning.msg);
    Ok(Some(Error { msg, ..warning }))
}

fn find_undecided_chains_of(network: &NetworkConfig, families: &[Family]) -> Result<Vec<(Permission, Error)>, Error> {
    if families.is_empty() || forwarding_device(network).is_none() {
        return Ok(Vec::new());
    }
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let mut chains = firewall.default_drop_chains()?;
    chains.retain(|chain| families.contains(&chain.family));
    chains.retain(|chain| has_family(network, chain.family) && has_accept_rules(network, chain.family));

    let mut warnings: Vec<(Permission, Error)> = Vec::new();
    for DefaultDropChain { name, family, undecided, .. } in chains {
        let Some(permission) = undecided else { continue };
        let effect = match permission {
            Permission::Table(_) => format!("{ALLOWED_TABLES} does not list that table, so containers are cut off"),
            Permission::PublishedPorts if network.accept_published_ports().is_some() => continue,
            Permission::PublishedPorts if is_reached_directly(network, family) => {
                "cnm opens no ports there, so other machines cannot reach the containers".to_owned()
            }
            Permission::PublishedPorts => "cnm opens no ports there, so published ports are closed".to_owned(),
        };
        if warnings.iter().any(|(known, _)| *known == permission) {
            continue;
        }
        let msg = format!("{name} drops by default, and {effect} unless your own rules accept their packets");
        let applier = if has_pod_routes(network) { Applier::Pod } else { Applier::Repair };
        let remedy = firewall.advise_granting(&permission, applier)?;
        warnings.push((permission, Error::new(Code::LimitedConnectivity, msg).with_details(remedy)));
    }
    Ok(warnings)
}

/// Returns the addresses of this node's Kubernetes pods, from the saved results. The set is empty if those results
/// cannot be read.
fn read_pod_addresses() -> BTreeSet<IpAddr> {
    let content = Cache::new(state_directory()).read_network(pod_routes::NETWORK).unwrap_or_default();
    content.saved_results.iter().flat_map(SavedResult::ips).collect()
}

/// Returns the published ports whose packets the host forwards to containers.
///
/// For a local container, a port's `target` is the container's address and port.
///
/// The result also has the ports that only containers on other hosts publish, through an overlay's routing mesh. The
/// host forwards these ports to virtual addresses in 240.0.0.0/4. This function does not look up the exact address:
/// `target` is always 240.0.0.0, with the container's port, or with `UNKNOWN_PORT` if that port is unknown.
pub fn forwarded_ports(firewall: &mut HostFirewall) -> Result<Vec<Redirection>, Error> {
    let mut ports = firewall.redirections()?;
    let local: BTreeSet<(Protocol, u16)> = ports.iter().map(|port| (port.protocol, port.port)).collect();
    // Other machines cannot reach a port at a loopback address, so its packets are never forwarded.
    ports.retain(|port| !port.host.is_some_and(|host| host.is_loopback()));

    let mut remote = firewall.ingress_ports()?;
    remote.retain(|port| !local.contains(port));
    let container_ports = if remote.is_empty() { BTreeMap::new() } else { ingress_container_ports() };
    for (protocol, port) in remote {
        let container_port = container_ports.get(&(protocol.number(), port)).copied().unwrap_or(UNKNOWN_PORT);
        let target = SocketAddr::new(ingress_addresses(Family::V4).addr(), container_port);
        ports.push(Redirection { protocol, port, host: None, target });
    }
    Ok(ports)
}

/// Asks `overlay-agent` for the ports that are published through a routing mesh. Returns a map from (IP protocol
/// number, host port) to the container port. The map is empty if the agent does not answer.
fn ingress_container_ports() -> BTreeMap<(u8, u16), u16> {
    let Ok(status) = agent::ask_status() else { return BTreeMap::new() };
    let endpoints = status.networks.iter().flat_map(|network| &network.endpoints);
    let ports = endpoints.flat_map(|located| &located.endpoint.ports);
    ports.map(|port| ((port.protocol, port.port), port.target.port())).collect()
}

/// Returns a message with the commands that open these containers' published ports in other programs' firewalls. The
/// message is empty if no port needs such a command.
pub fn advise_opening_ports(saved_results: &[SavedResult]) -> Result<String, Error> {
    // Return early, because listing the ports reads the rules of all networks.
    let chains = HostFirewall::new(linux::is_own_address).default_drop_chains()?;
    if !chains.iter().any(|chain| chain.has_ufw || chain.undecided.is_some()) {
        return Ok(String::new());
    }

    let addresses: BTreeSet<_> = saved_results.iter().flat_map(SavedResult::ips).collect();
    let mut chains = default_drop_chains()?;
    for chain in &mut chains {
        chain.open.clear();
        chain.closed.retain(|port| addresses.contains(&port.target.ip()));
    }
    let undecided = chains.iter().filter(|chain| chain.has_ports() && chain.remedy.is_some());
    Ok(undecided.map(ChainPorts::describe).collect::<String>() + &ufw_advice(&chains))
}

/// Formats each chain's open and closed published ports, followed by the ufw commands that open the closed ports.
pub fn describe(chains: &[ChainPorts]) -> String {
    let text: String = chains.iter().map(ChainPorts::describe).collect();
    text + &ufw_advice(chains)
}

/// Returns the advice for the published ports that ufw blocks unless a `ufw route allow` rule opens them.
fn ufw_advice(chains: &[ChainPorts]) -> String {
    let ports = &Vec::from_iter(chains.iter().filter(|chain| chain.has_ufw).flat_map(|chain| chain.closed.clone()));
    if ports.is_empty() {
        return String::new();
    }
    format!(
        "ufw blocks other machines from reaching {}, unless a `ufw route` rule allows them\n\
         to allow access, run the commands below. Each command opens a port to every client, on all containers and \
         routed networks; to narrow a command, add `from CLIENT`, or replace `any` with a container's address:\n{}",
        format_ports(ports),
        ufw_commands(ports)
    )
}

/// Formats the `ufw route allow` commands that open `ports`, one indented line for each port range. The commands name
/// the container port rather than the host port, because ufw filters after DNAT.
fn ufw_commands(ports: &[Redirection]) -> String {
    let targets: BTreeSet<(Protocol, u16)> = ports.iter().map(|port| (port.protocol, port.target.port())).collect();
    let targets = Vec::from_iter(targets.into_iter().filter(|(_, port)| *port != UNKNOWN_PORT));
    let mut text = String::new();
    for range in targets.chunk_by(|(protocol, port), next| *next == (*protocol, port.wrapping_add(1))) {
        let (protocol, first) = range[0];
        let (_, last) = range[range.len() - 1];
        text += &if protocol == Protocol::Sctp {
            let numbers = if first == last { first.to_string() } else { format!("{first}:{last}") };
            format!(
                "  ufw has no command for {numbers}/sctp: set `acceptPublishedPorts` to true in the network's \
                 `firewall` plugin\n"
            )
        } else {
            format!(
                "  {}\n",
                Admitted { client: None, server: None, ports: first..=last, protocol }.in_ufw("route allow")
            )
        };
    }
    text
}

impl ChainPorts {
    /// Whether this firewall chain filters the packets of at least one published port, be it open or closed.
    pub fn has_ports(&self) -> bool {
        !self.open.is_empty() || !self.closed.is_empty()
    }

    /// Formats the chain's open and closed published ports, with advice on how to change that.
    pub(crate) fn describe(&self) -> String {
        let mut text = format!("{} drops by default\n", self.chain);
        if !self.closed.is_empty() {
            text += &format!(
                "  published ports that are closed unless your own firewall rules open them: {}\n",
                format_ports(&self.closed)
            );
        }
        if let Some(remedy) = &self.remedy {
            text += &format!("  {remedy}\n");
        }
        if !self.open.is_empty() {
            let open = format_ports(&self.open);
            text += &format!(
                "  published ports that cnm has opened (the chain's own rules can still refuse a client): {open}\n  \
                 to keep them closed, set \"acceptPublishedPorts\": false in {FILE}, or in the network's `firewall` \
                 plugin (which overrides that file)\n"
            );
        }
        text
    }
}

/// Formats each host port like `8080/tcp`. The list is sorted, and has no duplicates.
fn port_labels(ports: &[Redirection]) -> Vec<String> {
    let numbers: BTreeSet<(u16, Protocol)> = ports.iter().map(|port| (port.port, port.protocol)).collect();
    numbers.iter().map(|(port, protocol)| format!("{port}/{protocol}")).collect()
}

fn serialize_ports<S: Serializer>(ports: &[Redirection], serializer: S) -> Result<S::Ok, S::Error> {
    port_labels(ports).serialize(serializer)
}

/// Formats the host ports as one list for a message. A long list is truncated.
pub(crate) fn format_ports(ports: &[Redirection]) -> String {
    short_list(port_labels(ports), MAX_PORTS_IN_MESSAGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ufw_gets_the_containers_ports_and_ranges_of_them() {
        let port = |(protocol, to)| Redirection { protocol, port: 1, host: None, target: ([10, 0, 0, 2], to).into() };
        let ports = [(Protocol::Tcp, 81), (Protocol::Tcp, 80), (Protocol::Tcp, 80), (Protocol::Udp, 82)].map(port);
        let expected = "  ufw route allow to any port 80:81 proto tcp\n  ufw route allow to any port 82 proto udp\n";
        assert_eq!(ufw_commands(&ports), expected);
    }
}
