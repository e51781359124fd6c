//! Checks the subnets and options that `docker network create` passes to cnm's overlay driver for Docker.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use model::keys::bridge::IP_MASQ;
use networks::create::checks::complete_subnets;
use networks::new_network::error::Cause;
use networks::new_network::{Driver, Families, INTERFACE_PREFIX, NewNetwork, cluster_options};
use networks::store::docker::DockerNetwork;
use networks::store::docker::refuse_allow_lists;

use crate::advice::suggest_create_command;
use crate::messages::{DRIVER, NetworkRequest};

/// The pools from which Docker's built-in IPAM driver takes a subnet if the user gives no `--subnet`.
const DOCKERS_POOLS: [&str; 2] = ["172.16.0.0/12", "192.168.0.0/16"];

/// The network options that have no effect with Docker and are refused, with the advice for the error message.
const REFUSED_OPTIONS: [(&[&str], &str); 3] = [
    (
        &["com.docker.network.bridge.host_binding_ipv4"],
        "give the host address whenever you publish a port: docker run -p 127.0.0.1:8080:80",
    ),
    (
        &[
            "com.docker.network.host_ipv4",
            "com.docker.network.host_ipv6",
            "outbound_addr4",
            "outbound_addr6",
            "com.docker.network.bridge.trusted_host_interfaces",
        ],
        "containers reach other machines through the network docker_gwbridge: set the option on that network",
    ),
    (
        &[INTERFACE_PREFIX],
        "set the interface name per container: --network name=NAME,driver-opt=com.docker.network.endpoint.ifname=net0",
    ),
];

/// Checks that the user has selected cnm's IPAM driver. The error shows the correct `docker network create` command.
pub(crate) fn check_ipam_driver(runtime: &Runtime, request: &NetworkRequest, subnets: &[IpNet]) -> Result<(), Error> {
    // The request does not name the IPAM driver, but it names each subnet's address space. cnm's IPAM driver calls its
    // address space `DRIVER`.
    if request.ipv4.iter().chain(&request.ipv6).all(|data| data.address_space == DRIVER) {
        return Ok(());
    }
    let chosen_subnets: Vec<IpNet> = subnets.iter().copied().filter(|subnet| !is_in_dockers_pools(subnet)).collect();
    Err(Error::config("an overlay needs cnm's IPAM driver (--ipam-driver) and a subnet (--subnet)")
        .with_details(format!("use: {}", suggest_create_command(runtime, &chosen_subnets, &request.settings))))
}

/// Checks that an overlay has at most one IPv4 and one IPv6 subnet. `subnets` must be grouped by IP family.
pub(crate) fn check_one_subnet_per_family(subnets: &[IpNet]) -> Result<(), Error> {
    let same_family = subnets.windows(2).find(|pair| pair[0].addr().is_ipv4() == pair[1].addr().is_ipv4());
    let Some([first, second]) = same_family else { return Ok(()) };
    let msg = format!("subnets {first} and {second}: an overlay can have only one IPv4 and one IPv6 subnet");
    Err(Error::config(msg).with_details("use one larger subnet"))
}

pub(crate) fn check_subnets_are_free(
    runtime: &Runtime,
    new: &DockerNetwork,
    networks: &[NetworkConfig],
) -> Result<(), Error> {
    let families = Families {
        v4: Some(new.subnets.iter().any(|subnet| subnet.addr().is_ipv4())),
        v6: Some(new.subnets.iter().any(|subnet| subnet.addr().is_ipv6())),
    };
    let NewNetwork { name, subnets, .. } = new.to_new_network();
    // `complete_subnets` checks the subnets for overlaps. It would also choose a subnet for an enabled IP family that
    // has none, which is not wanted here. That is why `families` disables each family without a subnet.
    match complete_subnets(runtime, &name, Driver::Overlay, subnets, families, &[], networks) {
        Ok(_) => Ok(()),
        // The original error suggests omitting `--subnet` to get a free subnet. With Docker, an overlay requires
        // `--subnet`, so replace that suggestion.
        Err(failure) if failure.cause == Cause::SubnetInUse => {
            Err(failure.error.with_details("choose another --subnet"))
        }
        Err(failure) => Err(failure.error),
    }
}

/// Refuses a new Docker network whose containers would silently bypass the overlay's restrictions on outbound traffic.
///
/// If `cnm` or podman has already created the overlay on this host, the Docker network inherits its settings. But
/// inherited restrictions do not affect Docker's containers, which use Docker's resolver and reach other machines
/// through a second network, `docker_gwbridge`. So `docker network create` must name each restriction:
///
/// - An internal overlay needs `--internal`. Docker then blocks outbound traffic itself.
/// - An overlay with `no_default_route=true` or `ipMasq=false` needs either `--internal` or the same option with `-o`.
///   The option still has no effect in Docker; by repeating it, the user accepts that.
///
/// `requested` has the settings from `docker network create`. `with_inherited` has the inherited settings as well.
pub(crate) fn check_inherited_options(requested: &DockerNetwork, with_inherited: &NewNetwork) -> Result<(), Error> {
    let name = &with_inherited.name;
    refuse_allow_lists(&with_inherited.options).map_err(|error| error.context(format!("network {name}")))?;
    if requested.internal {
        return Ok(());
    }
    if with_inherited.internal {
        return Err(Error::config(format!(
            "network {name} is an internal overlay, but was created in Docker without --internal"
        ))
        .with_details("remove it in Docker, and repeat the command that has created it with --internal"));
    }

    // `cluster_options` omits the options that have their default value. So the two options below are present only if
    // they restrict outbound traffic.
    let requested = cluster_options(&requested.options);
    let with_inherited = cluster_options(&with_inherited.options);
    for option in ["no_default_route", IP_MASQ.name].into_iter().filter(|option| !requested.contains_key(*option)) {
        if let Some(value) = with_inherited.get(option) {
            let msg = format!(
                "network {name} has {option}={value}, but that has no effect in Docker, because its containers \
                 reach other machines through the network docker_gwbridge"
            );
            return Err(Error::config(msg).with_details(format!(
                "to confirm that you accept this, add -o {option}={value} to `docker network create`"
            )));
        }
    }
    Ok(())
}

/// Refuses options that cannot work with Docker, which handles published ports, outbound traffic and interface names
/// itself.
pub(crate) fn check_options(options: &BTreeMap<String, String>) -> Result<(), Error> {
    refuse_allow_lists(options)?;
    for (names, instead) in REFUSED_OPTIONS {
        if let Some(name) = names.iter().find(|name| options.contains_key(**name)) {
            return Err(Error::config(format!("option {name} has no effect with Docker")).with_details(instead));
        }
    }
    Ok(())
}

/// Whether a subnet is in Docker's default address pools, and so was probably not chosen by the user.
fn is_in_dockers_pools(subnet: &IpNet) -> bool {
    DOCKERS_POOLS.iter().any(|pool| pool.parse::<IpNet>().is_ok_and(|pool| pool.contains(subnet)))
}
