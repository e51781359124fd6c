//! Tests of single plugins on one host, with a module for each plugin.

mod bandwidth;
mod bridge;
mod dhcp;
mod dnsname;
mod dummy;
mod firewall;
mod host_device;
mod host_local;
mod ipvlan;
mod macvlan;
mod overlay;
mod portmap;
mod ptp;
mod sbr;
mod simple;
mod static_ipam;
mod tap;
mod tuning;
mod vlan;
mod vrf;
