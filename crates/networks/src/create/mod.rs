//! Creates a network: writes its CNI configuration file.

pub mod checks;
pub mod defaults;
mod pool;
pub mod remote_overlays;
pub mod settings;

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni::{Code, Error};
use ipnet::IpNet;
use libcni::configuration::{NetworkConfig, PREDEFINED, find_exact_network};
use libcni::metadata::{CNM, CREATED_BY, IPAM_OPTIONS};
use libcni::runtime::Runtime;
use serde_json::{Value, json};

use crate::cluster::definitions;
use crate::cni_status::default_bridge;
use crate::cni_status::host_addresses::check_host_addresses;
use crate::cni_status::{check_plugins, is_invalid_configuration};
use crate::create::checks::{check_bridge, check_bursts, complete_subnets, has_dns, is_switched_off};
use crate::create::defaults::{Choices, Defaults};
use crate::new_network::error::NetworkError;
use crate::new_network::options::{families, json_or_text, name_option};
use crate::new_network::{Driver, NewNetwork, NewSubnet, Route, add_routes, mtu};
use crate::{ingress, store};

/// The options of `docker network create` and `podman network create`.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "each field is the flag of the same name")]
pub struct CreateOptions {
    pub name: String,
    pub driver: Driver,
    pub subnet: Vec<IpNet>,
    pub gateway: Vec<IpAddr>,
    pub ip_range: Vec<(IpAddr, IpAddr)>,
    pub aux_address: Vec<(String, IpAddr)>,
    pub ipv4: Option<bool>,
    pub ipv6: Option<bool>,
    pub internal: bool,
    pub label: Vec<(String, String)>,
    pub opt: Vec<(String, String)>,
    pub route: Vec<Route>,
    pub interface_name: Option<String>,
    pub disable_dns: bool,
    pub dns: Vec<IpAddr>,
    pub ignore: bool,
    pub ipam_driver: String,
    pub ipam_opt: Vec<(String, String)>,
    pub scope: Option<String>,
}

/// Creates a network.
///
/// # Errors
/// If the name or a subnet is used, or the network is not valid. Then nothing has changed.
pub fn create(runtime: &Runtime, flags: &CreateOptions) -> Result<NetworkConfig, Error> {
    let interface_option = flags.driver.interface_option();
    let interface = flags.interface_name.iter().map(|name| (interface_option.to_owned(), name.clone()));
    let mut options = flags.opt.iter().cloned().chain(interface).collect();
    let defaults = Defaults::for_network(runtime, &flags.name, flags.driver)?;
    let defaults = Defaults::add(&choices(flags, &options)?, &mut options, defaults);
    create_with_options(runtime, flags, options, &defaults).map_err(|error| defaults.explain(error))
}

/// Creates a network whose driver has these `options`. Some of them are `defaults`.
fn create_with_options(
    runtime: &Runtime,
    flags: &CreateOptions,
    options: BTreeMap<String, String>,
    defaults: &Defaults,
) -> Result<NetworkConfig, NetworkError> {
    let name = &flags.name;
    let driver = flags.driver.with_mode(&options)?;
    cni::validate_network_name(name)?;
    if flags.scope.as_ref().is_some_and(|scope| scope != "local") && driver != Driver::Overlay {
        let error = Error::config(format!("--scope: networks of the driver {} are on one host", driver.name()));
        return Err(error.with_details("use `-d overlay` for a network across hosts").into());
    }

    // Another `create` must not choose the same name or subnet.
    let _lock = runtime.lock_configurations()?;
    let mut networks = store::networks(runtime)?;
    if name == default_bridge::NAME && !flags.subnet.is_empty() && !flags.ignore && driver == Driver::Bridge {
        networks.retain(|network| !default_bridge::is_replaceable(network));
    }
    match find_exact_network(&networks, name) {
        Some(network) if flags.ignore => return Ok(network.clone()),
        Some(network) if network.name == *name => return Err(store::name_in_use(network).into()),
        _ => {}
    }
    if flags.ignore
        && driver != Driver::Overlay
        && let Some(overlay) =
            remote_overlays::list(runtime, &networks).into_iter().find(|overlay| overlay.name == *name)
    {
        return Ok(overlay);
    }
    checks::check_name_length(name)?;
    if name == PREDEFINED {
        let error = Error::config(format!("there cannot be a network {name}: in Docker, it means the network bridge"));
        return Err(error.with_details("choose another name").into());
    }

    let conflist = build_conflist(runtime, flags, driver, options, &networks)?;
    let network = NetworkConfig::from_saved(conflist.to_string().as_bytes(), &runtime.config_dir)?;
    check_bursts(&network)?;

    let file = runtime.config_dir.join(format!("zz-{name}.conflist"));
    if file.exists() {
        let error = Error::config(format!("{} exists, but does not define the network {name}", file.display()));
        return Err(error.with_details("repair or delete the file").into());
    }
    store::conflist::check_order(&runtime.config_dir, &file)?;

    check_bridge(&network, &networks)?;
    definitions::check_against_cluster(&network)?;
    check_host(runtime, flags, &network, defaults)?;

    store::conflist::write(&file, &conflist)?;
    let network = NetworkConfig { file, ..network };
    definitions::define(&network);
    if let Some(network) = remote_overlays::hiding(std::slice::from_ref(&network)).next() {
        eprintln!("warning: network {name}: {}", remote_overlays::hiding_error(network));
    }
    if ingress::has_ingress(&network)
        && let Err(error) = ingress::join(runtime, &network)
    {
        eprintln!("warning: this host publishes the ports of {name} only when it has a container: {error}");
    }
    Ok(network)
}

/// The configuration of a new network, whose subnets are not those of the other `networks`.
fn build_conflist(
    runtime: &Runtime,
    flags: &CreateOptions,
    driver: Driver,
    options: BTreeMap<String, String>,
    networks: &[NetworkConfig],
) -> Result<Value, NetworkError> {
    let mut new = NewNetwork {
        name: flags.name.clone(),
        driver,
        subnets: flags.subnet.iter().copied().map(NewSubnet::from).collect(),
        dhcp: flags.ipam_driver == "dhcp",
        internal: flags.internal,
        dns_servers: flags.dns.clone(),
        dns: !flags.disable_dns && has_dns(runtime),
        options,
        labels: flags.label.iter().cloned().collect(),
    };
    definitions::inherit_options(&mut new);
    if new.internal && !flags.internal {
        eprintln!("note: {} is created with --internal, as on the other hosts", new.name);
    }
    let from_options = families(&new.options)?;
    let families = [flags.ipv4.or(from_options[0]), flags.ipv6.or(from_options[1])];
    let flags = &without_unused_addresses(flags, families);
    new.subnets = choose_subnets(runtime, flags, &new, families, networks)?;

    let mut conflist = new.conflist_with_ipam(other_ipam(flags))?;
    if !flags.aux_address.is_empty() {
        new.exclude_addresses(&mut conflist["plugins"][0]["ipam"], &flags.aux_address)?;
    }
    add_ipam_options(&mut conflist, flags)?;
    add_routes(&mut conflist, &flags.route)?;
    mtu::choose(&mut conflist["plugins"][0], &Value::Null);

    conflist[CREATED_BY] = json!(CNM);
    // Without it, CRI-O disconnects the containers of all other runtimes when it starts.
    conflist["disableGC"] = json!(true);
    Ok(conflist)
}

/// Fails if a plugin refuses the configuration. Warns of what the host lacks: it can be installed or started later.
fn check_host(
    runtime: &Runtime,
    flags: &CreateOptions,
    network: &NetworkConfig,
    defaults: &Defaults,
) -> Result<(), NetworkError> {
    let name = &network.name;
    let interface_option = flags.interface_name.as_ref().map(|_| flags.driver.interface_option());
    let checked = check_plugins(runtime, network);
    match checked.map_err(|error| name_option(error, &network.metadata.options, interface_option)) {
        Err(error) if is_invalid_configuration(&error.error) => return Err(error),
        Err(NetworkError { error, .. }) if error.code == Code::LimitedConnectivity => {
            eprintln!("warning: containers of {name} have limited connectivity: {error}");
        }
        Err(error) => eprintln!("warning: containers cannot be connected to {name} yet: {}", defaults.explain(error)),
        Ok(_) => {}
    }

    if let Err(error) = check_host_addresses(network) {
        eprintln!("warning: {}", defaults.explain(error));
    }
    Ok(())
}

/// What the command line says about the network. `options` are those of the driver.
fn choices(flags: &CreateOptions, options: &BTreeMap<String, String>) -> Result<Choices, Error> {
    let has_subnet = |v6: bool| flags.subnet.iter().any(|subnet| subnet.addr().is_ipv6() == v6);
    Ok(Choices {
        driver: flags.driver.with_mode(options)?,
        internal: flags.internal,
        dhcp: flags.ipam_driver == "dhcp",
        other_ipam: other_ipam(flags),
        families: [flags.ipv4.is_some() || has_subnet(false), flags.ipv6.is_some() || has_subnet(true)],
    })
}

/// The configuration of an IPAM plugin whose addresses `cnm` does not describe. `None` for `host-local` and `dhcp`.
fn other_ipam(flags: &CreateOptions) -> Option<Value> {
    let kind = flags.ipam_driver.as_str();
    let mut ipam = json!({"type": kind});
    flags.ipam_opt.iter().for_each(|(key, value)| ipam[key] = json_or_text(value));
    (!matches!(kind, "default" | "host-local" | "none" | "dhcp")).then_some(ipam)
}

/// Adds the keys of `--ipam-opt`.
fn add_ipam_options(conflist: &mut Value, flags: &CreateOptions) -> Result<(), Error> {
    if conflist["plugins"][0]["ipam"].is_null() && !flags.ipam_opt.is_empty() {
        return Err(Error::config("--ipam-opt: containers of this network have no addresses")
            .with_details("leave out --ipam-opt, or --ipam-driver none"));
    }
    // The configuration of another plugin has them already, and default routes among them.
    let is_added = other_ipam(flags).is_some();
    for (key, value) in &flags.ipam_opt {
        conflist["args"][IPAM_OPTIONS][key] = json!(value);
        if !is_added {
            conflist["plugins"][0]["ipam"][key] = json_or_text(value);
        }
    }
    Ok(())
}

/// The flags without the addresses in subnets of a family that is switched off.
fn without_unused_addresses(flags: &CreateOptions, families: [Option<bool>; 2]) -> CreateOptions {
    let is_used = |address: &IpAddr| {
        !is_switched_off(families, *address) || flags.subnet.iter().all(|subnet| !subnet.contains(address))
    };
    let mut flags = flags.clone();
    flags.gateway.retain(is_used);
    flags.ip_range.retain(|(first, _)| is_used(first));
    flags.aux_address.retain(|(_, address)| is_used(address));
    flags
}

/// Adds the gateways and ranges of the command line to the subnets, and a free subnet for each family that has none.
fn choose_subnets(
    runtime: &Runtime,
    flags: &CreateOptions,
    new: &NewNetwork,
    families: [Option<bool>; 2],
    networks: &[NetworkConfig],
) -> Result<Vec<NewSubnet>, NetworkError> {
    let [ipv4, ipv6] = families;
    if flags.ipam_driver == "none" {
        return Ok(Vec::new());
    }

    let has_addresses = !flags.subnet.is_empty() || !flags.gateway.is_empty() || !flags.ip_range.is_empty();
    if other_ipam(flags).is_some() {
        let kind = &flags.ipam_driver;
        if has_addresses || ipv6 == Some(true) || ipv4 == Some(false) {
            return Err(Error::config(format!("--ipam-driver {kind}: this plugin has its own keys for addresses"))
                .with_details("use --ipam-opt KEY=VALUE instead of --subnet, --gateway, --ip-range, --ipv4 and --ipv6")
                .into());
        }
        return Ok(Vec::new());
    }
    if flags.ipam_driver == "dhcp" {
        if has_addresses || ipv6 == Some(true) || ipv4 == Some(false) {
            return Err(Error::config("--ipam-driver dhcp: the DHCP server chooses the addresses, of IPv4 only")
                .with_details("leave out --subnet, --gateway, --ip-range, --ipv4 and --ipv6")
                .into());
        }
        return Ok(Vec::new());
    }

    let mut subnets = complete_subnets(runtime, &new.name, new.driver, new.subnets.clone(), families, networks)?;
    assign_gateways_and_ranges(flags, &mut subnets)?;
    Ok(subnets)
}

/// Assigns each gateway and range of the command line to the subnet that contains it.
fn assign_gateways_and_ranges(flags: &CreateOptions, subnets: &mut [NewSubnet]) -> Result<(), Error> {
    let outside = |what: String| {
        Error::config(format!("{what} is not in a subnet of the network")).with_details("name its subnet with --subnet")
    };
    for gateway in &flags.gateway {
        let subnet = subnets.iter_mut().find(|subnet| subnet.subnet.contains(gateway));
        let subnet = subnet.ok_or_else(|| outside(format!("--gateway {gateway}")))?;
        if let Some(other) = subnet.gateway.replace(*gateway) {
            return Err(Error::config(format!(
                "--gateway {gateway}: {} has the gateway {other} already",
                subnet.subnet
            )));
        }
    }

    for (first, last) in &flags.ip_range {
        let subnet = subnets.iter_mut().find(|subnet| subnet.subnet.contains(first));
        let subnet = subnet.ok_or_else(|| outside(format!("--ip-range {first}-{last}")))?;
        if subnet.range.replace((*first, *last)).is_some() {
            return Err(Error::config(format!("--ip-range {first}-{last}: {} has a range already", subnet.subnet)));
        }
    }
    Ok(())
}
