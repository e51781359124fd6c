//! Generates the CNI configuration (`.conflist`) of a new network from the flags of `network create`.
//!
//! The first plugin is the driver's, such as `bridge`. `portmap`, `firewall`, `bandwidth`, `tuning` and `dnsname`
//! follow as needed.

use cni_protocol::{Error, Version};
use cni_runtime::id::network_id;
use model::Family;
use model::keys::{self, bridge, macvlan, vxlan_overlay};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::allow_lists;
use super::description::NewNetwork;
use super::document::Conflist;
use super::driver::Driver;
use super::parsed_options::{self, ParsedOptions};
use super::{ipam, options};
use crate::new_network::error::NetworkError;

/// The `cniVersion` of new networks. podman 4 and containerd 1.6 reject later versions. Newer runtimes choose from the
/// list `cniVersions` instead.
const VERSION: Version = Version::V1_0_0;
/// The range of the default VNIs, which cnm derives from a hash of the network's name. A VNI that a user chooses below
/// this range cannot collide with a default VNI.
const DERIVED_VNIS: std::ops::Range<u32> = 4096..1 << 24;
const BANDWIDTH: &str = "bandwidth";
/// The domain of the containers' names, as in podman's networks.
const DNS_DOMAIN: &str = "dns.podman";

impl NewNetwork {
    /// Builds the network's CNI configuration.
    ///
    /// # Errors
    /// If the name, an address or an option is invalid, or the driver does not support it.
    pub fn conflist(&self) -> Result<Conflist, NetworkError> {
        self.conflist_with_ipam(None)
    }

    /// Builds the network's CNI configuration. `ipam` is the IPAM plugin's configuration, if that plugin is neither
    /// `host-local` nor `dhcp`.
    ///
    /// # Errors
    /// As [`NewNetwork::conflist`].
    pub(crate) fn conflist_with_ipam(&self, ipam: Option<Value>) -> Result<Conflist, NetworkError> {
        cni_protocol::validate_network_name(&self.name)?;
        if self.dhcp {
            self.check_dhcp()?;
        }
        if let Driver::Plugin(plugin) = self.driver
            && self.internal
        {
            return Err(Error::config(format!("--internal: a network of the plugin {plugin} cannot be isolated"))
                .with_details(
                    "use the driver bridge, which supports --internal. If it is enough that containers get no \
                     default route, replace --internal with -o no_default_route, which does not isolate them",
                )
                .into());
        }
        let options = parsed_options::parse(self.driver, &self.options)?;
        self.check_gateway_modes(&options)?;
        if self.driver == Driver::Ipvlan && self.internal && !options.keys.contains_key(macvlan::MASTER.name) {
            return Err(Error::config("--internal: an ipvlan network cannot be cut off from the LAN")
                .with_details(
                    "use the driver macvlan or bridge. If it is enough that containers get no default route, name \
                     the LAN's interface with -o parent",
                )
                .into());
        }

        let mut driver_plugin = self.driver_plugin(&options, ipam)?;
        if !self.dns_servers.is_empty() {
            driver_plugin["dns"] = json!({"nameservers": self.dns_servers});
        }
        let mut plugins = vec![driver_plugin];
        plugins.extend(self.chained_plugins(&options)?);

        for plugin in &mut plugins {
            let plugin_name = plugin["type"].as_str().unwrap_or_default();
            let Some(keys) = options.chained_plugin_keys.get(plugin_name) else { continue };
            for (key, value) in keys {
                plugin[key] = value.clone();
            }
        }

        // Users edit the allow-lists in the plugin `firewall`. A second copy would mislead them.
        let mut shown_options = self.options.clone();
        shown_options.retain(|name, _| !model::ALLOW_LIST_KEYS.contains(&name.as_str()));

        let versions: Vec<&str> = Version::ALL.iter().map(|version| version.as_str()).collect();
        Ok(Conflist::new(json!({
            "cniVersion": VERSION.as_str(),
            "cniVersions": versions,
            "name": self.name,
            // podman 4 reads labels and options from these keys, so it can show them, too.
            "args": {"podman_labels": self.labels, "podman_options": shown_options},
            "plugins": plugins,
        })))
    }

    /// Returns the plugins that run after the driver's plugin, in the order of their calls.
    fn chained_plugins(&self, options: &ParsedOptions) -> Result<Vec<Value>, NetworkError> {
        let mut plugins = Vec::new();
        if self.driver.is_routed_by_host() {
            let mut portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
            if options.keys.get(vxlan_overlay::INGRESS.name) == Some(&json!(true)) {
                self.check_ingress(options)?;
                portmap[keys::portmap::INGRESS.name] = json!(true);
            }
            plugins.push(portmap);
            plugins.push(json!({"type": "firewall"}));
        }
        if options.chained_plugin_keys.contains_key(BANDWIDTH) {
            plugins.push(json!({"type": BANDWIDTH}));
        }
        plugins.push(json!({"type": "tuning"}));
        if self.dns {
            let mut dnsname = dns_plugin();
            // If containers may have no default route, tell `dnsname` explicitly whether the network is internal.
            // Without this key, `dnsname` may take the missing route as a sign of an internal network, and then forward
            // no queries to upstream servers.
            if self.internal || self.dhcp || !options.default_route {
                dnsname[keys::dnsname::INTERNAL.name] = json!(self.internal);
            }
            plugins.push(dnsname);
        } else if let Some(dnsname) = options.chained_plugin_keys.get("dnsname") {
            let names = if dnsname.contains_key(keys::dnsname::ENDPOINT_MODE.name) {
                keys::dnsname::ENDPOINT_MODE.declaration.option_names
            } else {
                &[keys::dnsname::PREFER_LOCAL.name]
            };
            let error =
                Error::config(format!("option {} needs container DNS, which this network does not have", names[0]));
            return Err(NetworkError::of_options(names, error.with_details("leave out --disable-dns")));
        } else if allow_lists::has_names(&self.options) {
            let error =
                Error::config(allow_lists::NAMES_NEED_DNS).with_details("leave out --disable-dns, or list addresses");
            return Err(NetworkError::of_options(&[keys::firewall::ALLOW_TO.name], error));
        }
        Ok(plugins)
    }

    /// Checks that the option `ingress` is not combined with `--internal` or `icc=false`. Either would block the
    /// connections that the routing mesh forwards to containers.
    fn check_ingress(&self, options: &ParsedOptions) -> Result<(), NetworkError> {
        let (setting, reason) = if self.internal {
            ("--internal", "other machines cannot reach an internal network")
        } else if options.keys.get(bridge::ICC.name) == Some(&json!(false)) {
            ("icc=false", "icc=false would block the connections that `ingress` forwards between hosts")
        } else {
            return Ok(());
        };
        let error =
            Error::config(format!("option ingress cannot be used together with {setting}")).with_details(reason);
        Err(NetworkError::of_options(&[vxlan_overlay::INGRESS.name, bridge::ICC.name], error))
    }

    /// Checks that only an internal network has the gateway mode `isolated`. The plugin checks this, too, but its error
    /// suggests a JSON key instead of the flag `--internal`.
    fn check_gateway_modes(&self, options: &ParsedOptions) -> Result<(), NetworkError> {
        for key in [bridge::GATEWAY_MODE_IPV4.name, bridge::GATEWAY_MODE_IPV6.name] {
            if !self.internal && options.keys.get(key) == Some(&json!("isolated")) {
                let msg = format!("{key}: the gateway mode `isolated` needs an internal network");
                let error = Error::config(msg).with_details("add --internal");
                return Err(options::replace_key_with_option(error, &self.options, None));
            }
        }
        Ok(())
    }

    /// Checks that a network can use `--ipam-driver dhcp`: it must not be an overlay, be internal, or have a
    /// `--subnet`.
    fn check_dhcp(&self) -> Result<(), Error> {
        let (why, advice) = if self.driver == Driver::Overlay {
            ("an overlay is not connected to the LAN", "use -d macvlan")
        } else if self.internal {
            ("an internal network is not connected to the LAN", "leave out --internal")
        } else if !self.subnets.is_empty() {
            ("the DHCP server chooses the addresses", "leave out --subnet, --gateway, --ip-range and --ipv6")
        } else {
            return Ok(());
        };
        Err(Error::config(format!("--ipam-driver dhcp: {why}")).with_details(advice))
    }

    /// Builds the configuration of the driver's plugin, including its `ipam` object.
    fn driver_plugin(&self, options: &ParsedOptions, ipam: Option<Value>) -> Result<Value, NetworkError> {
        let mut plugin = Map::new();
        let mut set = |key: &str, value: Value| drop(plugin.insert(key.to_owned(), value));
        set("type", json!(self.driver.plugin()));
        match self.driver {
            Driver::Bridge => set(bridge::BRIDGE.name, json!(bridge_name(&self.name, options))),
            Driver::Overlay => set(vxlan_overlay::VNI.name, json!(derived_vni(&self.name))),
            Driver::UnmanagedBridge => set(bridge::UNMANAGED.name, json!(true)),
            Driver::Macvlan | Driver::Ipvlan | Driver::Plugin(_) => {}
        }

        if self.driver.has_bridge() {
            set(bridge::HAIRPIN_MODE.name, json!(true));
            set(bridge::IS_GATEWAY.name, json!(!self.subnets.is_empty() || ipam.is_some()));
            set(bridge::IP_MASQ.name, json!(!self.internal && !self.dhcp));
            // Isolate the network as Docker does: the gateway mode `nat` lets connections from outside of the network
            // reach only published ports. The user can turn this off with `-o isolate=false`.
            //
            // The `firewall` plugin's `ingressPolicy` is not used for this, because it would also keep other networks
            // from reaching the published ports.
            for (key, family) in
                [(bridge::GATEWAY_MODE_IPV4.name, Family::V4), (bridge::GATEWAY_MODE_IPV6.name, Family::V6)]
            {
                if options.isolated && !self.internal && (self.has_family(family) || ipam.is_some()) {
                    set(key, json!("nat"));
                }
            }
        }

        // Set the key `internal` only if the plugin can isolate the network. It cannot if the network has a parent
        // interface (the key `master`), which connects the containers to a LAN. For such a network, `--internal` only
        // omits the default route, as in podman.
        let can_be_internal = matches!(self.driver, Driver::Bridge | Driver::Overlay | Driver::Macvlan);
        if self.internal && can_be_internal && !options.keys.contains_key(macvlan::MASTER.name) {
            set(bridge::INTERNAL.name, json!(true));
        }
        // An ipvlan interface always has its parent's MAC address.
        let can_set_mac = self.driver != Driver::Ipvlan;
        set("capabilities", if can_set_mac { json!({"ips": true, "mac": true}) } else { json!({"ips": true}) });

        if !self.subnets.is_empty() {
            set("ipam", self.ipam(options)?);
        }
        if self.dhcp {
            set("ipam", ipam::dhcp_config(options)?);
        }
        if let Some(mut ipam) = ipam {
            if !self.internal && options.default_route {
                ipam::add_default_routes(self.driver, &mut ipam, options.metric)?;
                if self.driver.has_bridge() {
                    // Let the driver's plugin add the default route, because the IPAM plugin may return no routes.
                    set(bridge::IS_DEFAULT_GATEWAY.name, json!(true));
                }
            }
            set("ipam", ipam);
        }

        plugin.extend(options.keys.clone());
        if self.driver == Driver::UnmanagedBridge && !plugin.contains_key(bridge::BRIDGE.name) {
            let error = Error::config("option mode=unmanaged: the network needs the name of a bridge that exists")
                .with_details("specify the bridge with --interface-name");
            return Err(NetworkError::of_options(&[options::MODE], error));
        }
        Ok(plugin.into())
    }
}

pub(crate) fn dns_plugin() -> Value {
    json!({"type": "dnsname", "domainName": DNS_DOMAIN, "capabilities": {"aliases": true}})
}

/// Returns a network's default bridge name: `br-` and the short network id, as in Docker.
///
/// With a VLAN, the id is cut to 7 digits, so that the gateway's interface name, like `br-4b5e57f.4094`, fits the
/// kernel's limit of 15 characters.
fn bridge_name(network: &str, options: &ParsedOptions) -> String {
    let digits = if options.keys.contains_key(bridge::VLAN.name) { 7 } else { 12 };
    format!("br-{}", &network_id(network)[..digits])
}

/// Returns an overlay's default VNI. It is derived from a hash of the network's name, so that the same command creates
/// the same network on every host.
pub(crate) fn derived_vni(network: &str) -> u32 {
    let digest = Sha256::digest(network);
    let number = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    DERIVED_VNIS.start + number % (DERIVED_VNIS.end - DERIVED_VNIS.start)
}
