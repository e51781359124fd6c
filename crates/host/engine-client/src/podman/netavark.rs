//! Asks which firewall driver netavark uses for podman's own networks.

use std::env;

use cni_protocol::Error;
use serde_json::Value;
use system::programs;

use super::internals::{Caller, Settings};

/// netavark's firewall driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirewallDriver {
    /// The name in lower case, such as `nftables`, `iptables` or `none`.
    Named(String),
    /// netavark is not in the usual directories, or does not answer.
    Unknown,
    /// The host has no netavark.
    Absent,
}

/// Returns the driver of podman's settings, or else netavark's default.
pub fn read_firewall_driver() -> Result<FirewallDriver, Error> {
    let configured = Settings::look_up(|settings| settings.string("network", "firewall_driver"))?;
    if let Some(name) = configured.or_else(|| env::var("NETAVARK_FW").ok()) {
        return Ok(FirewallDriver::Named(name.to_lowercase()));
    }

    let Some(netavark) = programs::find_in_system("netavark") else {
        return Ok(if Caller::find().is_some() { FirewallDriver::Unknown } else { FirewallDriver::Absent });
    };
    let Ok(Ok(version)) = programs::query(&netavark, &["version"]).map(|text| serde_json::from_str::<Value>(&text))
    else {
        return Ok(FirewallDriver::Unknown);
    };
    // Versions without that key use iptables.
    Ok(FirewallDriver::Named(version["default_fw_driver"].as_str().unwrap_or("iptables").to_lowercase()))
}
