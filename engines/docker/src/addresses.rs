//! Handles Docker's calls to the IPAM driver. Each host assigns addresses from its own range of the overlay's subnet
//! (its host subnet), like `vxlan-overlay`.
//!
//! Docker requests an address before the container has a network namespace. So the address is first reserved in
//! `host-local` under a placeholder container id. `Join` transfers it to the container, and `DeleteEndpoint` transfers
//! it back to a placeholder until Docker calls `ReleaseAddress`.

use std::fs;
use std::net::IpAddr;

use cni::json::{Json, Node};
use cni::{Code, Command, Error, Plugin, Request};
use host_local::HostLocal;
use ipnet::IpNet;
use libcni::configuration::NetworkConfig;
use libcni::endpoint::{Locator, NetnsState};
use libcni::runtime::{Runtime, lock_network};
use libcni::views::IpamConf;
use model::interface::first_address;
use model::{Driver, LockMode};
use networks::store::docker::{PLACEHOLDER, PLACEHOLDER_IFNAME};
use serde_json::{Value, json};
use vxlan_overlay::Overlay;

use crate::clean_up::{disconnect, disconnect_ended, find_saved, is_endpoint};
use crate::messages::{AddressRequest, DRIVER, NetworkSettings, PoolRequest};
use crate::network::{command, complete, with_subnet};
use crate::{api, requester};

/// The IPv6 subnet that an error message suggests if the user has given none.
const IPV6_EXAMPLE: &str = "fd00:94::/64";

/// `RequestPool`: accepts the subnet of a new network. The subnet is validated later, in `CreateNetwork`.
///
/// # Errors
/// If the user has given no subnet. The error shows a complete `docker network create` command.
pub(crate) fn request_pool(runtime: &Runtime, request: &PoolRequest) -> Result<Value, Error> {
    // `0.0.0.0/24` asks for any subnet of that size. Refuse it, because each host could get a different subnet.
    let Some(subnet) = request.pool.filter(|subnet| !subnet.network().is_unspecified()) else {
        let kind = if request.v6 { "an IPv6 subnet" } else { "a subnet" };
        let examples: Vec<IpNet> = if request.v6 { IPV6_EXAMPLE.parse().into_iter().collect() } else { Vec::new() };
        let command = command(runtime, &examples, &NetworkSettings::default());
        return Err(Error::config(format!("an overlay needs {kind}, the same on all hosts"))
            .with_details(format!("for example: {command}")));
    };
    // The subnet serves as the pool's id. Docker repeats the id in later calls, which find the network by it.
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
        // Docker before version 28 always requests a gateway address, but does not use it.
        let gateway = first_address(subnet).unwrap_or(subnet.network());
        return Ok(json!({"Address": with_prefix(gateway, subnet)}));
    }

    // Find the network that `CreateNetwork` has saved. There is none if the user has combined cnm's IPAM driver with
    // another network driver, such as Docker's `bridge`.
    let Some(network) = with_subnet(subnet)? else {
        let Some(requested) = requested else {
            return Err(Error::config(format!(
                "the IPAM driver {DRIVER} works only with the network driver of this name"
            ))
            .with_details(format!(
                "remove the network, and use: {}",
                command(runtime, &[subnet], &NetworkSettings::default())
            )));
        };
        // A request for a specific address before the network exists comes from `--aux-address`.
        return Err(Error::config(format!("--aux-address {requested} is not supported"))
            .with_details("leave it out, or use an --ip-range without this address"));
    };

    let network = complete(runtime, network)?;
    if let Some(address) = requested {
        disconnect_earlier_holder(runtime, &network, address)?;
    }
    // After a crash, dockerd deletes old namespaces without calling the driver, some of them only after
    // `Plugin.Activate`. Free their addresses, so that the restarted containers get them back.
    if system::lock::is_docker_starting()
        && let Err(error) = disconnect_ended(runtime, &network)
    {
        eprintln!("{error}");
    }
    let (identity, request_kind) = requester::identify(&network, request)?;
    let _lock = lock_network(&network.name, LockMode::Exclusive)?;
    // If a `ReleaseAddress` call was lost, the address is still reserved under a placeholder container id. Releasing it
    // is safe: if two containers start with the same address, `Join` refuses the second.
    if let Some(address) = requested {
        release_placeholder(runtime, &network, address)?;
    }

    let reservation = reservation(runtime, &network, requested)?;
    // Let the overlay's driver parse the request, so that `host-local` gets the same address ranges as in an ADD.
    let overlay: Overlay = plugin::read_driver(&reservation)?;
    let ipam =
        overlay.ipam_conf().cloned().unwrap_or(reservation.ipam()?.map_or(Json::Null, |ipam| ipam.value().clone()));
    // Docker asks for IPv4 and IPv6 addresses separately.
    let ipam = IpamConf::new(Node::root(&ipam)).with_only_subnet(subnet)?;
    let result = host_local::add_for(&reservation.with_ipam(ipam), &identity, request_kind)?;
    let address = result.ips.first().map(|ip| ip.address.addr());
    let address = address.ok_or_else(|| Error::internal(format!("host-local has returned no address in {subnet}")))?;
    Ok(json!({"Address": with_prefix(address, subnet)}))
}

/// Frees `address` if a stale endpoint still holds it. An endpoint becomes stale if its container stops while the
/// driver is unreachable.
///
/// # Errors
/// If another container of Docker has the address.
fn disconnect_earlier_holder(runtime: &Runtime, network: &NetworkConfig, address: IpAddr) -> Result<(), Error> {
    let holder = host_local::find_container(&network.name, address)?.map(|id| find_saved(runtime, &id)).transpose()?;
    let Some(holder) = holder.flatten().filter(|holder| is_endpoint(network, holder)) else { return Ok(()) };
    // Ask Docker whether the endpoint with this address is stale, unless a deleted namespace already proves it.
    // Avoiding the request matters while dockerd starts: it restarts containers before its API responds.
    if Locator::default().netns_state(&holder) != NetnsState::Deleted {
        let Some(info) = api::network(&network.metadata.id, api::TIMEOUT)? else { return Ok(()) };
        if let Some(name) = info.container_name(&holder.container_id) {
            return Err(Error::config(format!("{address} belongs to the container {name}"))
                .with_details("stop that container first, or request another address"));
        }
    }
    disconnect(runtime, network, &holder)
}

/// `ReleaseAddress`: frees an address that `host-local` has reserved under a placeholder container id.
pub(crate) fn release(runtime: &Runtime, request: &AddressRequest) -> Result<Value, Error> {
    // A network's name is saved when its first container starts, at the latest. So a network without a name has had no
    // container, and Docker is only releasing the gateway's address. Skip that address: it was never reserved.
    if let Some(network) = with_subnet(request.subnet).unwrap_or_default().filter(|network| network.name.is_some())
        && let Some(address) = request.address
    {
        let network = complete(runtime, network)?;
        let _lock = lock_network(&network.name, LockMode::Exclusive)?;
        release_placeholder(runtime, &network, address)?;
    }
    Ok(json!({}))
}

/// Releases an address if it is reserved under a placeholder container id. The caller must hold the network's lock, so
/// that no other container takes the address before the intended container does.
pub(crate) fn release_placeholder(runtime: &Runtime, network: &NetworkConfig, address: IpAddr) -> Result<(), Error> {
    match host_local::find_container(&network.name, address)? {
        Some(holder) if holder.starts_with(PLACEHOLDER) => {
            HostLocal.del(&Request { container_id: holder, ..reservation(runtime, network, None)? })
        }
        _ => Ok(()),
    }
}

/// Reserves an address under a placeholder container id until Docker calls `ReleaseAddress`. The caller must hold the
/// network's lock.
///
/// # Errors
/// If another container has the address.
pub(crate) fn reserve_placeholder(runtime: &Runtime, network: &NetworkConfig, address: IpAddr) -> Result<(), Error> {
    let Some(subnet) = network.ip_subnets().into_iter().find(|subnet| subnet.contains(&address)) else { return Ok(()) };
    // `address` may be host-local's default gateway, which host-local refuses to reserve. So declare some other address
    // as the gateway.
    let gateway = subnet.hosts().rfind(|other| *other != address);
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": subnet, "gateway": gateway}]]});
    let request = reservation(runtime, network, Some(address))?;
    HostLocal.add(&request.with_ipam(Json::parse(ipam.to_string().as_bytes())?)).map(drop)
}

/// Builds an ADD request for `host-local` with a new, random placeholder as the container id.
fn reservation(runtime: &Runtime, network: &NetworkConfig, requested: Option<IpAddr>) -> Result<Request, Error> {
    let mut conf = network.main_plugin().request(network);
    if let Some(address) = requested {
        conf["runtimeConfig"] = json!({"ips": [address]});
    }
    let number = fs::read_to_string("/proc/sys/kernel/random/uuid")
        .map_err(|error| Error::new(Code::Io, format!("cannot read a random number: {error}")))?;
    let stdin = conf.to_string().into_bytes();
    Ok(Request {
        command: Command::Add,
        container_id: format!("{PLACEHOLDER}{}", number.trim()),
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
