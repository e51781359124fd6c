//! Checks a new network for invalid settings and for conflicts with other networks, and adds missing subnets.

use std::net::IpAddr;

use cni_protocol::json::Node;
use cni_protocol::{Command, Error, Version};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{ContainerVariables, Runtime};
use cni_runtime::views::BANDWIDTH_KEYS;
use ipnet::IpNet;
use model::Family;
use model::keys::bridge::BRIDGE;
use serde_json::json;

use crate::cluster::definitions;
use crate::cni_status::{check_plugins, is_invalid_configuration, safety_keys};
use crate::create::pool::{Pools, derived_overlay_subnet, derived_ula};
use crate::create::settings::CreateSettings;
use crate::new_network::error::{Cause, NetworkError};
use crate::new_network::options::{ENABLE_IPV4, ENABLE_IPV6, replace_key_with_option};
use crate::new_network::{Driver, Families, NewSubnet, dns_plugin, mtu};
use crate::store::subnets::{self, UsedSubnet, find_overlap};
use crate::store::unlisted::Unlisted;

/// The maximum length of a new network's name.
///
/// Runtimes save results in files named `NETWORK-ID-INTERFACE`. A file name has at most 255 bytes, of which the
/// container id takes 64 and the interface name up to 15.
const MAX_NAME_LENGTH: usize = 174;

/// Checks that a network's name is not too long.
pub fn check_name_length(name: &str) -> Result<(), Error> {
    if name.len() <= MAX_NAME_LENGTH {
        return Ok(());
    }
    Err(Error::config(format!("the network's name is too long: it has {} characters", name.len()))
        .with_details(format!("use at most {MAX_NAME_LENGTH}, because it becomes a part of file names")))
}

/// Checks a new network for conflicts with this host's `networks`, with the files that this list lacks, and with the
/// cluster's overlays.
pub fn check_conflicts(runtime: &Runtime, new: &NetworkConfig, networks: &[NetworkConfig]) -> Result<(), Error> {
    check_unlisted_networks(runtime, new, networks)?;
    check_bridge(new, networks)?;
    definitions::check_against_cluster(runtime, new)
}

/// The VLAN of a bridge port for which no VLAN is configured.
const DEFAULT_VLAN: u16 = 1;

/// Checks that no existing network uses the new network's bridge. A new network may share a bridge if it has a VLAN of
/// its own, or `mode=unmanaged`.
fn check_bridge(new: &NetworkConfig, networks: &[NetworkConfig]) -> Result<(), Error> {
    let conf = new.driver_conf();
    let Some(name) = conf.bridge() else { return Ok(()) };
    if conf.is_unmanaged()? {
        return Ok(());
    }

    let primary_name = new.primary_bridge_name().unwrap_or_else(|| name.to_owned());
    for other in networks.iter().filter(|other| other.primary_bridge_name().as_ref() == Some(&primary_name)) {
        let Some(vlan) = conf.vlan() else {
            return Err(Error::config(format!("network {} has the bridge {name} already", other.name))
                .with_details("choose another name for the bridge, or leave it out"));
        };
        if vlan == other.driver_conf().vlan().unwrap_or(DEFAULT_VLAN) {
            return Err(Error::config(format!("network {} has VLAN {vlan} of the bridge {name} already", other.name))
                .with_details("choose another VLAN or another bridge"));
        }
    }
    Ok(())
}

/// Checks that the new network's name and bridge are not in a file that `networks` lacks: a file of nerdctl, or an
/// invalid file. Two networks of one name would share their address reservations and firewall rules.
fn check_unlisted_networks(runtime: &Runtime, new: &NetworkConfig, networks: &[NetworkConfig]) -> Result<(), Error> {
    let unlisted = Unlisted::read(runtime, networks)?;
    // Docker's driver saves a network before it learns the network's name, so the file may be the new network's own.
    if let Some(file) = unlisted.find_file(&new.name).filter(|file| *file != new.file.as_path()) {
        return Err(Error::config(format!("network {} exists already, in {}", new.name, file.display()))
            .with_details("choose another name"));
    }

    let conf = new.driver_conf();
    if let Some(bridge) = conf.bridge()
        && !conf.is_unmanaged()?
        && let Some(file) = unlisted.invalid_files.iter().find(|file| file.values(BRIDGE.name).contains(&bridge))
    {
        return Err(Error::config(format!("the invalid file {} has the bridge {bridge} already", file.path.display()))
            .with_details("correct or delete that file"));
    }
    let others: Vec<NetworkConfig> = unlisted.networks.into_iter().filter(|other| other.file != new.file).collect();
    check_bridge(new, &others)
}

/// Checks that the burst of each bandwidth limit is large enough for one packet of the network's MTU. The kernel drops
/// every packet that is larger than the burst.
pub fn check_bursts(network: &NetworkConfig) -> Result<(), NetworkError> {
    /// The size of an Ethernet header with a VLAN tag, in bytes.
    const HEADER_BYTES: u64 = 18;
    let mtu = u64::from(network.driver_conf().mtu().unwrap_or(mtu::DEFAULT));
    let Some(bandwidth) = network.plugin(PluginKind::Bandwidth) else { return Ok(()) };
    let conf = Node::root(&bandwidth.conf);
    for (rate_key, burst_key) in BANDWIDTH_KEYS {
        let Ok(Some(rate)) = rate_key.get(&conf) else { continue };
        let Ok(Some(burst)) = burst_key.get(&conf) else { continue };
        let key = burst_key.name;
        // The kernel stores the burst as a duration: the time needed to send the burst at `rate`. That duration is
        // rounded down to whole microseconds, and again to scheduler ticks, so the burst can shrink slightly. Therefore
        // require room for one packet plus a margin of two microseconds, converted to bits.
        let margin_bits = rate / 500_000;
        let packet_bits = mtu.saturating_add(HEADER_BYTES).saturating_mul(8);
        let min_burst = packet_bits.saturating_add(margin_bits);
        if rate != 0 && burst < min_burst {
            let error = Error::config(format!(
                "option {key}: a burst of {burst} bits is too small for one packet of {mtu} bytes, so full-size \
                 packets would be dropped"
            ))
            .with_details(format!("use at least {min_burst}, or leave the option out"));
            return Err(NetworkError::of_options(&[key], error));
        }
    }
    Ok(())
}

/// Checks that a new network's plugins are installed and accept its configuration.
///
/// Returns any other problem of the host, such as a stopped daemon. If it persists, the first container's ADD fails.
pub fn check_configuration(runtime: &Runtime, network: &NetworkConfig) -> Result<Option<Error>, NetworkError> {
    network.plugins.iter().try_for_each(|plugin| runtime.find(plugin).map(drop))?;
    safety_keys::check_protections(network)?;
    safety_keys::warn(runtime, network);
    match check_plugins(runtime, network) {
        Err(error) if is_invalid_configuration(&error) => {
            Err(replace_key_with_option(error, &network.metadata.options, None))
        }
        checked => Ok(checked.err()),
    }
}

/// Whether container DNS is available: the plugin `dnsname` is installed and its STATUS succeeds. If not, the user gets
/// a note with the reason.
pub fn has_dns(runtime: &Runtime) -> bool {
    let list = json!({"cniVersion": Version::V1_1_0.as_str(), "name": "dns", "plugins": [dns_plugin()]});
    let status = NetworkConfig::from_saved(list.to_string().as_bytes(), &runtime.config_dir).and_then(|network| {
        let plugin = network.main_plugin();
        runtime.call(Command::Status.as_str(), plugin, &plugin.request(&network), &ContainerVariables::default())
    });
    if let Err(error) = &status {
        runtime.note(format!("containers will not find each other by name: {error}"));
    }
    status.is_ok()
}

/// Checks the subnets that the user has chosen for a network, and adds a free subnet for each enabled address family
/// that has none.
///
/// `families` says which address families the user has explicitly enabled or disabled. As in Docker, subnets of a
/// disabled family are dropped. A family that `families` leaves open gets this default:
///
/// - IPv6 is enabled if the user has given an IPv6 subnet.
/// - IPv4 is enabled, unless the user has given only IPv6 subnets and no `--ipv6`.
///
/// `flag_addresses` are the addresses in the user's other flags, such as `--gateway`, which must be in the subnets.
///
/// # Errors
/// If a subnet overlaps a subnet in use, no free subnet is left, or both families are disabled.
pub fn complete_subnets(
    runtime: &Runtime,
    name: &str,
    driver: Driver,
    mut subnets: Vec<NewSubnet>,
    families: Families,
    flag_addresses: &[IpAddr],
    networks: &[NetworkConfig],
) -> Result<Vec<NewSubnet>, NetworkError> {
    for NewSubnet { subnet, .. } in subnets.extract_if(.., |new| families.excludes(new.subnet.addr())) {
        let version = if subnet.addr().is_ipv6() { 6 } else { 4 };
        runtime.note(format!("the subnet {subnet} is not used, because IPv{version} is switched off"));
    }

    let mut used = subnets::of_networks(runtime, networks)?;
    // A network that the host routes must not overlap the host's addresses and routes. Networks like macvlan are
    // exempt, because they usually share the subnet of the host's LAN.
    if driver.is_routed_by_host() {
        used.extend(subnets::of_host()?);
    }
    for NewSubnet { subnet, .. } in &subnets {
        refuse_unspecified_address(subnet)?;
        check_free(subnet, &used)?;
        used.push(UsedSubnet { subnet: *subnet, user: format!("subnet {subnet} of this command") });
    }

    let has_v4_subnet = subnets.iter().any(|new| new.subnet.addr().is_ipv4());
    let has_v6_subnet = subnets.iter().any(|new| new.subnet.addr().is_ipv6());
    let wants_v4 = families.v4.unwrap_or(families.v6 == Some(true) || !has_v6_subnet);
    let wants_v6 = families.v6.unwrap_or(has_v6_subnet);
    if !wants_v4 && !wants_v6 {
        let error = Error::config("the network would have neither IPv4 nor IPv6 addresses")
            .with_details("leave out --ipv4=false and com.docker.network.enable_ipv4=false, or add --ipv6");
        return Err(NetworkError::of_options(&[ENABLE_IPV4, ENABLE_IPV6], error));
    }

    if wants_v4 && !has_v4_subnet {
        let subnet = free_ipv4_subnet(runtime, name, driver, &used, flag_addresses)?;
        subnets.insert(0, subnet.into());
    }
    if wants_v6 && !has_v6_subnet {
        let pools = CreateSettings::read()?.pools();
        let subnet =
            take_from(runtime, &pools, Family::V6, driver, &used, flag_addresses).unwrap_or_else(|| derived_ula(name));
        check_free(&subnet, &used)?;
        subnets.push(subnet.into());
    }
    for server in subnets::host_dns_servers() {
        if driver.is_routed_by_host() && subnets.iter().any(|new| new.subnet.contains(&server)) {
            runtime.warn(format!("network {name}: {}", subnets::describe_hidden_dns_server(server)));
        }
    }
    Ok(subnets)
}

/// Returns a free subnet of the `pools`, and prefers one that hides no DNS server of the host.
fn take_from(
    runtime: &Runtime,
    pools: &Pools,
    family: Family,
    driver: Driver,
    used: &[UsedSubnet],
    flag_addresses: &[IpAddr],
) -> Option<IpNet> {
    let first = pools.next_free(family, used)?;
    // An overlay's subnet must be the same on all hosts, so it cannot avoid one host's servers.
    if !driver.is_routed_by_host() || driver == Driver::Overlay {
        return Some(first);
    }
    // The user counts on this subnet, and the flags would be invalid with any other.
    if flag_addresses.iter().any(|address| first.contains(address)) {
        return Some(first);
    }

    let servers = subnets::of_host_dns_servers();
    if let Some(server) = find_overlap(&servers, &first)
        && let Some(other) = pools.next_free(family, &[used, &servers].concat())
    {
        runtime.note(format!(
            "the subnet is {other}, because {first} would hide the {}; if that server is this network's gateway or \
             container, remove the network and create it with --subnet {first}",
            server.user
        ));
        return Some(other);
    }
    Some(first)
}

/// Chooses an unused IPv4 subnet. An overlay's subnet is derived from its name; other drivers use the address pools.
fn free_ipv4_subnet(
    runtime: &Runtime,
    name: &str,
    driver: Driver,
    used: &[UsedSubnet],
    flag_addresses: &[IpAddr],
) -> Result<IpNet, Error> {
    if driver == Driver::Overlay {
        let subnet = derived_overlay_subnet(name);
        check_free(&subnet, used).map_err(|error| {
            error.error.with_details("choose a --subnet that is free on all hosts, and use it on each of them")
        })?;
        return Ok(subnet);
    }
    let pools = CreateSettings::read()?.pools();
    let subnet = take_from(runtime, &pools, Family::V4, driver, used, flag_addresses);
    // A driver like macvlan connects the containers directly to the host's LAN. The user probably wants the LAN's
    // subnet rather than one from the pools, so point to `--subnet`.
    if let Some(subnet) = subnet
        && !driver.is_routed_by_host()
    {
        runtime.note(format!(
            "containers get addresses from {subnet}; to put them in the parent interface's LAN, pass that LAN's \
             subnet with --subnet, or use --ipam-driver dhcp"
        ));
    }
    subnet.ok_or_else(|| {
        Error::config(format!("there is no free subnet in the address pools ({})", pools.names())).with_details(
            "choose a subnet with --subnet, or add a pool to /etc/cni/cnm.toml (see cnm network create --help)",
        )
    })
}

/// Refuses subnets like `0.0.0.0/24` and `::/64`. In Docker 29 they mean "any free subnet of this size", which cnm does
/// not support.
fn refuse_unspecified_address(subnet: &IpNet) -> Result<(), Error> {
    if !subnet.network().is_unspecified() || subnet.prefix_len() == 0 {
        return Ok(());
    }
    Err(Error::config(format!("subnet {subnet}: a prefix length without an address is not supported"))
        .with_details("write a subnet like 10.7.0.0/24, or leave out --subnet to get a free one"))
}

fn check_free(subnet: &IpNet, used: &[UsedSubnet]) -> Result<(), NetworkError> {
    let Some(other) = find_overlap(used, subnet) else { return Ok(()) };
    let error = Error::config(format!("subnet {subnet} overlaps {}", other.user))
        .with_details("choose another --subnet, or leave it out to get a free one");
    Err(NetworkError { error, cause: Cause::SubnetInUse })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::network_after_loopback;

    #[test]
    fn a_bridge_after_loopback_is_in_use() {
        let nomad = network_after_loopback(r#"{"type": "bridge", "bridge": "nomad"}"#);
        let other = network_after_loopback(r#"{"type": "bridge", "bridge": "other"}"#);
        assert!(check_bridge(&nomad, &[other]).is_ok());
        let error = check_bridge(&nomad, std::slice::from_ref(&nomad)).unwrap_err();
        assert_eq!(error.msg, format!("network {} has the bridge nomad already", nomad.name));
    }

    #[test]
    fn networks_share_a_bridge_only_in_different_vlans() {
        let network = |keys: &str| network_after_loopback(&format!(r#"{{"type": "bridge", {keys}}}"#));
        for (existing, new, conflict) in [
            (r#""bridge": "br0", "vlan": 7"#, r#""bridge": "br0", "vlan": 8"#, None),
            (r#""bridge": "br0", "vlan": 7"#, r#""bridge": "br1", "vlan": 7"#, None),
            (r#""bridge": "br0", "vlan": 7"#, r#""bridge": "br0", "vlan": 7"#, Some("VLAN 7 of the bridge br0")),
            (r#""bridge": "br0", "vlan": 7"#, r#""bridge": "br0", "vlan": 7, "unmanaged": true"#, None),
            (r#""bridge": "br0""#, r#""bridge": "br0", "vlan": 7"#, None),
            (r#""bridge": "br0""#, r#""bridge": "br0", "vlan": 1"#, Some("VLAN 1 of the bridge br0")),
            (r#""bridge": "br0""#, r#""bridge": "br0", "vlan": 0"#, Some("the bridge br0")),
            (r#""vlan": 7"#, r#""bridge": "cni0", "vlan": 7"#, Some("VLAN 7 of the bridge cni0")),
        ] {
            let expected =
                conflict.map(|conflict| format!("network {} has {conflict} already", network(existing).name));
            let error = check_bridge(&network(new), &[network(existing)]).err();
            assert_eq!(error.map(|error| error.msg), expected, "{existing}; {new}");
        }
    }
}
