//! The CNI configuration of a new network.

use cni::{Error, Version};
use libcni::id::network_id;
use model::Family;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::description::NewNetwork;
use super::document::Conflist;
use super::driver::Driver;
use super::{ipam, options};
use crate::new_network::error::NetworkError;

/// The CNI version that all runtimes support. podman 4 and containerd 1.6 reject newer ones.
const VERSION: Version = Version::V1_0_0;
/// The range of VXLAN network identifiers that are derived from names. Users can choose lower ones without a conflict.
const DERIVED_VNIS: std::ops::Range<u32> = 4096..1 << 24;
/// The plugin that limits the traffic of containers.
const BANDWIDTH: &str = "bandwidth";
/// The domain of the containers' names, as in podman's networks.
const DNS_DOMAIN: &str = "dns.podman";

impl NewNetwork {
    /// The CNI configuration of the network.
    ///
    /// # Errors
    /// If the name, an address or an option is invalid, or the driver does not support it.
    pub fn conflist(&self) -> Result<Conflist, NetworkError> {
        self.conflist_with_ipam(None)
    }

    /// The CNI configuration of the network, whose addresses another IPAM plugin gives. `ipam` is the configuration of
    /// that plugin.
    ///
    /// # Errors
    /// As [`NewNetwork::conflist`].
    pub(crate) fn conflist_with_ipam(&self, ipam: Option<Value>) -> Result<Conflist, NetworkError> {
        cni::validate_network_name(&self.name)?;
        if self.dhcp {
            self.check_dhcp()?;
        }
        if let (Driver::Plugin(plugin), true) = (self.driver, self.internal) {
            return Err(Error::config(format!("--internal: a network of the plugin {plugin} cannot be isolated"))
                .with_details("use the driver bridge; -o no_default_route only leaves out the default route")
                .into());
        }
        let options = options::parse(self.driver, &self.options)?;
        self.check_gateway_modes(&options)?;

        let mut driver_plugin = self.driver_plugin(&options, ipam)?;
        if !self.dns_servers.is_empty() {
            driver_plugin["dns"] = json!({"nameservers": self.dns_servers});
        }
        let mut plugins = vec![driver_plugin];
        if self.driver.has_ports() {
            let mut portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
            if options.keys.get("ingress") == Some(&json!(true)) {
                self.check_ingress(&options)?;
                portmap["ingress"] = json!(true);
            }
            plugins.push(portmap);
            plugins.push(json!({"type": "firewall"}));
        }
        if options.other_plugins.contains_key(BANDWIDTH) {
            plugins.push(json!({"type": BANDWIDTH}));
        }
        plugins.push(json!({"type": "tuning"}));
        if self.dns {
            let mut dnsname = dns_plugin();
            // A network that always has a default route is not internal without the key.
            if self.internal || self.dhcp || !options.default_route {
                dnsname["internal"] = json!(self.internal);
            }
            plugins.push(dnsname);
        }

        for plugin in &mut plugins {
            let keys = options.other_plugins.iter().find(|(kind, _)| plugin["type"] == **kind);
            keys.into_iter().flat_map(|(_, keys)| keys).for_each(|(key, value)| plugin[key] = value.clone());
        }

        let versions: Vec<&str> = Version::ALL.iter().map(|version| version.as_str()).collect();
        Ok(Conflist::new(json!({
            "cniVersion": VERSION.as_str(),
            "cniVersions": versions,
            "name": self.name,
            // Where podman 4 has labels and options, so it shows them, too.
            "args": {"podman_labels": self.labels, "podman_options": self.options},
            "plugins": plugins,
        })))
    }

    /// Checks that other machines can reach the containers, and the containers each other.
    fn check_ingress(&self, options: &options::Options) -> Result<(), NetworkError> {
        let (what, advice) = if self.internal {
            ("--internal", "other machines cannot reach an internal network")
        } else if options.keys.get("icc") == Some(&json!(false)) {
            ("icc=false", "the hosts reach other hosts' containers through the network")
        } else {
            return Ok(());
        };
        let error = Error::config(format!("option ingress cannot be used together with {what}")).with_details(advice);
        Err(NetworkError::of_options(&["ingress", "icc"], error))
    }

    /// Checks that only an internal network has the gateway mode `isolated`. The advice of the plugin names a key.
    fn check_gateway_modes(&self, options: &options::Options) -> Result<(), NetworkError> {
        for key in ["gatewayModeIPv4", "gatewayModeIPv6"] {
            if !self.internal && options.keys.get(key) == Some(&json!("isolated")) {
                let error = Error::config(format!("{key}: the gateway mode isolated needs an internal network"));
                return Err(options::name_option(error.with_details("add --internal"), &self.options, None));
            }
        }
        Ok(())
    }

    /// Checks that the containers can reach a DHCP server, and that no subnet was chosen, because the server assigns
    /// the addresses.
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

    fn driver_plugin(&self, options: &options::Options, ipam: Option<Value>) -> Result<Value, NetworkError> {
        let mut plugin = Map::new();
        let mut set = |key: &str, value: Value| drop(plugin.insert(key.to_owned(), value));
        set("type", json!(self.driver.plugin()));
        match self.driver {
            Driver::Bridge => set("bridge", json!(bridge_name(&self.name, options))),
            Driver::Overlay => set("vni", json!(derived_vni(&self.name))),
            Driver::UnmanagedBridge => set("unmanaged", json!(true)),
            Driver::Macvlan | Driver::Ipvlan | Driver::Plugin(_) => {}
        }

        if self.driver.has_bridge() {
            set("hairpinMode", json!(true));
            set("isGateway", json!(!self.subnets.is_empty() || ipam.is_some()));
            set("ipMasq", json!(!self.internal && !self.dhcp));
            // Docker's default: other networks and machines reach only published ports. `ingressPolicy` of the plugin
            // `firewall` would also drop packets from other networks to published ports.
            for (key, family) in [("gatewayModeIPv4", Family::V4), ("gatewayModeIPv6", Family::V6)] {
                if options.isolated && !self.internal && (self.has_family(family) || ipam.is_some()) {
                    set(key, json!("nat"));
                }
            }
        }

        // An internal network with a parent interface has no default route, as in podman. Nothing else can isolate it.
        let can_be_internal = matches!(self.driver, Driver::Bridge | Driver::Overlay | Driver::Macvlan);
        if self.internal && can_be_internal && !options.keys.contains_key("master") {
            set("internal", json!(true));
        }
        let has_mac = self.driver != Driver::Ipvlan;
        set("capabilities", if has_mac { json!({"ips": true, "mac": true}) } else { json!({"ips": true}) });

        if !self.subnets.is_empty() {
            set("ipam", self.ipam(options)?);
        }
        if self.dhcp {
            set("ipam", ipam::of_dhcp(options)?);
        }
        if let Some(mut ipam) = ipam {
            if !self.internal && options.default_route {
                ipam::add_default_routes(self.driver, &mut ipam, options.metric)?;
                if self.driver.has_bridge() {
                    // The IPAM plugin may give no routes.
                    set("isDefaultGateway", json!(true));
                }
            }
            set("ipam", ipam);
        }

        plugin.extend(options.keys.clone());
        if self.driver == Driver::UnmanagedBridge && !plugin.contains_key("bridge") {
            let error = Error::config("option mode=unmanaged: the network needs the name of a bridge that exists");
            return Err(NetworkError::of_options(&["mode"], error.with_details("name it with --interface-name")));
        }
        Ok(plugin.into())
    }
}

/// The plugin by which containers find each other by name.
pub(crate) fn dns_plugin() -> Value {
    json!({"type": "dnsname", "domainName": DNS_DOMAIN, "capabilities": {"aliases": true}})
}

/// The name of the bridge of a network: `br-` and the short id, as in Docker. With a VLAN, it is shorter, because the
/// gateway's interface has the number of the VLAN behind it: `br-4b5e57f.4094`.
fn bridge_name(network: &str, options: &options::Options) -> String {
    let digits = if options.keys.contains_key("vlan") { 7 } else { 12 };
    format!("br-{}", &network_id(network)[..digits])
}

/// The VXLAN network identifier of an overlay. It follows from the name, so that the same command on each host creates
/// the same network.
pub(crate) fn derived_vni(network: &str) -> u32 {
    let digest = Sha256::digest(network);
    let number = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    DERIVED_VNIS.start + number % (DERIVED_VNIS.end - DERIVED_VNIS.start)
}
