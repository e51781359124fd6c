//! Implements `create`, the command of cnm's network driver that podman runs during `podman network create`. The
//! command validates the new network, and fills in the settings that the user has left out.

use std::collections::BTreeMap;

use cni_protocol::{Code, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::{Metadata, Origin};
use cni_runtime::runtime::{Runtime, is_rootless_podman};
use ipnet::IpNet;
use model::ALLOW_LIST_KEYS;
use model::keys::bridge::{BRIDGE, GATEWAY_MODE_IPV4, GATEWAY_MODE_IPV6};
use networks::cluster::definitions;
use networks::connect::mistakes::warn_of_missing_cluster;
use networks::create::checks::{check_bursts, check_configuration, check_conflicts, complete_subnets, has_dns};
use networks::create::defaults::{Choices, Defaults};
use networks::create::next_hops::check_next_hops;
use networks::engines::multi_engine;
use networks::new_network::error::{Cause, NetworkError};
use networks::new_network::{
    Driver, Families, INTERFACE_PREFIX, IpamDriver, NewNetwork, NewSubnet, Route, check_replacement, families,
};
use networks::store;
use networks::store::holders;
use networks::store::podman::{PodmanNetwork, find_wrong_parent};
use serde_json::Value;

use crate::document::NetworkDocument;
use crate::rootless::{find_interface_problem, refuse_rootless_overlay};

/// The label on networks that docker compose creates. The driver tries to enable container DNS for these networks even
/// if `dns_enabled` is false, because podman's Docker-compatible API always turns that flag off for third-party
/// drivers.
const COMPOSE_LABEL: &str = "com.docker.compose.network";
/// The prefix of labels that are treated as driver options. podman's Docker-compatible API passes labels to third-party
/// drivers, but no options.
const OPTION_LABEL_PREFIX: &str = "cnm.";

/// Checks a new network, and returns the description that podman saves.
///
/// # Errors
/// If the network is not valid, its subnet is already in use, or a plugin is missing.
pub(crate) fn create(runtime: &Runtime, driver: Driver, request: Value) -> Result<Value, Error> {
    refuse_rootless_overlay(driver)?;
    // The new network must not inherit the addresses of a removed network with its name.
    holders::delete_stale_copies().unwrap_or_else(|error| runtime.warn(error));
    let mut network: PodmanNetwork = serde_json::from_value(request.clone()).map_err(|error| {
        Error::config(format!("cannot parse podman's description of the network: {error}"))
            .with_details("please report this as a bug in cnm, with the output of `podman version`")
    })?;
    // `document` is podman's raw JSON, which becomes the response. `network` is the same JSON in parsed form, which is
    // validated below. So each added option must go into both.
    let mut document = NetworkDocument::new(request);
    if network.implies_dhcp(driver) {
        network.use_dhcp();
        document.use_dhcp();
    }
    for (label, value) in network.labels.iter().flatten() {
        if let Some(option) = label.strip_prefix(OPTION_LABEL_PREFIX) {
            document.set_option(option, value);
            let replaced = network.options.get_or_insert_default().insert(option.to_owned(), value.clone());
            if let Some(replaced) = replaced {
                check_replacement(runtime, option, &replaced, value)
                    .map_err(|error| error.context(format!("label {label}")))?;
            }
        }
    }

    let mut options = network.options.clone().unwrap_or_default();
    if options.contains_key(INTERFACE_PREFIX) {
        return Err(Error::config(format!("option {INTERFACE_PREFIX}: podman chooses the names of interfaces"))
            .with_details("set the name per container: podman run --network NETWORK:interface_name=net0"));
    }

    let driver_with_mode = driver.with_mode(&options)?;
    if driver_with_mode == Driver::Bridge && needs_no_gateway(&network, &options) {
        for key in [GATEWAY_MODE_IPV4.name, GATEWAY_MODE_IPV6.name] {
            options.insert(key.to_owned(), "isolated".to_owned());
        }
    }

    let choices = Choices {
        driver: driver_with_mode,
        internal: network.internal,
        dhcp: network.ipam_driver() == IpamDriver::Dhcp,
        other_ipam: None,
        families: network.families().or(Families::of_subnets(&network.to_new_network(driver).subnets)),
    };
    let defaults = Defaults::add(&choices, &mut options, Defaults::read_options(runtime, &network.name, driver)?);
    document.set_options(&options);
    network.options = Some(options);
    validate_and_complete(runtime, driver, &network, document).map_err(|error| defaults.explain(error))
}

fn wants_dns(network: &PodmanNetwork) -> bool {
    network.dns_enabled || network.labels.as_ref().is_some_and(|labels| labels.contains_key(COMPOSE_LABEL))
}

/// Whether the host gets no address in a new bridge network. As with podman's own driver, that is so with `--internal`
/// and `--disable-dns`, unless the user has chosen a gateway. A gateway mode or an allow-list is such a choice, too.
fn needs_no_gateway(network: &PodmanNetwork, options: &BTreeMap<String, String>) -> bool {
    let mode_names = [GATEWAY_MODE_IPV4.declaration.option_names, GATEWAY_MODE_IPV6.declaration.option_names].concat();
    let has_option = mode_names.iter().chain(&ALLOW_LIST_KEYS).any(|name| options.contains_key(*name));
    let has_gateway = network.subnets.iter().flatten().any(|subnet| subnet.gateway.is_some());
    network.internal && !wants_dns(network) && !has_option && !has_gateway
}

/// Validates a new network, and returns `document` with the subnets, the MTU, `internal` and `dns_enabled` filled in.
/// The caller must have added the default options from `cnm.toml`.
fn validate_and_complete(
    runtime: &Runtime,
    driver: Driver,
    network: &PodmanNetwork,
    mut document: NetworkDocument,
) -> Result<Value, NetworkError> {
    let ipam_driver = network.ipam_driver();
    let networks = store::networks(runtime)?;
    let mut new = network.to_new_network(driver);
    let options_before_inheriting = new.options.clone();
    let existing = multi_engine::inherit_options(runtime, &mut new, Origin::Podman, &networks)?;
    for (name, value) in new.options.iter().filter(|(name, _)| !options_before_inheriting.contains_key(*name)) {
        document.set_option(name, value);
    }

    if ipam_driver == IpamDriver::Dhcp && new.driver == Driver::Bridge && !names_bridge(&new) {
        return Err(Error::config("--ipam-driver dhcp: a new bridge is not connected to a DHCP server")
            .with_details("use -d cnm-macvlan, or a bridge of the LAN: -o mode=unmanaged --interface-name BRIDGE")
            .into());
    }
    let has_subnets = network.ipv6_enabled || network.subnets.iter().flatten().next().is_some();
    if ipam_driver == IpamDriver::Dhcp && has_subnets {
        return Err(Error::config("--ipam-driver dhcp: the DHCP server chooses the addresses (IPv4 only)")
            .with_details("leave out --subnet and --ipv6")
            .into());
    }
    if !matches!(ipam_driver, IpamDriver::NoAddresses | IpamDriver::Dhcp) {
        let families = network.families().or(families(&new.options)?);
        if existing.is_none() {
            new.subnets = choose_subnets(runtime, &new, families, &network.routes(driver)?, &networks)?;
        } else if network.ipv6_enabled && new.subnets.iter().all(|new| new.subnet.addr().is_ipv4()) {
            return Err(Error::config(format!("network {} exists already, without IPv6", new.name))
                .with_details("to use that network, leave out --ipv6; otherwise choose another name")
                .into());
        }
        document.set_subnets(&new.subnets);
    }

    new.dns = wants_dns(network) && has_dns(runtime);
    document.set_flags(&new);
    if driver == Driver::Bridge && !definitions::MTU_OPTION_NAMES.iter().any(|name| new.options.contains_key(*name)) {
        // Postpone the choice of the MTU. When `setup` connects the first container, it derives the
        // MTU from the uplink. Choosing the MTU here would be wrong for rootless podman, which runs `setup` in another
        // network namespace with a different uplink.
        document.postpone_mtu();
    }

    networks::create::checks::check_name_length(&new.name)?;
    // Build the CNI configuration for the checks below. It is not saved: each `setup` generates it again.
    let mut conflist = new.conflist()?;
    network.add_routes(driver, &mut conflist)?;
    check_next_hops(runtime, &new, &network.routes(driver)?)?;
    conflist.choose_missing_mtu();

    let config = conflist.to_network(&runtime.config_dir)?;
    check_bursts(&config)?;
    // podman does not report the removal of an earlier network with this name.
    networks::remove::delete_refusals_of_predecessor(runtime, &new.name);
    let config = NetworkConfig { metadata: Metadata { origin: Origin::Podman, ..config.metadata.clone() }, ..config };
    if let Some(existing) = existing {
        // `cnm` or Docker has already created this overlay on this host, and podman will share it.
        multi_engine::check_same_overlay_settings(&config, existing)?;
        return Ok(document.into_json());
    }
    check_conflicts(runtime, &config, &networks)?;
    if let Some(problem) = find_wrong_parent(&config)? {
        // Compose shows no warnings of a driver.
        if new.labels.contains_key(COMPOSE_LABEL) {
            return Err(problem.into());
        }
        runtime.warn(problem);
    }
    let mut problem = check_configuration(runtime, &config)?;
    check_sizes(&new)?;
    if is_rootless_podman() {
        // The plugins have examined the host, on which this user has no rights, and not the containers' namespace.
        problem = find_interface_problem(&new)?;
    }
    // An overlay's usual problem has its own warning below.
    if let Some(problem) = problem.filter(|problem| problem.code != Code::LimitedConnectivity)
        && driver != Driver::Overlay
    {
        runtime.warn(format!("containers cannot be connected to {} yet: {problem}", new.name));
    }
    warn_of_missing_cluster(runtime, &config);
    definitions::define(&config);
    Ok(document.into_json())
}

/// Refuses a subnet without room for a container, and an MTU that is too small for IPv6. The plugins' STATUS reports
/// both, but ends earlier without root.
fn check_sizes(new: &NewNetwork) -> Result<(), Error> {
    const MIN_IPV6_MTU: u32 = 1280;
    // Ignore the uplink's MTU, which can change before a container starts.
    let mtu = definitions::MTU_OPTION_NAMES.iter().find_map(|name| new.options.get(*name)?.parse::<u32>().ok());
    for NewSubnet { subnet, .. } in &new.subnets {
        let longest_prefix = subnet.max_prefix_len() - 2;
        if subnet.prefix_len() > longest_prefix {
            return Err(Error::config(format!("subnet {subnet} is too small for a gateway and a container"))
                .with_details(format!("use a /{longest_prefix} or a larger subnet")));
        }
        if let Some(mtu) = mtu.filter(|mtu| (1..MIN_IPV6_MTU).contains(mtu) && subnet.addr().is_ipv6()) {
            return Err(Error::config(format!("MTU {mtu} is too small for the IPv6 subnet {subnet}"))
                .with_details(format!("use -o mtu={MIN_IPV6_MTU} or more")));
        }
    }
    Ok(())
}

/// Whether the user has chosen the bridge's name, so the bridge may exist already.
fn names_bridge(new: &NewNetwork) -> bool {
    BRIDGE.declaration.option_names.iter().any(|name| new.options.contains_key(*name))
}

/// Returns the subnets of a new network. As with podman's own drivers, networks on a LAN may share a subnet.
fn choose_subnets(
    runtime: &Runtime,
    new: &NewNetwork,
    families: Families,
    routes: &[Route],
    networks: &[NetworkConfig],
) -> Result<Vec<NewSubnet>, NetworkError> {
    let is_on_lan = matches!(new.driver, Driver::Macvlan | Driver::UnmanagedBridge);
    let next_hops: Vec<_> = routes.iter().filter_map(|route| route.gateway).collect();
    match complete_subnets(runtime, &new.name, new.driver, new.subnets.clone(), families, &next_hops, networks) {
        Err(NetworkError { error, cause: Cause::SubnetInUse }) if is_on_lan && !new.subnets.is_empty() => {
            if new.subnets.iter().any(|subnet| may_share_addresses(subnet, networks)) {
                runtime.warn(format!(
                    "{}, so a container can request an address that is in use; on one LAN, give each network its \
                     own --ip-range",
                    error.msg
                ));
            }
            Ok(new.subnets.clone())
        }
        completed => completed,
    }
}

/// Whether a new subnet has no IP range, or one that overlaps a range of the `networks`.
fn may_share_addresses(new: &NewSubnet, networks: &[NetworkConfig]) -> bool {
    let Some((first, last)) = new.range else { return true };
    networks.iter().flat_map(NetworkConfig::ranges).any(|other| {
        let Ok(subnet) = other.subnet.parse::<IpNet>() else { return false };
        other.start.unwrap_or(subnet.network()) <= last && first <= other.end.unwrap_or(subnet.broadcast())
    })
}
