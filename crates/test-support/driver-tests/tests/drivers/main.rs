//! Tests of the drivers and chained plugins on the fake kernel, with one module for each plugin. They need no root.
//!
//! The library `driver_tests` has the tests that all plugins must pass, and explains how to test a plugin.

#![expect(clippy::unwrap_used, reason = "a panic shows the line where the test failed")]

mod bandwidth;
mod bridge;
mod dnsname;
mod dummy;
mod firewall;
mod host_device;
mod ipvlan;
mod macvlan;
mod portmap;
mod ptp;
mod sbr;
mod tap;
mod tuning;
mod vlan;
mod vrf;
mod vxlan_overlay;

use std::path::{Path, PathBuf};

/// Returns the directory with a plugin's golden files.
fn golden_directory(plugin: &str) -> PathBuf {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap();
    repository.join("plugins").join(plugin).join("tests/golden")
}
