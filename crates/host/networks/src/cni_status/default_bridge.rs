//! Explains subnet conflicts of the built-in network `bridge`, whose fixed subnet may overlap a subnet that the host
//! already uses.

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;

use crate::store::subnets::{find_overlap, of_host};

pub(crate) const NAME: &str = "bridge";
const BRIDGE_DEVICE: &str = "cnm0";

/// Whether a network is the built-in `bridge`, which the user can replace with
/// `cnm network create --subnet SUBNET bridge`.
pub(crate) fn is_built_in_bridge(network: &NetworkConfig) -> bool {
    network.name == NAME && network.is_built_in()
}

/// Replaces the advice in a plugin's `error` if `network` is the built-in `bridge` and overlaps one of the host's
/// subnets. The new advice is `cnm network create --subnet`, because a built-in network has no file to edit.
pub(crate) fn explain(network: &NetworkConfig, error: Error) -> Error {
    if !is_built_in_bridge(network) {
        return error;
    }
    let mut used = of_host().unwrap_or_default();
    // Ignore the addresses and routes of the network's own bridge device, because they are no conflict. `subnet.user`
    // is a description that ends with the link's name, like `address 10.0.0.1/24 of eth0`.
    used.retain(|subnet| !subnet.user.ends_with(&format!(" {BRIDGE_DEVICE}")));
    match network.ip_subnets().iter().find_map(|subnet| find_overlap(&used, subnet)) {
        Some(other) => error.with_details(format!(
            "the built-in network {NAME} overlaps the {}; give the network a free subnet, for example: \
             cnm network create --subnet 172.29.0.0/16 {NAME}",
            other.user
        )),
        None => error,
    }
}
