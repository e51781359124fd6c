//! Tests of the drivers and chained plugins on the fake kernel, with one module for each plugin. They need no root.
//!
//! The library `driver_tests` has the tests that all plugins must pass, and explains how to test a plugin.

#![expect(clippy::unwrap_used, reason = "a panic shows the line where the test failed")]

mod common;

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
