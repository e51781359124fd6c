//! The calls for a container: `CreateEndpoint`, `Join` and `DeleteEndpoint`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cni::{Code, Error};
use ipnet::IpNet;
use linux::named_netns;
use model::{LockMode, Mac};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::addresses::{release_placeholder, reserve_placeholder};
use super::saved::{self, DockerNetwork};
use super::{GATEWAY_ONLY, START_TIME, id, later_sandbox, text};
use crate::cache::{Attachment, Object, STARTING_UNTIL, unix_time};
use crate::configuration::Network;
use crate::plugin_chain::{attach, detach};
use crate::runtime::{Runtime, lock_network};
use crate::sandbox::{Sandbox, lock};

/// The option of `docker run --network name=NETWORK,driver-opt=…` with the name of the interface.
const IFNAME_OPTION: &str = "com.docker.network.endpoint.ifname";

/// What `Join` does not tell again.
#[derive(Debug, Serialize, Deserialize)]
struct Endpoint {
    addresses: Vec<IpAddr>,
    mac: String,
    ifname: Option<String>,
}

/// `CreateEndpoint`: saves the addresses of a container that will be connected.
///
/// # Errors
/// If the file cannot be written.
pub(super) fn create(request: &Value) -> Result<Value, Error> {
    let interface = &request["Interface"];
    let addresses: Vec<IpAddr> = ["Address", "AddressIPv6"]
        .into_iter()
        .filter_map(|key| text(interface, key).parse::<IpNet>().ok())
        .map(|address| address.addr())
        .collect();
    let requested = text(interface, "MacAddress");
    let chosen = addresses.first().filter(|_| requested.is_empty()).map(|address| Mac::of_ip(*address).to_string());
    let endpoint = Endpoint {
        addresses,
        mac: chosen.clone().unwrap_or_else(|| requested.to_owned()),
        ifname: request["Options"][IFNAME_OPTION].as_str().map(str::to_owned),
    };
    saved::write(&file(request)?, &json!(endpoint))?;
    // Docker refuses an answer with what it has chosen itself.
    Ok(chosen.map_or_else(|| json!({}), |mac| json!({"Interface": {"MacAddress": mac}})))
}

/// `Join`: connects a container. Docker adds its own interface with the default route, because the answer has no gateway.
///
/// # Errors
/// Any failure. Then everything that was done is undone.
pub(super) fn join(runtime: &Runtime, request: &Value) -> Result<Value, Error> {
    let (network, endpoint_id, netns) =
        (network(runtime, request)?, id(request, "EndpointID")?, text(request, "SandboxKey"));
    let endpoint: Endpoint = saved::read(&file(request)?)?
        .ok_or_else(|| Error::new(Code::UnknownContainer, format!("there is no endpoint {endpoint_id}")))?;
    // Between the release of the placeholder and ADD, no other container may get the address.
    let _locks = (lock_network(&network.name, LockMode::Exclusive)?, lock(netns)?);
    let mut capabilities = Object::new();
    capabilities.insert("ips".into(), json!(endpoint.addresses));
    capabilities.insert("mac".into(), json!(endpoint.mac));
    capabilities.insert(GATEWAY_ONLY.into(), json!(true));
    capabilities.insert(STARTING_UNTIL.into(), json!(unix_time() + START_TIME));
    let has_sandbox = named_netns::is_namespace(Path::new(netns));
    let free_name = || if has_sandbox { free_ifname(netns) } else { later_sandbox::free_ifname(runtime, netns) };
    let attachment = Attachment {
        network: network.name.clone(),
        container_id: endpoint_id.to_owned(),
        ifname: endpoint.ifname.map_or_else(free_name, Ok)?,
        netns: netns.to_owned(),
        config: network.bytes.clone(),
        capabilities,
        ..Attachment::default()
    };
    cni::validate_ifname(&attachment.ifname)?;
    let addresses = &endpoint.addresses;
    addresses.iter().try_for_each(|address| release_placeholder(runtime, &network, *address))?;
    // If the host crashes before the result is saved, the attachment is found by this file.
    runtime.cache.write(&attachment)?;
    let connected = if has_sandbox {
        attach(runtime, &network, &attachment, false).map(|_| json!({}))
    } else {
        later_sandbox::connect(runtime, &network, &attachment)
    };
    if connected.is_err() {
        // Ignore errors: they are the same as those that `attach` has added to its error.
        let _ = detach(runtime, &attachment);
        reserve_again(runtime, &network, addresses);
    }
    connected
}

/// `DeleteEndpoint`: disconnects a container. Succeeds if it is not connected.
///
/// Not at `Leave`, which Docker calls before it removes the interface from the container.
///
/// # Errors
/// All errors of the plugins.
pub(super) fn delete(runtime: &Runtime, request: &Value) -> Result<Value, Error> {
    let (network, endpoint_id) = (network(runtime, request)?, id(request, "EndpointID")?);
    let _network_lock = lock_network(&network.name, LockMode::Exclusive)?;
    if let Some(attachment) = find_saved(runtime, endpoint_id)? {
        let _sandbox_lock = lock(&attachment.netns)?;
        detach(runtime, &attachment)?;
        let addresses = attachment.addresses().into_iter().filter_map(|address| address.parse::<IpNet>().ok());
        reserve_again(runtime, &network, &addresses.map(|address| address.addr()).collect::<Vec<_>>());
    }
    later_sandbox::remove_temporary(endpoint_id)?;
    saved::delete(&file(request)?).map(|()| json!({}))
}

/// The file of a request's endpoint.
fn file(request: &Value) -> Result<PathBuf, Error> {
    Ok(saved::endpoint_path(id(request, "NetworkID")?, id(request, "EndpointID")?))
}

/// Reserves the addresses of a disconnected container until Docker releases them. Otherwise Docker would release them when another
/// container has them already.
fn reserve_again(runtime: &Runtime, network: &Network, addresses: &[IpAddr]) {
    for address in addresses {
        if let Err(error) = reserve_placeholder(runtime, network, *address) {
            eprintln!("{error}");
        }
    }
}

/// The network of a request, whose name is known since the container got its address.
pub(super) fn network(runtime: &Runtime, request: &Value) -> Result<Network, Error> {
    let id = id(request, "NetworkID")?;
    let network = saved::read::<DockerNetwork>(&saved::path(id))?.filter(|network| network.name.is_some());
    let missing = || Error::new(Code::InvalidConfig, format!("{} has no network {id}", super::DRIVER));
    network.ok_or_else(missing)?.to_cni(&runtime.configurations)
}

/// The saved attachment of an endpoint.
pub(super) fn find_saved(runtime: &Runtime, endpoint: &str) -> Result<Option<Attachment>, Error> {
    Ok(runtime.attachments()?.into_iter().find(|attachment| attachment.container_id == endpoint))
}

/// The first of `cnm0`, `cnm1`, … that the container does not have. Docker counts the names `eth0`, `eth1`, … itself.
fn free_ifname(netns: &str) -> Result<String, Error> {
    let sandbox = Sandbox::from_argument(netns)?;
    for number in 0_u32.. {
        let name = format!("cnm{number}");
        if !sandbox.has_interface(&name)? {
            return Ok(name);
        }
    }
    Err(Error::internal("the container has too many interfaces"))
}
