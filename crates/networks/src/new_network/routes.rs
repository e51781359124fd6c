//! Additional routes for the containers of a new network (`--route`).

use std::net::IpAddr;

use cni::Error;
use ipnet::IpNet;
use libcni::plugin_kind::PluginKind;
use serde_json::{Value, json};

use super::document::{Conflist, kind_of};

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

impl Conflist {
    /// Adds routes to a configuration: those with a gateway to the IPAM plugin, the others to `tuning`.
    ///
    /// # Errors
    /// If the network cannot have one of them.
    pub(crate) fn add_routes(&mut self, routes: &[Route]) -> Result<(), Error> {
        for Route { destination, gateway, metric } in routes {
            let refuse = |why: &str, advice: &str| Err(Error::config(format!("--route: {why}")).with_details(advice));
            let Some(gateway) = gateway else {
                if metric.is_some() {
                    let advice = format!("leave it out: the route is behind all others to {destination}");
                    return refuse("a route without a gateway has no metric", &advice);
                }
                for tuning in self.plugins_mut(PluginKind::Tuning) {
                    push(&mut tuning["unreachable"], json!(destination));
                }
                continue;
            };

            let ipam = &mut self.main_plugin_mut()["ipam"];
            if ipam.is_null() {
                let why = "containers of this network have no addresses, so they cannot have routes";
                return refuse(why, "leave out --route, or --ipam-driver none");
            }
            if kind_of(ipam) == PluginKind::Dhcp {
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
}

/// Appends to a list, which may be missing.
pub(crate) fn push(list: &mut Value, entry: Value) {
    match list.as_array_mut() {
        Some(entries) => entries.push(entry),
        None => *list = json!([entry]),
    }
}
