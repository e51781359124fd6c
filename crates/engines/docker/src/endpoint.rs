//! Handles Docker's calls for an endpoint of the driver `cnm-overlay`:
//!
//! - `CreateEndpoint` only saves the endpoint's addresses and options.
//! - `Join` runs the CNI plugins' ADD.
//! - `EndpointOperInfo` finishes the hand-over of the interface to Docker.
//! - `DeleteEndpoint` runs DEL.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cni_protocol::{AttachmentId, Code, Error};
use cni_runtime::cache::{Object, START_TIMEOUT, STARTING_UNTIL, SavedResult, unix_time};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_chain::detach;
use cni_runtime::runtime::{Runtime, lock_network};
use cni_runtime::sandbox::lock;
use linux::named_netns;
use model::{LockMode, Mac};
use networks::connect::attach::Connector;
use networks::connect::endpoint_options::{IFNAME, SYSCTLS, with_sysctls};
use networks::store::docker::{self as docker_store, GATEWAY_ONLY, INTERCEPT_DNS, IPV4_ONLY};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::addresses::{release_placeholder, reserve_placeholder};
use crate::before_28;
use crate::clean_up::find_saved_result;
use crate::hand_over::{self, HANDED_OVER};
use crate::messages::{DRIVER, EndpointRequest, Interface};

/// The addresses and options from Docker's `CreateEndpoint` call. Saved to a file, because `Join` does not
/// repeat them.
#[derive(Debug, Serialize, Deserialize)]
struct SavedEndpoint {
    addresses: Vec<IpAddr>,
    mac: String,
    ifname: Option<String>,
    sysctls: Option<String>,
}

/// `CreateEndpoint`: saves the addresses of a container that will be connected.
pub(crate) fn create(request: &EndpointRequest) -> Result<Value, Error> {
    let Interface { address, address_ipv6, mac_address } = &request.interface;
    let addresses: Vec<IpAddr> = address.iter().chain(address_ipv6).map(|address| address.addr()).collect();
    let derived_mac =
        if mac_address.is_empty() { addresses.first().map(|address| Mac::of_ip(*address).to_string()) } else { None };
    let endpoint = SavedEndpoint {
        addresses,
        mac: derived_mac.clone().unwrap_or_else(|| mac_address.clone()),
        ifname: request.options.get(IFNAME).and_then(Value::as_str).map(str::to_owned),
        sysctls: request.options.get(SYSCTLS).and_then(Value::as_str).map(str::to_owned),
    };
    docker_store::write(&endpoint_file(request), &json!(endpoint))?;

    // Return the MAC address only if the driver chose it: Docker rejects a response that repeats Docker's own value.
    Ok(derived_mac.map_or_else(|| json!({}), |mac| json!({"Interface": {"MacAddress": mac}})))
}

/// `Join`: connects a container by running the CNI plugins.
///
/// The response deliberately names no gateway. Docker then gives the container a second interface, in
/// `docker_gwbridge`, which has the default route.
///
/// # Errors
/// If any step fails. The completed steps are then undone.
pub(crate) fn join(runtime: &Runtime, request: &EndpointRequest) -> Result<Value, Error> {
    let network = read_network(runtime, request)?;
    let netns = &request.sandbox_key;
    let SavedEndpoint { addresses, mac, ifname, sysctls } =
        docker_store::read(&endpoint_file(request))?.ok_or_else(|| {
            Error::new(
                Code::UnknownContainer,
                format!("{DRIVER} has no saved addresses for the endpoint {}", request.id),
            )
            .with_details("start or connect the container again, so that Docker creates a new endpoint")
        })?;

    // Let the plugin `tuning` set the endpoint's sysctls. Docker sets them only since version 27, and a repair must be
    // able to restore them.
    let network = match sysctls.filter(|sysctls| !sysctls.is_empty()) {
        Some(sysctls) => with_sysctls(runtime, network, &sysctls)?,
        None => network,
    };

    // `RequestAddress` has reserved the container's addresses under a placeholder. This function releases that
    // reservation just before ADD, so that ADD can assign the addresses to the real container. Lock the network
    // exclusively, so that no other container takes them in between.
    let mut connector = Connector::lock(runtime, &network.name, LockMode::Exclusive, netns)?;
    // `docker rm --link` makes all endpoints of a container leave and join again, without deleting them.
    let earlier = connector.saved_results.iter().find(|saved| saved.id.container == request.id).cloned();
    if let Some(earlier) = earlier {
        connector.remove_stale(&earlier)?;
    }

    // Docker before version 28 creates the container's network namespace only after `Join`.
    let has_sandbox = named_netns::is_namespace(Path::new(netns));
    let ifname = match ifname {
        Some(ifname) => ifname,
        None if has_sandbox => hand_over::free_ifname(&connector.saved_results, netns)?,
        None => before_28::free_ifname(&connector.saved_results, netns),
    };
    cni_protocol::validate_ifname(&ifname)?;
    let saved = SavedResult {
        id: AttachmentId::new(&network.name, &request.id, ifname),
        netns: netns.clone(),
        config: network.bytes.clone(),
        capabilities: Object::from_iter([
            ("ips".into(), json!(addresses)),
            ("mac".into(), json!(mac)),
            // Docker's embedded DNS server occupies 127.0.0.11.
            (GATEWAY_ONLY.into(), json!(true)),
            (INTERCEPT_DNS.into(), json!(true)),
            // If Docker has requested no IPv6 address, keep ADD from assigning one: the container may have IPv6
            // disabled.
            (IPV4_ONLY.into(), json!(addresses.iter().all(IpAddr::is_ipv4))),
            (STARTING_UNTIL.into(), json!(unix_time() + START_TIMEOUT.as_secs())),
            // Before version 28, Docker chooses the right name, and the routes are restored with the DNS names.
            (HANDED_OVER.into(), json!(!has_sandbox)),
        ]),
        ..SavedResult::default()
    };

    addresses.iter().try_for_each(|address| release_placeholder(runtime, &network, *address))?;
    let connected = if has_sandbox {
        hand_over::connect(&connector, &network, &saved)
    } else {
        before_28::connect(runtime, &connector, &network, &saved)
    };
    if connected.is_err() {
        reserve_again(runtime, &network, addresses);
    }
    connected
}

/// `EndpointOperInfo`: finishes the hand-over of a new interface, and reports nothing.
///
/// Docker 28 sends this call after it has moved the interface, and waits for the response before it starts the
/// container's process. Earlier versions may omit the call, so `container::update_after_join` does the same work.
pub(crate) fn finish_join(runtime: &Runtime, request: &EndpointRequest) -> Result<Value, Error> {
    if let Some(listed) = find_saved_result(runtime, &request.id)?.filter(hand_over::is_pending) {
        let _locks = (lock_network(&listed.id.network, LockMode::Shared)?, lock(&listed.netns)?);
        // Another process may have changed the saved result during the wait for the locks.
        if let Some(mut saved) = find_saved_result(runtime, &request.id)? {
            hand_over::finish(runtime, &mut saved)?;
        }
    }
    Ok(json!({}))
}

/// `DeleteEndpoint`: disconnects a container. Succeeds if it is not connected.
///
/// `Leave` would be too early for this, because Docker calls it before it removes the interface from the container.
pub(crate) fn delete(runtime: &Runtime, request: &EndpointRequest) -> Result<Value, Error> {
    let endpoint_id = &request.id;
    // Continue even if the driver cannot read the network's saved settings. DEL needs only the saved result.
    let network = read_network(runtime, request).inspect_err(|error| eprintln!("{error}")).ok();
    let _network_lock = network.as_ref().map(|network| lock_network(&network.name, LockMode::Exclusive)).transpose()?;
    if let Some(saved) = find_saved_result(runtime, endpoint_id)? {
        let _sandbox_lock = lock(&saved.netns)?;
        detach(runtime, &saved)?;
        if let Err(error) = hand_over::delete_source_rules(&saved) {
            eprintln!("warning: a routing rule may remain in the container: {error}");
        }
        if let Some(network) = &network {
            reserve_again(runtime, network, saved.ips());
        }
    }
    before_28::remove_temporary_netns(endpoint_id)?;
    docker_store::delete(&endpoint_file(request)).map(|()| json!({}))
}

fn endpoint_file(request: &EndpointRequest) -> PathBuf {
    docker_store::endpoint_path(&request.network_id, &request.id)
}

/// Keeps a container's addresses reserved after DEL or a failed ADD has freed them. They are reserved under a
/// placeholder until Docker calls `ReleaseAddress`.
///
/// Otherwise another container could get one of the addresses in the meantime, and `ReleaseAddress` would release an
/// address that is in use.
fn reserve_again(runtime: &Runtime, network: &NetworkConfig, addresses: impl IntoIterator<Item = IpAddr>) {
    for address in addresses {
        if let Err(error) = reserve_placeholder(runtime, network, address) {
            eprintln!("cannot keep {address} reserved until Docker releases it: {error}");
        }
    }
}

/// Returns the CNI configuration of an endpoint's network.
///
/// # Errors
/// If the driver has not saved the network's settings, including its name. Docker's calls contain only the network's
/// id, so the driver fetches the name from Docker's API. It does so at the latest when Docker requests an address for
/// the network's first container.
pub(crate) fn read_network(runtime: &Runtime, request: &EndpointRequest) -> Result<NetworkConfig, Error> {
    let id = &request.network_id;
    let network = docker_store::read_network(&docker_store::path(id))?.filter(|network| network.name.is_some());
    let missing = || {
        Error::new(Code::InvalidConfig, format!("the driver {DRIVER} has no saved settings for the network {id}"))
            .with_details("remove the network with `docker network rm`, and create it again with the same options")
    };
    network.ok_or_else(missing)?.to_cni(&runtime.config_dir)
}
