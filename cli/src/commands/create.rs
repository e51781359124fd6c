//! `cnm network create`: writes the file of a new network.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni::{Code, Error};
use serde_json::{Value, json};

use crate::arguments::CreateArguments;
use crate::commands::host_addresses::check_host_addresses;
use crate::commands::ingress;
use crate::commands::status::{check_plugins, is_invalid_configuration};
use crate::configuration::{CNM, CREATED_BY, IPAM_OPTIONS, Network, PREDEFINED, new_file};
use crate::mtu;
use crate::new_network::checks::{check_bridge, check_bursts, complete_subnets, has_dns, is_switched_off, name_in_use};
use crate::new_network::defaults::{Choices, Defaults};
use crate::new_network::options::{families, json_or_text};
use crate::new_network::{Driver, NewNetwork, NewSubnet, add_routes, cluster};
use crate::output::Output;
use crate::runtime::Runtime;
use crate::settings::Settings;

/// Creates a network and prints its id, like Docker.
///
/// # Errors
/// If the name or a subnet is used, or the network is not valid. Then nothing has changed.
pub(crate) fn create(runtime: &Runtime, arguments: &CreateArguments) -> Result<Output, Error> {
    let interface_option = arguments.driver.interface_option();
    let interface = arguments.interface_name.iter().map(|name| (interface_option.to_owned(), name.clone()));
    let mut options = arguments.options.iter().cloned().chain(interface).collect();
    let defaults = Settings::read()?.network_options(arguments.driver.name())?;
    let defaults = Defaults::add(&choices(arguments, &options)?, &mut options, defaults);
    create_with_options(runtime, arguments, options, &defaults).map_err(|error| {
        // Errors have the words of the command line, not those of the configuration.
        let mut error = defaults.explain(error);
        if arguments.interface_name.is_some() {
            error.msg = error.msg.replace(&format!("option {interface_option}"), "--interface-name");
        }
        error.details = error.details.replace("add \"internal\": true", "add --internal");
        error
    })
}

/// Creates a network whose driver has these `options`. Some of them are `defaults`.
fn create_with_options(
    runtime: &Runtime,
    arguments: &CreateArguments,
    options: BTreeMap<String, String>,
    defaults: &Defaults,
) -> Result<Output, Error> {
    let CreateArguments { name, ignore, .. } = arguments;
    let driver = arguments.driver.with_mode(&options)?;
    cni::validate_network_name(name)?;
    if name == PREDEFINED {
        return Err(Error::config(format!("there cannot be a network {name}: in Docker, it means the network bridge"))
            .with_details("choose another name"));
    }
    if arguments.scope.as_ref().is_some_and(|scope| scope != "local") && driver != Driver::Overlay {
        return Err(Error::config(format!("--scope: networks of the driver {} are on one host", driver.name()))
            .with_details("use `-d overlay` for a network across hosts"));
    }
    // Another `create` must not choose the same name or subnet.
    let _lock = runtime.lock_configurations()?;
    let networks = runtime.networks()?;
    if let Some(network) = networks.iter().find(|network| network.name == *name) {
        return if *ignore { Ok(output(network)) } else { Err(name_in_use(network)) };
    }
    let chosen = arguments.subnet.iter().map(|subnet| NewSubnet { subnet: *subnet, gateway: None, range: None });
    let mut new = NewNetwork {
        name: name.clone(),
        driver,
        subnets: chosen.collect(),
        dhcp: arguments.ipam_driver == "dhcp",
        internal: arguments.internal,
        dns_servers: arguments.dns.clone(),
        dns: !arguments.disable_dns && has_dns(runtime),
        options,
        labels: arguments.label.iter().cloned().collect(),
    };
    cluster::take_over(&mut new);
    let from_options = families(&new.options)?;
    let families = [arguments.ipv4.or(from_options[0]), arguments.ipv6.or(from_options[1])];
    let arguments = &without_unused_addresses(arguments, families);
    new.subnets = complete_arguments(runtime, arguments, &new, families, &networks)?;
    let mut conflist = new.conflist_with_ipam(other_ipam(arguments))?;
    if !arguments.aux_address.is_empty() {
        new.exclude_addresses(&mut conflist["plugins"][0]["ipam"], &arguments.aux_address)?;
    }
    add_ipam_options(&mut conflist, arguments)?;
    add_routes(&mut conflist, &arguments.route)?;
    mtu::choose(&mut conflist["plugins"][0], &Value::Null);
    check_bursts(&conflist)?;
    conflist[CREATED_BY] = json!(CNM);
    // Without it, CRI-O disconnects the containers of all other runtimes when it starts.
    conflist["disableGC"] = json!(true);
    let file = runtime.configurations.join(format!("zz-{name}.conflist"));
    if file.exists() {
        return Err(Error::config(format!("{} exists, but does not define the network {name}", file.display()))
            .with_details("repair or delete the file"));
    }
    new_file::check_order(&runtime.configurations, &file)?;
    let network = Network::from_saved(conflist.to_string().as_bytes(), &runtime.configurations)?;
    check_bridge(&network, &networks)?;
    match check_plugins(runtime, &network) {
        Err(error) if is_invalid_configuration(&error) => return Err(error),
        Err(error) if error.code == Code::LimitedConnectivity => {
            eprintln!("warning: containers of {name} have limited connectivity: {error}");
        }
        // Something is missing that can be installed or started later, such as overlay-agent.
        Err(error) => eprintln!("warning: containers cannot be connected to {name} yet: {}", defaults.explain(error)),
        Ok(_) => {}
    }
    if let Err(error) = check_host_addresses(&network) {
        eprintln!("warning: {}", defaults.explain(error));
    }
    new_file::write(&file, &conflist)?;
    let network = Network { file, ..network };
    cluster::define(&network);
    if ingress::has_ingress(&network)
        && let Err(error) = ingress::join(runtime, &network)
    {
        eprintln!("warning: this host publishes the ports of {name} only when it has a container: {error}");
    }
    Ok(output(&network))
}

fn output(network: &Network) -> Output {
    let id = network.metadata().id;
    Output::new(format!("{id}\n"), json!({"id": id, "name": network.name, "file": network.file}))
}

/// What the command line says about the network. `options` are those of the driver.
fn choices(arguments: &CreateArguments, options: &BTreeMap<String, String>) -> Result<Choices, Error> {
    let has_subnet = |v6: bool| arguments.subnet.iter().any(|subnet| subnet.addr().is_ipv6() == v6);
    Ok(Choices {
        driver: arguments.driver.with_mode(options)?,
        internal: arguments.internal,
        dhcp: arguments.ipam_driver == "dhcp",
        other_ipam: other_ipam(arguments),
        families: [arguments.ipv4.is_some() || has_subnet(false), arguments.ipv6.is_some() || has_subnet(true)],
    })
}

/// The configuration of an IPAM plugin whose addresses `cnm` does not describe. `None` for `host-local` and `dhcp`.
fn other_ipam(arguments: &CreateArguments) -> Option<Value> {
    let kind = arguments.ipam_driver.as_str();
    let mut ipam = json!({"type": kind});
    arguments.ipam_opt.iter().for_each(|(key, value)| ipam[key] = json_or_text(value));
    (!matches!(kind, "default" | "host-local" | "none" | "dhcp")).then_some(ipam)
}

/// Adds the keys of `--ipam-opt`.
fn add_ipam_options(conflist: &mut Value, arguments: &CreateArguments) -> Result<(), Error> {
    if conflist["plugins"][0]["ipam"].is_null() && !arguments.ipam_opt.is_empty() {
        return Err(Error::config("--ipam-opt: containers of this network have no addresses")
            .with_details("leave out --ipam-opt, or --ipam-driver none"));
    }
    // The configuration of another plugin has them already, and default routes among them.
    let is_added = other_ipam(arguments).is_some();
    for (key, value) in &arguments.ipam_opt {
        conflist["args"][IPAM_OPTIONS][key] = json!(value);
        if !is_added {
            conflist["plugins"][0]["ipam"][key] = json_or_text(value);
        }
    }
    Ok(())
}

/// The arguments without the addresses in subnets of a family that is switched off.
fn without_unused_addresses(arguments: &CreateArguments, families: [Option<bool>; 2]) -> CreateArguments {
    let is_used = |address: &IpAddr| {
        !is_switched_off(families, *address) || arguments.subnet.iter().all(|subnet| !subnet.contains(address))
    };
    let mut arguments = arguments.clone();
    arguments.gateway.retain(is_used);
    arguments.ip_range.retain(|(first, _)| is_used(first));
    arguments.aux_address.retain(|(_, address)| is_used(address));
    arguments
}

/// Adds the gateways and ranges of the command line to the subnets, and a free subnet for each family that has none.
fn complete_arguments(
    runtime: &Runtime,
    arguments: &CreateArguments,
    new: &NewNetwork,
    families: [Option<bool>; 2],
    networks: &[Network],
) -> Result<Vec<NewSubnet>, Error> {
    let [ipv4, ipv6] = families;
    if arguments.ipam_driver == "none" {
        return Ok(Vec::new());
    }
    let has_addresses = !arguments.subnet.is_empty() || !arguments.gateway.is_empty() || !arguments.ip_range.is_empty();
    if other_ipam(arguments).is_some() {
        let kind = &arguments.ipam_driver;
        if has_addresses || ipv6 == Some(true) || ipv4 == Some(false) {
            return Err(Error::config(format!("--ipam-driver {kind}: this plugin has its own keys for addresses"))
                .with_details(
                    "use --ipam-opt KEY=VALUE instead of --subnet, --gateway, --ip-range, --ipv4 and --ipv6",
                ));
        }
        return Ok(Vec::new());
    }
    if arguments.ipam_driver == "dhcp" {
        if has_addresses || ipv6 == Some(true) || ipv4 == Some(false) {
            return Err(Error::config("--ipam-driver dhcp: the DHCP server chooses the addresses, of IPv4 only")
                .with_details("leave out --subnet, --gateway, --ip-range, --ipv4 and --ipv6"));
        }
        return Ok(Vec::new());
    }
    let mut subnets = complete_subnets(runtime, &new.name, new.driver, new.subnets.clone(), families, networks)?;
    assign_gateways_and_ranges(arguments, &mut subnets)?;
    Ok(subnets)
}

/// Assigns each gateway and range of the command line to the subnet that contains it.
fn assign_gateways_and_ranges(arguments: &CreateArguments, subnets: &mut [NewSubnet]) -> Result<(), Error> {
    let outside = |what: String| {
        Error::config(format!("{what} is not in a subnet of the network")).with_details("name its subnet with --subnet")
    };
    for gateway in &arguments.gateway {
        let subnet = subnets.iter_mut().find(|subnet| subnet.subnet.contains(gateway));
        let subnet = subnet.ok_or_else(|| outside(format!("--gateway {gateway}")))?;
        if let Some(other) = subnet.gateway.replace(*gateway) {
            return Err(Error::config(format!(
                "--gateway {gateway}: {} has the gateway {other} already",
                subnet.subnet
            )));
        }
    }
    for (first, last) in &arguments.ip_range {
        let subnet = subnets.iter_mut().find(|subnet| subnet.subnet.contains(first));
        let subnet = subnet.ok_or_else(|| outside(format!("--ip-range {first}-{last}")))?;
        if subnet.range.replace((*first, *last)).is_some() {
            return Err(Error::config(format!("--ip-range {first}-{last}: {} has a range already", subnet.subnet)));
        }
    }
    Ok(())
}
