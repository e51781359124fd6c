//! Edits the JSON document that describes a new podman network.
//!
//! During `podman network create`, podman passes this document to cnm's network driver. The driver fills in settings
//! such as the subnets and returns the document, which podman then saves.

use std::collections::BTreeMap;

use networks::new_network::{NewNetwork, NewSubnet};
use networks::store::podman::IPAM_DRIVER;
use networks::store::podman::UPLINK_MTU;
use serde_json::{Value, json};

/// podman's JSON description of a new network. It is kept as raw JSON, so that fields which the driver does not know
/// are preserved.
pub(crate) struct NetworkDocument(Value);

impl NetworkDocument {
    pub(crate) const fn new(request: Value) -> Self {
        Self(request)
    }

    pub(crate) fn into_json(self) -> Value {
        self.0
    }

    pub(crate) fn set_option(&mut self, name: &str, value: &str) {
        self.0["options"][name] = json!(value);
    }

    pub(crate) fn set_options(&mut self, options: &BTreeMap<String, String>) {
        self.0["options"] = json!(options);
    }

    pub(crate) fn set_flags(&mut self, new: &NewNetwork) {
        self.0["internal"] = json!(new.internal);
        self.0["dns_enabled"] = json!(new.dns);
    }

    /// Sets the subnets from which `host-local` assigns the addresses.
    pub(crate) fn set_subnets(&mut self, subnets: &[NewSubnet]) {
        self.0["subnets"] = subnets.iter().map(subnet_json).collect();
        // Tell podman that the IPAM driver is `dhcp`, although `host-local` assigns the addresses. Otherwise podman
        // would assign addresses itself, without knowing which addresses other hosts and runtimes use.
        self.use_dhcp();
    }

    /// Marks the network as one whose MTU follows the uplink. The mark is not among the options, because tools like
    /// Ansible compare those with the ones that the user gave.
    pub(crate) fn postpone_mtu(&mut self) {
        self.0["ipam_options"][UPLINK_MTU] = json!("true");
    }

    pub(crate) fn use_dhcp(&mut self) {
        self.0["ipam_options"] = json!({IPAM_DRIVER: "dhcp"});
    }
}

fn subnet_json(new: &NewSubnet) -> Value {
    let mut subnet = json!({"subnet": new.subnet});
    if let Some(gateway) = new.gateway {
        subnet["gateway"] = json!(gateway);
    }
    if let Some((start, end)) = new.range {
        subnet["lease_range"] = json!({"start_ip": start, "end_ip": end});
    }
    subnet
}
