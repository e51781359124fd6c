//! Creates a network, for `cnm network create`.
//!
//! It completes the user's flags with the defaults in `/etc/cni/cnm.toml` and with free subnets, checks the result, and
//! writes the CNI configuration file (conflist). An overlay is then advertised to the other hosts of the cluster.

pub mod checks;
pub mod defaults;
mod existing;
pub mod next_hops;
mod plugin_names;
mod pool;
pub mod remote_overlays;
pub mod settings;

use std::net::IpAddr;

use cni_protocol::{Code, Error};
use cni_runtime::configuration::{NetworkConfig, RESERVED_NETWORK_NAME, find_exact_network};
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::Runtime;

use crate::cluster::definitions;
use crate::cni_status::host_addresses::check_host_addresses;
use crate::cni_status::{check_plugins, default_bridge, is_invalid_configuration, safety_keys};
use crate::create::checks::{check_bursts, check_conflicts, complete_subnets, has_dns};
use crate::create::defaults::{Choices, Defaults};
use crate::new_network::error::NetworkError;
use crate::new_network::options::{families, replace_key_with_option};
use crate::new_network::{Conflist, Driver, Families, IpamDriver, NewNetwork, NewSubnet, Route};
use crate::store::attachments::Attachments;
use crate::{ingress, store};

/// The flags of `cnm network create` that a [`NewNetwork`] does not contain.
#[derive(Debug, Clone, Default)]
pub struct CreateOptions {
    /// `--gateway`. Each address belongs to the subnet that contains it.
    pub gateway: Vec<IpAddr>,
    /// `--ip-range`: the first and the last address of each range.
    pub ip_range: Vec<(IpAddr, IpAddr)>,
    /// `--aux-address`: the names and addresses of other machines in the subnets.
    pub aux_address: Vec<(String, IpAddr)>,
    /// `--ipv4` and `--ipv6`.
    pub families: Families,
    /// `--route`.
    pub route: Vec<Route>,
    /// `--interface-name`: the name of the network's bridge, or the parent interface of a macvlan or ipvlan network.
    pub interface_name: Option<String>,
    /// `--ignore`: if the network exists already, return it instead of an error.
    pub ignore: bool,
    /// `--ipam-driver`.
    pub ipam_driver: IpamDriver,
    /// `--ipam-opt`.
    pub ipam_opt: Vec<(String, String)>,
    /// `--scope`. Only overlays accept a value other than `local`.
    pub scope: Option<String>,
}

impl CreateOptions {
    /// Returns the addresses that must be in the network's subnets.
    fn addresses(&self) -> Vec<IpAddr> {
        let mut addresses = self.gateway.clone();
        addresses.extend(self.ip_range.iter().map(|(first, _)| first));
        addresses.extend(self.aux_address.iter().map(|(_, address)| address));
        addresses.extend(self.route.iter().filter_map(|route| route.gateway));
        addresses
    }
}

/// Creates a network.
///
/// An overlay that already exists on other hosts gets the settings that it has there.
///
/// # Errors
/// If the name or a subnet is already in use, or a setting is invalid. Nothing is created in that case.
pub fn create(runtime: &Runtime, mut new: NewNetwork, flags: &CreateOptions) -> Result<NetworkConfig, Error> {
    let flags = &mut flags.clone();
    plugin_names::resolve(&mut new, flags)?;
    if let Some(interface) = &flags.interface_name {
        new.options.insert(new.driver.interface_option().to_owned(), interface.clone());
    }
    let requested = new.clone();
    let default_options = Defaults::read_options(runtime, &new.name, new.driver)?;
    let defaults = Defaults::add(&choices(&new, flags)?, &mut new.options, default_options);
    create_with_defaults(runtime, &requested, new, flags, &defaults).map_err(|error| defaults.explain(error))
}

/// Creates a network whose options already include the defaults from `/etc/cni/cnm.toml`. `requested` lacks them.
fn create_with_defaults(
    runtime: &Runtime,
    requested: &NewNetwork,
    mut new: NewNetwork,
    flags: &CreateOptions,
    defaults: &Defaults,
) -> Result<NetworkConfig, NetworkError> {
    new.driver = new.driver.with_mode(&new.options)?;
    let driver = new.driver;
    let name = &new.name;
    cni_protocol::validate_network_name(name).map_err(|error| {
        error.with_details(format!("{name:?}: use only a-z, A-Z, 0-9, `_`, `.` and `-`; begin with a letter or digit"))
    })?;
    if flags.scope.as_ref().is_some_and(|scope| scope != "local") && driver != Driver::Overlay {
        let error = Error::config(format!(
            "--scope must be local for the driver {}, whose networks are limited to one host",
            driver.name()
        ));
        return Err(error.with_details("use `-d overlay` for a network across hosts").into());
    }

    // Hold the lock until the file is written, so that a concurrent `create` cannot choose the same name or subnet.
    let _lock = runtime.lock_configurations()?;
    let mut networks = store::networks(runtime)?;
    // `cnm network create --subnet SUBNET bridge` replaces the built-in network `bridge`, so that name counts as free.
    if name == default_bridge::NAME && !new.subnets.is_empty() && !flags.ignore && driver == Driver::Bridge {
        networks.retain(|network| !default_bridge::is_built_in_bridge(network));
    }
    // `find_exact_network` also matches network ids. Only a network with the same name is a conflict.
    match find_exact_network(&networks, name) {
        Some(network) if flags.ignore => {
            existing::check_protections(runtime, requested, flags, network)?;
            return Ok(network.clone());
        }
        Some(network) if network.name == *name => return Err(store::name_in_use(network).into()),
        _ => {}
    }
    // For `--ignore`, an overlay of this name on other hosts also counts as an existing network.
    if flags.ignore
        && driver != Driver::Overlay
        && let Some(overlay) =
            remote_overlays::list(runtime, &networks).into_iter().find(|overlay| overlay.name == *name)
    {
        existing::check_protections(runtime, requested, flags, &overlay)?;
        return Ok(overlay);
    }
    check_name_is_allowed(name)?;
    check_name_has_no_containers(runtime, name)?;

    let conflist = build_conflist(runtime, &new, flags, &networks)?;
    let network = conflist.to_network(&runtime.config_dir)?;
    check_bursts(&network)?;

    // containerd and CRI-O use the directory's first file as the pod network. The prefix `zz-` sorts this file last, so
    // that it does not take the pod network's place.
    let file = runtime.config_dir.join(format!("zz-{name}.conflist"));
    if file.try_exists().map_err(|error| Error::io("read", &file, error))? {
        let error = Error::config(format!("{} exists, but does not define the network {name}", file.display()));
        return Err(error.with_details("repair or delete the file").into());
    }
    store::conflist::check_not_pod_network(&runtime.config_dir, &file)?;

    check_conflicts(runtime, &network, &networks)?;
    let is_ready = check_host(runtime, flags, driver, &network, defaults)?;

    store::conflist::write(&file, &conflist)?;
    let network = NetworkConfig { file, ..network };
    announce_to_cluster(runtime, &network);
    // Joining the routing mesh is an ADD. On a host that is not ready, it would only repeat the warning.
    if is_ready
        && ingress::has_ingress(&network)
        && let Err(error) = ingress::join(runtime, &network)
    {
        runtime.warn(format!("this host does not publish the ingress ports of {name} yet: {error}"));
    }
    Ok(network)
}

fn check_name_is_allowed(name: &str) -> Result<(), Error> {
    checks::check_name_length(name)?;
    if name == RESERVED_NETWORK_NAME {
        let error = Error::config(format!(
            "there cannot be a network {name}: Docker reserves this name for its default bridge network"
        ));
        return Err(error.with_details("choose another name"));
    }
    Ok(())
}

/// Fails if another program, such as Nomad, has running containers in a network of this name, whose file cnm does not
/// know. A network that cnm has created may be created again, which restores its deleted file.
fn check_name_has_no_containers(runtime: &Runtime, name: &str) -> Result<(), Error> {
    // The containers of the built-in network `bridge` do not prevent its replacement.
    if name == default_bridge::NAME {
        return Ok(());
    }
    let mut networks = Vec::new();
    store::results::add_networks(runtime, &mut networks, &Attachments::new(runtime.saved_results_of(name)?));
    if networks.iter().any(|network| network.metadata.origin == Origin::Other) {
        let msg = format!("network {name} exists already: containers use it, and another program has configured it");
        return Err(Error::config(msg).with_details("choose another name"));
    }
    Ok(())
}

/// Advertises a new overlay to the cluster.
///
/// Warns if the new network is not an overlay, but has the name of an overlay on other hosts.
fn announce_to_cluster(runtime: &Runtime, network: &NetworkConfig) {
    let name = &network.name;
    definitions::define(network);
    if let Some(network) = remote_overlays::networks_hiding_overlays(std::slice::from_ref(network)).next() {
        runtime.warn(format!("network {name}: {}", remote_overlays::hidden_overlay_error(network)));
    }
}

/// Builds the configuration of a new network. Its subnets do not overlap the existing `networks`.
fn build_conflist(
    runtime: &Runtime,
    requested: &NewNetwork,
    flags: &CreateOptions,
    networks: &[NetworkConfig],
) -> Result<Conflist, NetworkError> {
    let mut new = requested.clone();
    new.dns = requested.dns && has_dns(runtime);
    definitions::inherit_options(runtime, &mut new);
    if new.internal && !requested.internal {
        runtime.note(format!("{} is created with --internal, as on the other hosts", new.name));
    }
    let families = flags.families.or(families(&new.options)?);
    let flags = &without_disabled_families(flags, &requested.subnets, families);
    if flags.ipam_driver == IpamDriver::HostLocal {
        new.subnets =
            complete_subnets(runtime, &new.name, new.driver, new.subnets, families, &flags.addresses(), networks)?;
        assign_gateways_and_ranges(flags, &mut new.subnets)?;
    } else {
        refuse_address_flags(requested, flags, families)?;
        new.subnets.clear();
    }

    let mut conflist = new.conflist_with_ipam(flags.ipam_driver.plugin_conf(&flags.ipam_opt))?;
    if !flags.aux_address.is_empty() {
        new.exclude_addresses(&mut conflist, &flags.aux_address)?;
    }
    conflist.add_ipam_options(&flags.ipam_driver, &flags.ipam_opt)?;
    conflist.add_routes(&flags.route)?;
    next_hops::check_next_hops(runtime, &new, &flags.route)?;
    conflist.choose_missing_mtu();

    conflist.mark_created_by_cnm();
    Ok(conflist)
}

/// Asks the plugins whether the new network works on this host. Returns whether containers can be connected.
///
/// An invalid configuration is an error. A missing binary or daemon only causes a warning, because the user can install
/// or start it later.
fn check_host(
    runtime: &Runtime,
    flags: &CreateOptions,
    driver: Driver,
    network: &NetworkConfig,
    defaults: &Defaults,
) -> Result<bool, NetworkError> {
    safety_keys::check_protections(network)?;

    let name = &network.name;
    let interface_option = flags.interface_name.as_ref().map(|_| driver.interface_option());
    let checked = check_plugins(runtime, network);
    let is_ready =
        match checked.map_err(|error| replace_key_with_option(error, &network.metadata.options, interface_option)) {
            Err(error) if is_invalid_configuration(&error.error) => return Err(error),
            Err(NetworkError { error, .. }) if error.code == Code::LimitedConnectivity => {
                runtime.warn(format!("containers of {name} have limited connectivity: {error}"));
                true
            }
            Err(error) => {
                runtime.warn(format!("containers cannot be connected to {name} yet: {}", defaults.explain(error)));
                false
            }
            Ok(_) => true,
        };

    safety_keys::warn(runtime, network);
    if let Err(error) = check_host_addresses(network) {
        runtime.warn(defaults.explain(error));
    }
    Ok(is_ready)
}

fn choices(new: &NewNetwork, flags: &CreateOptions) -> Result<Choices, Error> {
    Ok(Choices {
        driver: new.driver.with_mode(&new.options)?,
        internal: new.internal,
        dhcp: new.dhcp,
        other_ipam: flags.ipam_driver.plugin_conf(&flags.ipam_opt),
        families: flags.families.or(Families::of_subnets(&new.subnets)),
    })
}

/// Returns a copy of `flags` without the gateways, IP ranges and auxiliary addresses that lie in a subnet of a disabled
/// address family.
fn without_disabled_families(flags: &CreateOptions, subnets: &[NewSubnet], families: Families) -> CreateOptions {
    let is_kept =
        |address: &IpAddr| !families.excludes(*address) || subnets.iter().all(|new| !new.subnet.contains(address));
    let mut flags = flags.clone();
    flags.gateway.retain(is_kept);
    flags.ip_range.retain(|(first, _)| is_kept(first));
    flags.aux_address.retain(|(_, address)| is_kept(address));
    flags
}

/// Rejects address flags, such as `--subnet` or `--ipv6`, if the addresses come from DHCP or from an IPAM plugin that
/// `--ipam-opt` configures. The flags would have no effect there.
fn refuse_address_flags(new: &NewNetwork, flags: &CreateOptions, families: Families) -> Result<(), Error> {
    let has_addresses = !new.subnets.is_empty() || !flags.gateway.is_empty() || !flags.ip_range.is_empty();
    let changes_families = families.v6 == Some(true) || families.v4 == Some(false);
    if !has_addresses && !changes_families {
        return Ok(());
    }

    match &flags.ipam_driver {
        IpamDriver::HostLocal | IpamDriver::NoAddresses => Ok(()),
        IpamDriver::Dhcp => {
            let msg = "--ipam-driver dhcp: the DHCP server chooses the addresses (IPv4 only)";
            Err(Error::config(msg).with_details("leave out --subnet, --gateway, --ip-range, --ipv4 and --ipv6"))
        }
        IpamDriver::Plugin(name) => {
            let msg = format!("--ipam-driver {name}: cnm's address options do not work with this IPAM plugin");
            let advice = "use --ipam-opt KEY=VALUE instead of --subnet, --gateway, --ip-range, --ipv4 and --ipv6";
            Err(Error::config(msg).with_details(advice))
        }
    }
}

/// Assigns each gateway and range of the command line to the subnet that contains it.
fn assign_gateways_and_ranges(flags: &CreateOptions, subnets: &mut [NewSubnet]) -> Result<(), Error> {
    let not_in_subnet_error = |what: String| {
        Error::config(format!("{what} is not in a subnet of the network")).with_details("add its subnet with --subnet")
    };
    for gateway in &flags.gateway {
        let subnet = subnets.iter_mut().find(|subnet| subnet.subnet.contains(gateway));
        let subnet = subnet.ok_or_else(|| not_in_subnet_error(format!("--gateway {gateway}")))?;
        if let Some(other) = subnet.gateway.replace(*gateway) {
            return Err(Error::config(format!(
                "--gateway {gateway}: {} has the gateway {other} already; pass one --gateway for each subnet",
                subnet.subnet
            )));
        }
    }

    for (first, last) in &flags.ip_range {
        let subnet = subnets.iter_mut().find(|subnet| subnet.subnet.contains(first));
        let subnet = subnet.ok_or_else(|| not_in_subnet_error(format!("--ip-range {first}-{last}")))?;
        if subnet.range.replace((*first, *last)).is_some() {
            return Err(Error::config(format!(
                "--ip-range {first}-{last}: the subnet {} already has another --ip-range",
                subnet.subnet
            ))
            .with_details("pass one --ip-range for each subnet"));
        }
    }
    Ok(())
}
