//! Additional routes for the containers of a new network (`--route`).

use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::plugin_kind::PluginKind;
use ipnet::IpNet;
use model::keys::host_local::ROUTES;
use model::keys::tuning::UNREACHABLE;
use serde_json::json;

use super::document::{Conflist, kind_of, push};

/// A route for containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The route's destination subnet.
    pub destination: IpNet,
    /// The next hop. `None` makes this an `unreachable` route.
    pub gateway: Option<IpAddr>,
    /// The route's metric. `None` selects the kernel's default.
    pub metric: Option<u32>,
}

impl Route {
    /// podman's route types that need no gateway. cnm installs all of them as `unreachable`, because they have the same
    /// effect: a container's attempt to send fails immediately.
    pub const TYPES_WITHOUT_GATEWAY: [&str; 3] = ["blackhole", "unreachable", "prohibit"];
}

impl Conflist {
    /// Adds the routes of `--route` to the configuration. Routes with a gateway go to the IPAM plugin, and unreachable
    /// routes go to the plugin `tuning`.
    ///
    /// # Errors
    /// If an unreachable route has a metric, or a route has a gateway although the network uses DHCP or has no
    /// addresses.
    pub(crate) fn add_routes(&mut self, routes: &[Route]) -> Result<(), Error> {
        for Route { destination, gateway, metric } in routes {
            let refuse = |why: &str, advice: &str| Err(Error::config(format!("--route: {why}")).with_details(advice));
            let Some(gateway) = gateway else {
                if metric.is_some() {
                    let advice = format!(
                        "leave out the metric: cnm always gives such a route a very high metric, so that it blocks \
                         {destination} only if there is no other route to that subnet"
                    );
                    return refuse("an unreachable, blackhole or prohibit route cannot have a custom metric", &advice);
                }
                for tuning in self.plugins_mut(PluginKind::Tuning) {
                    push(&mut tuning[UNREACHABLE.name], json!(destination));
                }
                continue;
            };

            let ipam = &mut self.main_plugin_mut()["ipam"];
            if ipam.is_null() {
                let why = "containers of this network have no addresses, so they cannot have routes";
                return refuse(why, "leave out either --route or --ipam-driver none");
            }
            if kind_of(ipam) == PluginKind::Dhcp {
                return refuse("with --ipam-driver dhcp, the routes come from the DHCP server", "leave out --route");
            }
            let mut entry = json!({"dst": destination, "gw": gateway});
            if let Some(metric) = metric {
                entry["priority"] = json!(metric);
            }
            push(&mut ipam[ROUTES.name], entry);
        }
        Ok(())
    }
}
