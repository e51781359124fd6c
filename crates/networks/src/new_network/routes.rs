//! Additional routes for the containers of a new network (`--route`).

use std::net::IpAddr;

use cni::Error;
use ipnet::IpNet;
use serde_json::{Value, json};

/// A route for containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The subnet to which it leads.
    pub destination: IpNet,
    /// `None`: the container cannot send packets to the destination.
    pub gateway: Option<IpAddr>,
    /// `None`: the kernel's default.
    pub metric: Option<u32>,
}

impl Route {
    /// podman's types of routes without a gateway. With each of them, a program of the container gets an error at once,
    /// so they all become `unreachable`.
    pub const TYPES_WITHOUT_GATEWAY: [&str; 3] = ["blackhole", "unreachable", "prohibit"];
}

/// Adds routes to a configuration: those with a gateway to the IPAM plugin, the others to `tuning`.
///
/// # Errors
/// If the network cannot have one of them.
pub fn add_routes(conflist: &mut Value, routes: &[Route]) -> Result<(), Error> {
    for Route { destination, gateway, metric } in routes {
        let refuse = |why: &str, advice: &str| Err(Error::config(format!("--route: {why}")).with_details(advice));
        let Some(gateway) = gateway else {
            if metric.is_some() {
                let advice = format!("leave it out: the route is behind all others to {destination}");
                return refuse("a route without a gateway has no metric", &advice);
            }
            let plugins = conflist["plugins"].as_array_mut().into_iter().flatten();
            for tuning in plugins.filter(|plugin| plugin["type"] == "tuning") {
                push(&mut tuning["unreachable"], json!(destination));
            }
            continue;
        };

        let ipam = &mut conflist["plugins"][0]["ipam"];
        if ipam.is_null() {
            let why = "containers of this network have no addresses, so they cannot have routes";
            return refuse(why, "leave out --route, or --ipam-driver none");
        }
        if ipam["type"] == "dhcp" {
            return refuse("with --ipam-driver dhcp, the routes are those of the DHCP server", "leave out --route");
        }
        let mut entry = json!({"dst": destination, "gw": gateway});
        if let Some(metric) = metric {
            entry["priority"] = json!(metric);
        }
        push(&mut ipam["routes"], entry);
    }
    Ok(())
}

/// Appends to a list, which may be missing.
pub(crate) fn push(list: &mut Value, entry: Value) {
    match list.as_array_mut() {
        Some(entries) => entries.push(entry),
        None => *list = json!([entry]),
    }
}
