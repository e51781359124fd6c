//! Builds the `ipam` object of a new network from flags such as `--subnet`, `--ip-range` and `--ipam-opt`.

use std::net::IpAddr;

use cni_protocol::Error;
use cni_protocol::json::{Json, Node};
use cni_runtime::metadata::IPAM_OPTIONS;
use cni_runtime::views::{IpamConf, StaticAddress};
use ipnet::IpNet;
use itertools::Itertools;
use model::interface::first_address;
use model::keys::vxlan_overlay::HOST_PREFIX;
use model::keys::{dhcp, host_local};
use model::{Family, default_host_prefix};
use serde_json::{Value, json};

use super::description::{NewNetwork, NewSubnet};
use super::document::{Conflist, push};
use super::driver::{Driver, IpamDriver};
use super::parsed_options::{self, ParsedOptions};
use crate::new_network::error::NetworkError;

const DEFAULT_ROUTES: [&str; 2] = ["0.0.0.0/0", "::/0"];

impl NewNetwork {
    pub(crate) fn has_family(&self, family: Family) -> bool {
        self.subnets.iter().any(|subnet| Family::of(subnet.subnet.addr()) == family)
    }

    /// Builds the configuration of the IPAM plugin `host-local`: an address range for each subnet, and the default
    /// routes.
    pub fn ipam(&self, options: &ParsedOptions) -> Result<Value, NetworkError> {
        let ranges = self.subnets.iter().map(|subnet| Ok(json!([self.range_json(subnet, options.host_prefix)?])));
        let ranges = ranges.collect::<Result<Vec<Value>, Error>>()?;
        // The option `hostPrefix` may fit only some of the subnets. For example, `hostPrefix=26` splits an IPv4 /16
        // into one /26 per host, but cannot split an IPv6 /64. Fail only if it fits no subnet.
        if let Some(prefix) = options.host_prefix
            && ranges.iter().all(|set| set[0][HOST_PREFIX.name].is_null())
        {
            let subnets = self.subnets.iter().map(|new| new.subnet).join(", ");
            let msg = format!("option hostPrefix={prefix}: {subnets} cannot be split into one /{prefix} per host");
            let advice = "choose a longer prefix than the subnet's prefix, and leave out --ip-range";
            return Err(NetworkError::of_options(&[HOST_PREFIX.name], Error::config(msg).with_details(advice)));
        }

        let mut ipam = json!({"type": "host-local", "ranges": ranges});
        if !self.internal && options.default_route {
            let mut routes = Vec::new();
            for (destination, family) in DEFAULT_ROUTES.into_iter().zip(Family::BOTH) {
                if !self.has_family(family) {
                    continue;
                }
                let mut route = json!({"dst": destination});
                if let Some(metric) = options.metric {
                    route["priority"] = json!(metric);
                }
                routes.push(route);
            }
            ipam[host_local::ROUTES.name] = Value::Array(routes);
        }
        Ok(ipam)
    }

    /// Validates a subnet with its gateway and IP range, and converts it to a range object of `host-local`.
    fn range_json(&self, new: &NewSubnet, host_prefix: Option<u8>) -> Result<Value, Error> {
        let NewSubnet { subnet, gateway, range } = new;
        if subnet.trunc() != *subnet {
            return Err(Error::config(format!("subnet {subnet}: {} is not the network address", subnet.addr()))
                .with_details(format!("use {}", subnet.trunc())));
        }

        let not_in_subnet_error =
            |what: &str, address: &IpAddr| Error::config(format!("{what} {address} is not in the subnet {subnet}"));
        let mut conf = json!({host_local::SUBNET.name: subnet.to_string()});
        if let Some(gateway) = gateway {
            if self.driver == Driver::Overlay {
                let msg = format!("gateway {gateway}: an overlay has no common gateway");
                return Err(Error::config(msg).with_details(
                    "leave it out: each host is the gateway of its containers, with the first address of its host subnet",
                ));
            }
            if !subnet.contains(gateway) {
                return Err(not_in_subnet_error("gateway", gateway));
            }
        }
        // Write the gateway even if it is host-local's default, because podman and nerdctl only show a gateway that is
        // in the file.
        let gateway = gateway.or_else(|| first_address(*subnet));
        if self.driver != Driver::Overlay
            && let Some(gateway) = gateway
        {
            conf[host_local::GATEWAY.name] = json!(gateway);
        }
        if let Some(prefix) = new.host_prefix(host_prefix) {
            conf[HOST_PREFIX.name] = json!(prefix);
        }

        if let Some((first, last)) = range {
            for address in [first, last] {
                if !subnet.contains(address) {
                    return Err(not_in_subnet_error("IP range:", address));
                }
            }
            if first > last {
                return Err(Error::config(format!("IP range {first}-{last}: the first address is after the last")));
            }
            // Omit a bound that is the subnet's network or broadcast address. host-local skips these two addresses by
            // default, but would assign them if the range named them.
            if *first != subnet.network() {
                conf[host_local::RANGE_START.name] = json!(first);
            }
            if *last != subnet.broadcast() {
                conf[host_local::RANGE_END.name] = json!(last);
            }
        }
        Ok(conf)
    }
}

/// Builds the configuration of the IPAM plugin `dhcp`. The plugin sends the container's name as the DHCP host name;
/// podman, Kubernetes and nerdctl pass that name in `CNI_ARGS`.
pub(crate) fn dhcp_config(options: &ParsedOptions) -> Result<Value, NetworkError> {
    if !options.default_route {
        let error =
            Error::config("option no_default_route: with --ipam-driver dhcp, the routes come from the DHCP server")
                .with_details("to prefer another network's default route, set a high metric: -o metric=1000");
        return Err(NetworkError::of_options(&["no_default_route"], error));
    }
    let host_name_from = |argument: &str| json!({"option": "host-name", "fromArg": argument});
    let dhcp_options = [host_name_from("K8S_POD_NAME"), host_name_from("NERDCTL_CNI_DHCP_HOSTNAME")];
    let mut ipam = json!({"type": "dhcp", "provide": dhcp_options});
    if let Some(metric) = options.metric {
        ipam[dhcp::PRIORITY.name] = json!(metric);
    }
    Ok(ipam)
}

fn static_addresses(ipam: &Value) -> Vec<StaticAddress> {
    let Ok(ipam) = Json::parse(ipam.to_string().as_bytes()) else { return Vec::new() };
    IpamConf::new(Node::root(&ipam)).static_addresses()
}

/// Adds missing default routes to the IPAM configuration `ipam`, and returns all default routes in its list `routes`.
///
/// Routes are added only for the IPAM plugin `static`: an address family gets a default route if one of its addresses
/// has a gateway. With other plugins, cnm does not know which address families the containers will get.
pub(crate) fn complete_default_routes(driver: Driver, ipam: &mut Value) -> Vec<&mut Value> {
    for StaticAddress { address, gateway } in static_addresses(ipam) {
        let destination = DEFAULT_ROUTES[Family::of(address.addr()) as usize];
        let is_listed =
            ipam[host_local::ROUTES.name].as_array().into_iter().flatten().any(|route| route["dst"] == destination);
        // If the host routes the containers' packets, it is their gateway even without a configured `gateway`.
        if !is_listed && (gateway.is_some() || driver.is_routed_by_host()) {
            push(&mut ipam[host_local::ROUTES.name], json!({"dst": destination}));
        }
    }
    let routes = ipam.get_mut(host_local::ROUTES.name).and_then(Value::as_array_mut).into_iter().flatten();
    routes.filter(|route| DEFAULT_ROUTES.iter().any(|destination| route["dst"] == *destination)).collect()
}

/// Sets up the default routes in `ipam`, an IPAM configuration that the user has written with `--ipam-opt`. This
/// function is not used for the `host-local` and `dhcp` configurations that cnm generates.
///
/// - If the plugin is `static`, its missing default routes are added.
/// - If there is a `metric`, it is set on all default routes. The function fails if there is no default route.
pub(crate) fn add_default_routes(driver: Driver, ipam: &mut Value, metric: Option<u32>) -> Result<(), Error> {
    let routes = complete_default_routes(driver, ipam);
    let Some(metric) = metric else { return Ok(()) };
    if routes.is_empty() {
        return Err(Error::config("option metric: the IPAM configuration has no default route").with_details(
            "add a default route, if the plugin supports `routes`: --ipam-opt 'routes=[{\"dst\":\"0.0.0.0/0\"}]'",
        ));
    }
    routes.into_iter().for_each(|route| route["priority"] = json!(metric));
    Ok(())
}

impl NewNetwork {
    /// Reserves the addresses of `--aux-address` in the network's `conflist`, so that no container gets them.
    ///
    /// # Errors
    /// Fails in these cases:
    ///
    /// - An address is outside the network's subnets.
    /// - An address is a gateway address that belongs to this host, or to any host of an overlay.
    /// - Two addresses have the same name.
    pub(crate) fn exclude_addresses(
        &self,
        conflist: &mut Conflist,
        addresses: &[(String, IpAddr)],
    ) -> Result<(), Error> {
        let ipam = &mut conflist.main_plugin_mut()["ipam"];
        let host_prefix = parsed_options::parse(self.driver, &self.options)?.host_prefix;
        for (name, address) in addresses {
            let refuse = |why: &str, advice: &str| {
                Err(Error::config(format!("--aux-address {address} {why}")).with_details(advice))
            };
            let Some(subnet) = self.subnets.iter().find(|new| new.subnet.contains(address)) else {
                return refuse("is not in a subnet of the network", "add its subnet with --subnet");
            };
            if self.driver == Driver::Overlay && subnet.overlay_gateway(*address, host_prefix) == Some(*address) {
                let advice =
                    "each host's gateway is the first address of its host subnet; choose another --aux-address";
                return refuse("is the gateway of a host", advice);
            }
            let gateway = subnet.gateway.or_else(|| first_address(subnet.subnet));
            if self.driver != Driver::Overlay && self.driver.is_routed_by_host() && gateway == Some(*address) {
                return refuse(
                    "is the gateway, which this host has as its own address",
                    "choose another --gateway or --aux-address",
                );
            }

            if !ipam[host_local::AUXILIARY_ADDRESSES.name][name].is_null() {
                return refuse(
                    &format!("has the name {name}, which another address already has"),
                    "give each address its own name",
                );
            }
            ipam[host_local::AUXILIARY_ADDRESSES.name][name] = json!(address);
        }
        Ok(())
    }
}

impl NewSubnet {
    /// Returns `requested`, the value of the option `hostPrefix`, if that option applies to this subnet.
    ///
    /// The option does not apply if the subnet cannot be divided into host subnets of that size, or if it has an
    /// `--ip-range`.
    fn host_prefix(&self, requested: Option<u8>) -> Option<u8> {
        // A host subnet must be smaller than the whole subnet, and have at least four addresses.
        let is_valid = |prefix: &u8| *prefix > self.subnet.prefix_len() && *prefix <= self.subnet.max_prefix_len() - 2;
        requested.filter(|prefix| self.range.is_none() && is_valid(prefix))
    }

    /// Returns the gateway that an overlay container with `address` would have: the first address of its host subnet.
    /// With `--ip-range`, that flag gives the host subnet.
    fn overlay_gateway(&self, address: IpAddr, host_prefix: Option<u8>) -> Option<IpAddr> {
        match self.range {
            Some((first, _)) if first != self.subnet.network() => Some(first),
            // In this case, `--ip-range` begins with the subnet's network address, such as 10.1.0.0. That address
            // cannot be a gateway, so use the next one, 10.1.0.1.
            Some((_, last)) if last != self.subnet.broadcast() => first_address(self.subnet),
            _ => {
                let prefix = self.host_prefix(host_prefix).unwrap_or_else(|| default_host_prefix(self.subnet));
                first_address(IpNet::new(address, prefix).ok()?)
            }
        }
    }
}

impl IpamDriver {
    /// Returns the configuration of an [`IpamDriver::Plugin`], which consists of the `options` of `--ipam-opt`.
    /// `None` for the other drivers, whose configuration cnm generates.
    pub(crate) fn plugin_conf(&self, options: &[(String, String)]) -> Option<Value> {
        let Self::Plugin(name) = self else { return None };
        let mut ipam = json!({"type": name});
        for (key, value) in options {
            ipam[key] = parsed_options::json_or_text(value);
        }
        Some(ipam)
    }
}

impl Conflist {
    /// Adds the values of `--ipam-opt` to the network's configuration. Fails if that flag is used for a network without
    /// an IPAM plugin.
    pub(crate) fn add_ipam_options(&mut self, driver: &IpamDriver, options: &[(String, String)]) -> Result<(), Error> {
        if !self.has_ipam() && !options.is_empty() {
            return Err(Error::config(
                "--ipam-opt has no effect, because containers of this network have no addresses",
            )
            .with_details("leave out either --ipam-opt or --ipam-driver none"));
        }

        for (key, value) in options {
            self.json["args"][IPAM_OPTIONS][key] = json!(value);
            // Skip an `IpamDriver::Plugin`, because `plugin_conf` has already copied its options. A second copy of the
            // option `routes` would overwrite the default routes that cnm has added in the meantime.
            if !matches!(driver, IpamDriver::Plugin(_)) {
                self.main_plugin_mut()["ipam"][key] = parsed_options::json_or_text(value);
            }
        }
        Ok(())
    }
}
