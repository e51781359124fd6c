//! Handles Docker's calls to cnm's IPAM driver, which assigns the container addresses of overlay networks. Each host
//! assigns addresses from its host subnet, as the CNI plugin `vxlan-overlay` does. The code of the IPAM plugin
//! `host-local` stores the reservations, each under a container id.
//!
//! Docker requests an address before it creates the container's endpoint, so the reservation starts out under a
//! [placeholder](PLACEHOLDER). Docker's call `Join` transfers the reservation to the endpoint. `DeleteEndpoint`
//! transfers it back to a placeholder, where it stays until Docker calls `ReleaseAddress`.

use std::fs;
use std::net::IpAddr;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Code, Command, Error, Plugin, Request};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::runtime::{Runtime, lock_network};
use cni_runtime::views::IpamConf;
use engine_client::docker::api;
use host_local::HostLocal;
use ipnet::IpNet;
use model::interface::first_address;
use model::{Driver, LockMode};
use networks::store::docker::{PLACEHOLDER, PLACEHOLDER_IFNAME};
use serde_json::{Value, json};
use vxlan_overlay::Overlay;

use crate::advice::suggest_create_command;
use crate::clean_up::{disconnect, disconnect_ended, find_saved_result, is_docker_endpoint};
use crate::messages::{AddressRequest, DRIVER, NetworkSettings, PoolRequest};
use crate::network::{complete_from_api, find_by_subnet};
use crate::requester;

/// The IPv6 subnet that an error message suggests if the user has given none.
const IPV6_EXAMPLE: &str = "fd00:94::/64";

/// `RequestPool`: accepts the `--subnet` of a new network as its address pool. This call only requires that the user
/// has given a subnet; `CreateNetwork` validates the subnet later.
///
/// # Errors
/// If the user has given no subnet. The error shows a complete `docker network create` command.
pub(crate) fn request_pool(runtime: &Runtime, request: &PoolRequest) -> Result<Value, Error> {
    // `0.0.0.0/24` asks for any subnet of that size. Refuse it, because each host could get a different subnet.
    let Some(subnet) = request.pool.filter(|subnet| !subnet.network().is_unspecified()) else {
        let kind = if request.v6 { "an IPv6 subnet" } else { "a subnet" };
        let examples: Vec<IpNet> = if request.v6 { IPV6_EXAMPLE.parse().into_iter().collect() } else { Vec::new() };
        let command = suggest_create_command(runtime, &examples, &NetworkSettings::default());
        return Err(Error::config(format!("an overlay needs {kind} that is the same on all hosts"))
            .with_details(format!("pass the same --subnet on every host, for example: {command}")));
    };
    // Use the subnet as the pool's id. `RequestAddress` and `ReleaseAddress` repeat this id, so the driver can find the
    // network by its subnet.
    Ok(json!({"PoolID": subnet, "Pool": subnet}))
}

/// `RequestAddress`: reserves an address for a container, if possible the address that the container had before.
///
/// # Errors
/// If no address is free, or another container has the requested one.
pub(crate) fn request(runtime: &Runtime, request: &AddressRequest) -> Result<Value, Error> {
    let AddressRequest { subnet, address: requested, ref options } = *request;
    if options.get("RequestAddressType").is_some_and(|kind| kind == "com.docker.network.gateway") {
        if let Some(requested) = requested {
            return Err(Error::config(format!("gateway {requested}: an overlay has no common gateway"))
                .with_details("leave out --gateway: each host is the gateway of its containers"));
        }
        // Docker before version 28 always requests a gateway address, but does not use it. So return the subnet's first
        // address without reserving it.
        let gateway = first_address(subnet).unwrap_or(subnet.network());
        return Ok(json!({"Address": with_prefix(gateway, subnet)}));
    }

    // The search fails if the user has combined cnm's IPAM driver with another network driver, such as Docker's
    // `bridge`.
    let Some(network) = find_by_subnet(subnet)? else {
        let Some(requested) = requested else {
            return Err(Error::config(format!("the IPAM driver {DRIVER} works only with the network driver {DRIVER}"))
                .with_details(format!(
                    "remove the network, and use: {}",
                    suggest_create_command(runtime, &[subnet], &NetworkSettings::default())
                )));
        };
        // A request for a specific address before the network exists comes from `--aux-address`.
        return Err(Error::config(format!("--aux-address {requested} is not supported"))
            .with_details("leave it out, or use an --ip-range without this address"));
    };

    let network = complete_from_api(runtime, network)?;
    if let Some(address) = requested {
        disconnect_stale_endpoint(runtime, &network, address)?;
    }
    // Disconnect the endpoints whose network namespaces are gone, so that restarted containers get their addresses
    // back. When dockerd starts after a crash, it deletes the old namespaces without calling the driver. The driver
    // also cleans up in Docker's first call, `Plugin.Activate`, but some of the namespaces may still exist at that
    // time.
    if let Err(error) = disconnect_ended(runtime, &network) {
        eprintln!("cannot disconnect deleted containers from network {}: {error}", network.name);
    }
    let requester = requester::identify(&network, request)?;
    let _lock = lock_network(&network.name, LockMode::Exclusive)?;
    // If a `ReleaseAddress` call was lost, the requested address is still reserved under a placeholder, so release it.
    //
    // The reservation might instead belong to another container that is just starting with the same address. Releasing
    // it is still safe: both containers are offered the address, but `Join` refuses the second container.
    if let Some(address) = requested {
        release_placeholder(runtime, &network, address)?;
    }

    let add_request = placeholder_request(runtime, &network, requested)?;
    // Let the code of the plugin `vxlan-overlay` rewrite the configuration's `ipam` section. It narrows the address
    // ranges to the host subnet.
    let overlay: Overlay = plugin_process::read_driver(&add_request)?;
    let ipam =
        overlay.ipam_conf().cloned().unwrap_or(add_request.ipam()?.map_or(Json::Null, |ipam| ipam.value().clone()));
    // Reserve an address only in the requested subnet: Docker makes one call for IPv4 and another for IPv6.
    let ipam = IpamConf::new(Node::root(&ipam)).with_only_subnet(subnet)?;
    // Choose while holding the lock, so that concurrent requests choose different containers.
    let (identity, request_kind) = requester.choose(&network.name, subnet)?;
    let result = host_local::add_for(&add_request.with_ipam(ipam), &identity, request_kind)?;
    let address = result.ips.first().map(|ip| ip.address.addr());
    let address = address.ok_or_else(|| {
        Error::internal(format!("host-local has returned no address in {subnet}"))
            .with_details("this is a bug in cnm, please report it")
    })?;
    Ok(json!({"Address": with_prefix(address, subnet)}))
}

/// Frees `address` if a stale endpoint still holds it. An endpoint becomes stale if its container stops while the
/// driver is unreachable.
///
/// # Errors
/// If another Docker container has the address.
fn disconnect_stale_endpoint(runtime: &Runtime, network: &NetworkConfig, address: IpAddr) -> Result<(), Error> {
    let Some(endpoint_id) = host_local::find_container(&network.name, address)? else { return Ok(()) };
    let Some(endpoint) = find_saved_result(runtime, &endpoint_id)? else { return Ok(()) };
    if !is_docker_endpoint(network, &endpoint) {
        return Ok(());
    }

    // Check the namespace first, because the API does not respond while a starting dockerd restarts containers.
    if Locator::default().netns_state(&endpoint) != NetnsState::Deleted {
        let Some(info) = api::network(&network.metadata.id, api::TIMEOUT)? else { return Ok(()) };
        if let Some(name) = info.container_name(&endpoint.id.container) {
            return Err(Error::config(format!("{address} belongs to the container {name}"))
                .with_details("stop that container first, or request another address"));
        }
    }
    disconnect(runtime, network, &endpoint)
}

/// `ReleaseAddress`: frees an address that `host-local` has reserved under a placeholder.
pub(crate) fn release(runtime: &Runtime, request: &AddressRequest) -> Result<Value, Error> {
    // Do nothing if the driver does not know the network's name yet. The driver learns the name before it reserves the
    // first container's address, so such a network has no reservations. Docker is then releasing the gateway's address,
    // which the driver never reserves.
    if let Some(network) = find_by_subnet(request.subnet)?.filter(|network| network.name.is_some())
        && let Some(address) = request.address
    {
        let network = complete_from_api(runtime, network)?;
        let _lock = lock_network(&network.name, LockMode::Exclusive)?;
        release_placeholder(runtime, &network, address)?;
    }
    Ok(json!({}))
}

/// Releases an address if `host-local` has reserved it under a placeholder.
///
/// A caller that reserves the address again must hold the network's lock during both steps, so that no other container
/// takes the address in between.
pub(crate) fn release_placeholder(runtime: &Runtime, network: &NetworkConfig, address: IpAddr) -> Result<(), Error> {
    match host_local::find_container(&network.name, address)? {
        Some(container_id) if container_id.starts_with(PLACEHOLDER) => {
            HostLocal.del(&Request { container_id, ..placeholder_request(runtime, network, None)? })
        }
        _ => Ok(()),
    }
}

/// Reserves an address under a placeholder, so that the address stays taken until Docker calls `ReleaseAddress`. The
/// caller must hold the network's lock.
///
/// # Errors
/// If another container has the address.
pub(crate) fn reserve_placeholder(runtime: &Runtime, network: &NetworkConfig, address: IpAddr) -> Result<(), Error> {
    let Some(subnet) = network.ip_subnets().into_iter().find(|subnet| subnet.contains(&address)) else { return Ok(()) };
    // host-local refuses to reserve the gateway's address, which defaults to the subnet's first address. `address` may
    // be that first address, so declare another address as the gateway.
    let gateway = subnet.hosts().rfind(|other| *other != address);
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": subnet, "gateway": gateway}]]});
    let request = placeholder_request(runtime, network, Some(address))?;
    HostLocal.add(&request.with_ipam(Json::parse(ipam.to_string().as_bytes())?)).map(drop)
}

/// Builds the ADD request with which `host-local` reserves an address under a new, random placeholder.
fn placeholder_request(
    runtime: &Runtime,
    network: &NetworkConfig,
    requested: Option<IpAddr>,
) -> Result<Request, Error> {
    let mut conf = network.main_plugin().request(network);
    if let Some(address) = requested {
        conf["runtimeConfig"] = json!({"ips": [address]});
    }
    let uuid = fs::read_to_string("/proc/sys/kernel/random/uuid")
        .map_err(|error| Error::new(Code::Io, format!("cannot read /proc/sys/kernel/random/uuid: {error}")))?;
    let stdin = conf.to_string().into_bytes();
    Ok(Request {
        command: Command::Add,
        container_id: format!("{PLACEHOLDER}{}", uuid.trim()),
        netns: None,
        ifname: PLACEHOLDER_IFNAME.into(),
        args: String::new(),
        path: runtime.path.clone(),
        netns_override: false,
        is_repair: false,
        conf: Json::parse(&stdin)?,
        stdin,
        network: network.name.clone(),
        version: network.known_version()?,
    })
}

fn with_prefix(address: IpAddr, subnet: IpNet) -> String {
    format!("{address}/{}", subnet.prefix_len())
}
